//! What clients use a model for. An engine that is started with the wrong flags may embed well, and fail every chat.

use super::{Server, Servers};
use serde_json::json;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use types::{ModelName, Monotonic};

/// The uses that a small request can test.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Use {
    Chat,
    Completions,
    Embeddings,
    Rerank,
}

impl Use {
    pub(crate) const ALL: [Self; 4] = [Self::Chat, Self::Completions, Self::Embeddings, Self::Rerank];

    pub(crate) fn path(self) -> &'static str {
        match self {
            Self::Chat => "/v1/chat/completions",
            Self::Completions => "/v1/completions",
            Self::Embeddings => "/v1/embeddings",
            Self::Rerank => "/v1/rerank",
        }
    }

    pub(crate) fn request(self, model: &str, tokens: u32) -> String {
        let body = match self {
            Self::Chat => {
                json!({"model": model, "messages": [{"role": "user", "content": "Hello"}], "max_tokens": tokens})
            }
            Self::Completions => json!({"model": model, "prompt": "Hello", "max_tokens": tokens}),
            Self::Embeddings => json!({"model": model, "input": "Hello"}),
            Self::Rerank => json!({"model": model, "query": "Hello", "documents": ["Hello"]}),
        };
        body.to_string()
    }

    fn bit(self) -> u8 {
        1 << self as u8
    }
}

impl Server {
    /// Records that it has completed a request for this path.
    pub(crate) fn note_use(&self, path: &str) {
        let bit = Use::ALL.into_iter().find(|it| it.path() == path).map_or(0, Use::bit);
        // Only a write makes the threads of its requests contend.
        if self.uses.load(Relaxed) & bit != bit {
            self.uses.fetch_or(bit, Relaxed);
        }
    }
}

impl Servers {
    /// Adds what a server was used for since the last call to the uses of its model.
    pub(crate) fn collect_uses(&self, server: &Server, now: Monotonic) {
        if let ([model], bits @ 1..) = (&server.config.models[..], server.uses.swap(0, Relaxed)) {
            let mut uses = self.uses.lock();
            uses.retain(|_, at| now.since(*at) < REMEMBERED);
            uses.extend(
                Use::ALL.into_iter().filter(|it| bits & it.bit() != 0).map(|it| ((model.clone(), it), now)),
            );
        }
    }

    pub(crate) fn uses(&self, model: &ModelName, now: Monotonic) -> Vec<Use> {
        let uses = self.uses.lock();
        let is_used =
            |it: &Use| uses.get(&(model.clone(), *it)).is_some_and(|at| now.since(*at) < REMEMBERED);
        Use::ALL.into_iter().filter(is_used).collect()
    }
}

/// After this, an operator may give the name to a model of another kind.
const REMEMBERED: Duration = Duration::from_secs(600);
