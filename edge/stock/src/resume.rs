//! Makes the request with which another server continues a response.
//!
//! There are five [`Way`]s. A replay needs servers that compute the same numbers, which GPUs do not. The others give the
//! server the response so far, and are right if it keeps no other [`state`] of a response than its tokens, or can restore it.

mod chat;
mod completion;
mod delivered;
mod prompt;
mod resumption;
mod state;
pub(crate) mod text;

pub use resumption::Resumption;

use crate::editor::Start;
use crate::json::{Object, to_json};
use crate::replay::Replay;
use crate::request::{EngineCall, Request};
use crate::seam::Cut;
use crate::transcript::Transcript;
use openai::Endpoint;
use serde_json::json;
use std::collections::BTreeMap;
use types::Engine;

/// How a server is asked to continue a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Way {
    /// A completion after the ids so far, for plain text.
    Completion,
    /// A chat after the ids so far, for thoughts and for text before tool calls.
    Chat,
    /// A completion whose ids the server parses in further requests, also inside of a tool call.
    Derender,
    /// A chat that ends with the text so far, for engines that continue no chat by ids.
    Text,
    /// The same request again.
    Replay,
}

/// When another server can be expected to continue a chat.
#[derive(Debug, Clone, Copy, Default)]
pub enum Continuable {
    #[default]
    Always,
    /// Until it has reasoning or tool calls.
    WhilePlain,
    /// If the other server has the abilities. That is only worth a try for a response that cannot start over.
    WithIds,
    Never,
}

/// vLLM would not accept the bias that stands for a frequency penalty.
struct NoBias;

impl Continuable {
    pub fn new(chat: &[u8], can_start_over: bool) -> Self {
        let Ok(body) = serde_json::from_slice(chat) else { return Self::Never };
        let request = Request::new(Engine::Vllm, Endpoint::Chat, body, false);
        if request.is_repeatable() {
            Self::Always
        } else if !can_start_over && request.is_open_chat() {
            Self::WithIds
        } else if request.has_state() {
            Self::Never
        } else {
            Self::WhilePlain
        }
    }

    pub fn after(self, transcript: &Transcript) -> bool {
        match self {
            Self::Always => true,
            Self::WhilePlain => transcript.is_plain_ids(),
            Self::WithIds => transcript.has_ids(),
            Self::Never => false,
        }
    }
}

/// Whether the stream of this request can be closed at any token and continued, as long as it is plain text.
pub fn can_pause(engine: Engine, endpoint: Endpoint, body: &[u8]) -> bool {
    serde_json::from_slice(body).is_ok_and(|body| Request::new(engine, endpoint, body, false).can_pause())
}

impl<'a> Request<'a> {
    /// The call that starts the response over. Its editor checks and skips what the client has.
    pub(crate) fn replay(self, transcript: &Transcript) -> EngineCall<'a> {
        let editor = self.editor().resuming(transcript, Start::Replay(Replay::from_transcript(transcript)));
        EngineCall { editor: Box::new(editor), ..self.begin() }
    }

    /// `None` if the client sees ids, and would get those after the cut twice.
    fn kept_ids<'t>(&self, transcript: &'t Transcript, cut: &Cut) -> Option<&'t [u32]> {
        let (kept, dropped) = transcript.ids.split_at_checked(cut.kept)?;
        (self.added.ids || dropped.is_empty()).then_some(kept)
    }

    /// Makes the ids so far count for the options that count tokens, as far as the engine allows.
    fn carry_over(&self, ids: &[u32], body: &mut Object<'_>) {
        if let Some(least) = body.get::<usize>("min_tokens") {
            body.set("min_tokens", least.saturating_sub(ids.len()));
        }
        if let Ok(Some(bias)) = self.frequency_bias(ids) {
            body.set("logit_bias", bias);
        }
    }

    /// vLLM penalises only tokens that it has generated itself, so the earlier ones get the same penalty as a bias.
    fn frequency_bias(&self, ids: &[u32]) -> Result<Option<BTreeMap<u32, f64>>, NoBias> {
        let penalty = self.body.get::<f64>("frequency_penalty").unwrap_or_default();
        if penalty == 0.0 || self.engine != Engine::Vllm {
            return Ok(None);
        }
        // That penalty is a factor, and is applied between the bias and this one.
        if self.body.get::<f64>("repetition_penalty").is_some_and(|factor| factor != 1.0) {
            return Err(NoBias);
        }
        let mut bias: BTreeMap<u32, f64> = self.body.get("logit_bias").unwrap_or_default();
        ids.iter().for_each(|id| *bias.entry(*id).or_default() -= penalty);
        let fits = bias.len() <= BIASES_MAX && bias.values().all(|bias| bias.abs() <= BIAS_MAX);
        if fits { Ok(Some(bias)) } else { Err(NoBias) }
    }

    fn stops(&self) -> Vec<String> {
        self.body.get("stop").or_else(|| Some(vec![self.body.get("stop")?])).unwrap_or_default()
    }

    async fn detokenize<Reply: Future<Output = Option<Vec<u8>>>>(
        &self,
        ids: &[u32],
        post: &impl Fn(&'static str, String) -> Reply,
    ) -> Option<String> {
        let asked = json!({"model": self.body.get::<String>("model"), "tokens": ids});
        text_of(&post("/detokenize", to_json(asked)).await?)
    }
}

/// The text in a response of `/detokenize` or `/apply-template`.
fn text_of(reply: &[u8]) -> Option<String> {
    let reply: Object<'_> = serde_json::from_slice(reply).ok()?;
    ["prompt", "content", "text"].into_iter().find_map(|name| reply.get(name))
}

/// Whether `text` ends with a start of `stop`.
fn ends_inside(text: &str, stop: &str) -> bool {
    stop.char_indices().skip(1).take(text.len()).any(|(at, _)| text.ends_with(&stop[..at]))
}

/// The field of vLLM that carries the ids of a chat's prompt, among others.
pub(crate) const TRANSFER_PARAMS: &str = "kv_transfer_params";
/// A marker of gpt-oss, whose parser ignores the prompt and would swallow the rest of a message.
pub(crate) const HARMONY: &str = "<|message|>";
/// Names for the length of a response. The first one that an engine knows counts.
const LIMITS: &[&str] = &["n_predict", "max_completion_tokens", "max_tokens"];
/// A character has at most four tokens. Each try costs a round trip.
const CUTS_MAX: usize = 6;
/// vLLM clamps a bias to this.
const BIAS_MAX: f64 = 100.0;
/// The most biased tokens that vLLM's GPU sampler takes.
const BIASES_MAX: usize = 1024;

#[cfg(test)]
mod tests;
