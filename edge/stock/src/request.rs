//! Asks a known engine for the token ids of a stream, which the edge needs to count and resume it.

use crate::derender::Derender;
use crate::editor::Editor;
use crate::json::Object;
use openai::Endpoint;
use openai::view::Shape;
use serde_json::value::RawValue;
use types::Engine;

/// A client's request for a stream, on its way to a known engine.
pub(crate) struct Request<'a> {
    pub(crate) engine: Engine,
    pub(crate) endpoint: Endpoint,
    pub(crate) body: Object<'a>,
    pub(crate) added: Added,
}

/// What the engine sends only because the edge asked for it. The client must not get it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Added {
    pub(crate) ids: bool,
    pub(crate) usage: bool,
}

/// What to send to the engine, and the editor for its chunks.
pub(crate) struct EngineCall<'a> {
    pub(crate) endpoint: Endpoint,
    pub(crate) body: Object<'a>,
    pub(crate) editor: Box<Editor>,
    /// What makes those chunks of the engine's, if they are not those of a chat.
    pub(crate) derender: Option<Box<Derender>>,
}

/// Why no other server could continue a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    /// The server is not a known engine, or the response is not a stream.
    NoIds,
    /// The engine generates several sequences.
    SeveralChoices,
    /// Token ids say nothing about images and audio.
    Media,
}

impl<'a> Request<'a> {
    /// `usage` says that only the edge has asked for it.
    pub(crate) fn new(engine: Engine, endpoint: Endpoint, mut body: Object<'a>, usage: bool) -> Self {
        let ids = match engine {
            Engine::Vllm if !body.is_set("return_token_ids") => {
                body.set("return_token_ids", true);
                true
            }
            // Ids come only with probabilities. Those after sampling need no pass over the whole vocabulary.
            Engine::LlamaCpp if !body.is_set("logprobs") && !body.is_set("n_probs") => {
                body.set("n_probs", 1);
                body.set("post_sampling_probs", true);
                true
            }
            _ => false,
        };
        Self { engine, endpoint, body, added: Added { ids, usage } }
    }

    /// The call that begins the response.
    pub(crate) fn begin(self) -> EngineCall<'a> {
        EngineCall {
            endpoint: self.endpoint,
            editor: Box::new(self.editor()),
            body: self.body,
            derender: None,
        }
    }

    pub(crate) fn editor(&self) -> Editor {
        Editor::new(self.engine, self.added)
    }
}

pub(crate) fn obstacle(body: &Object<'_>, shape: Shape) -> Option<Obstacle> {
    let is_plural = |name| body.get::<u64>(name).is_some_and(|count| count > 1);
    let is_several = ["n", "best_of", "n_cmpl"].into_iter().any(is_plural);
    if is_several || body.is_set("use_beam_search") || has_several_prompts(body) {
        return Some(Obstacle::SeveralChoices);
    }
    let has_media = shape.has_media || ["audio", "prompt_embeds"].into_iter().any(|name| body.is_set(name));
    has_media.then_some(Obstacle::Media)
}

fn has_several_prompts(body: &Object<'_>) -> bool {
    let prompts: Vec<&RawValue> = body.get("prompt").unwrap_or_default();
    // A list of numbers is one prompt.
    prompts.len() > 1 && prompts[0].get().starts_with(['"', '[', '{'])
}
