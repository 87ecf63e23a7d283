//! What clients use a model for. An engine that is started with the wrong flags may embed well, and fail every chat.

use super::{Server, Servers};
use parking_lot::Mutex;
use routing::RoutingTable;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use types::{ModelName, Monotonic};

/// The uses that a small request can test.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Use {
    Chat,
    Completions,
    Embeddings,
    Rerank,
    Transcription,
}

impl Use {
    pub(crate) const ALL: [Self; 5] =
        [Self::Chat, Self::Completions, Self::Embeddings, Self::Rerank, Self::Transcription];

    pub(crate) fn from_path(path: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.path() == path)
    }

    pub(crate) fn path(self) -> &'static str {
        match self {
            Self::Chat => "/v1/chat/completions",
            Self::Completions => "/v1/completions",
            Self::Embeddings => "/v1/embeddings",
            Self::Rerank => "/v1/rerank",
            Self::Transcription => "/v1/audio/transcriptions",
        }
    }

    /// The content type and the body.
    pub(crate) fn request(self, model: &str, tokens: u32) -> (&'static str, Vec<u8>) {
        self.request_for(model, "Hello", tokens)
    }

    pub(crate) fn request_for(self, model: &str, text: &str, tokens: u32) -> (&'static str, Vec<u8>) {
        let body = match self {
            Self::Chat => {
                json!({"model": model, "messages": [{"role": "user", "content": text}], "max_tokens": tokens})
            }
            Self::Completions => json!({"model": model, "prompt": text, "max_tokens": tokens}),
            Self::Embeddings => json!({"model": model, "input": text}),
            Self::Rerank => json!({"model": model, "query": text, "documents": [text]}),
            Self::Transcription => return ("multipart/form-data; boundary=rhumb-test", silence(model)),
        };
        ("application/json", body.to_string().into())
    }

    fn bit(self) -> u8 {
        1 << self as u8
    }
}

/// A form with a second of silence, as a WAV file of 16 bits at 16 kHz.
fn silence(model: &str) -> Vec<u8> {
    const BYTES: u32 = 32_000;
    let field = "--rhumb-test\r\nContent-Disposition: form-data; name=";
    let head = format!(
        "{field}\"model\"\r\n\r\n{model}\r\n{field}\"file\"; filename=\"silence.wav\"\r\nContent-Type: audio/wav\r\n\r\n"
    );
    // Its own size; PCM and one channel; samples and bytes a second; bytes and bits a sample.
    let format = [16, 1 | 1 << 16, BYTES / 2, BYTES, 2 | 16 << 16].map(u32::to_le_bytes).concat();
    let (whole, data) = ((36 + BYTES).to_le_bytes(), BYTES.to_le_bytes());
    let samples = vec![0; BYTES as usize];
    [
        head.as_bytes(),
        b"RIFF",
        &whole,
        b"WAVEfmt ",
        &format,
        b"data",
        &data,
        &samples,
        b"\r\n--rhumb-test--\r\n",
    ]
    .concat()
}

impl Server {
    /// Records that it has completed a request for this path.
    pub(crate) fn note_use(&self, path: &str) {
        let bit = Use::from_path(path).map_or(OTHER_USE, Use::bit);
        // Only a write makes the threads of its requests contend.
        if self.uses.load(Relaxed) & bit != bit {
            self.uses.fetch_or(bit, Relaxed);
        }
    }

    /// Whether it has completed requests, but none of this kind.
    pub(crate) fn is_only_for_others(&self, used: Use) -> bool {
        let bits = self.uses.load(Relaxed);
        bits != 0 && bits & used.bit() == 0
    }
}

impl Servers {
    /// Whether a client of this edge has ever had embeddings of the model.
    pub(crate) fn has_embedded(&self, model: &ModelName) -> bool {
        let has = |it: &Server| {
            it.uses.load(Relaxed) & Use::Embeddings.bit() != 0 && it.config.models == [model.clone()]
        };
        self.uses.known(model, Use::Embeddings).used_at.is_some() || self.all().values().any(|it| has(it))
    }
}

/// What the replicas of each model's deployed version have shown.
#[derive(Default)]
pub(crate) struct Uses(Mutex<BTreeMap<ModelName, [UseState; Use::ALL.len()]>>);

/// When clients last used a model in one way, and whether servers can be tested for that use.
#[derive(Default, Clone, Copy)]
struct UseState {
    used_at: Option<Monotonic>,
    /// One has completed the test request, so the model has nothing against it.
    is_testable: bool,
}

impl Uses {
    pub(super) fn follow(&self, table: &RoutingTable) {
        self.0.lock().retain(|model, _| table.scaled.contains_key(model));
    }

    /// Adds what a replica was used for since the last call.
    pub(crate) fn collect(&self, model: &ModelName, replica: &Server, now: Monotonic) {
        let bits = replica.uses.fetch_and(OTHER_USE, Relaxed);
        for used in Use::ALL.into_iter().filter(|it| bits & it.bit() != 0) {
            self.0.lock().entry(model.clone()).or_default()[used as usize].used_at = Some(now);
        }
    }

    pub(crate) fn note_passed_test(&self, model: &ModelName, tested: Use) {
        self.0.lock().entry(model.clone()).or_default()[tested as usize].is_testable = true;
    }

    pub(crate) fn recent(&self, model: &ModelName, now: Monotonic) -> Vec<Use> {
        let is_recent =
            |it: &Use| self.known(model, *it).used_at.is_some_and(|at| now.since(at) < REMEMBERED);
        Use::ALL.into_iter().filter(is_recent).collect()
    }

    pub(crate) fn is_testable(&self, model: &ModelName, tested: Use) -> bool {
        self.known(model, tested).is_testable
    }

    fn known(&self, model: &ModelName, kind: Use) -> UseState {
        self.0.lock().get(model).map(|known| known[kind as usize]).unwrap_or_default()
    }
}

/// The bit for speech, images and all else.
const OTHER_USE: u8 = 1 << 7;
/// After this, an operator may give the name to a model of another kind.
const REMEMBERED: Duration = Duration::from_secs(600);
