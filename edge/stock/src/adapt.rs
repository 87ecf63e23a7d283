//! Sets the fields of a request that Rhumb decides: the server's name for the model, the place in its queue, and whose
//! cached prompts may be used.

use crate::json::{FIELDS_MAX, Object};
use openai::multipart;
use types::Engine;
use types::intent::{EnginePriority, PromptCache};
use types::{Priority, TenantName};

/// How one request is changed for one server.
#[derive(Debug, Clone)]
pub struct Adapter {
    pub engine: Option<Engine>,
    /// The server ignores `max_completion_tokens`. Others refuse `max_tokens`, so not all can get both.
    pub needs_max_tokens: bool,
    /// The server's name for the model, if the client used another one.
    pub model: Option<String>,
    pub tenant: TenantName,
    pub class: Priority,
    pub engine_priority: EnginePriority,
    pub prompt_cache: PromptCache,
}

/// Such a request must not be sent as it is, because its client would escape the policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the body must be valid UTF-8 and have at most {FIELDS_MAX} fields")]
pub struct Uneditable;

impl Adapter {
    /// Whether it may change a body that has neither `priority` nor `cache_salt`.
    pub fn adds_anything(&self) -> bool {
        self.model.is_some() || self.needs_max_tokens || self.has_queue_and_salt()
    }

    /// The body for the server, or `None` if it needs no change.
    pub fn apply(&self, content_type: &str, body: &[u8]) -> Result<Option<Vec<u8>>, Uneditable> {
        if multipart::is_form(content_type) {
            return Ok(self
                .model
                .as_ref()
                .and_then(|model| multipart::with_field(content_type, body, "model", model)));
        }
        let before: Object<'_> = serde_json::from_slice(body).map_err(|_| Uneditable)?;
        let mut body = before.clone();
        if let Some(model) = &self.model {
            body.set("model", model);
        }
        if let Some(tokens) = before.get::<u64>("max_completion_tokens").filter(|_| self.needs_max_tokens) {
            body.set("max_tokens", tokens);
        }
        match (self.engine_priority, self.rank()) {
            (EnginePriority::Client, _) => {}
            (EnginePriority::Class, Some(rank)) => body.set("priority", rank),
            (EnginePriority::Class | EnginePriority::Omit, _) => body.remove("priority"),
        }
        // A client's own salt still separates its users, but cannot equal the salt of another tenant.
        let own = before.json("cache_salt");
        if own.is_some() || self.prompt_cache == PromptCache::Tenant && self.has_queue_and_salt() {
            let salt = blake3::hash(format!("{}/{}", self.tenant, own.unwrap_or_default()).as_bytes());
            body.set("cache_salt", salt.to_hex().as_str());
        }
        Ok((body != before).then(|| body.to_json().into_bytes()))
    }

    fn has_queue_and_salt(&self) -> bool {
        matches!(self.engine, Some(Engine::Vllm | Engine::Sglang))
    }

    /// Requests without the field have rank 0. vLLM serves low numbers first, SGLang high ones.
    fn rank(&self) -> Option<i8> {
        let urgency = match self.class {
            Priority::Interactive => 1,
            Priority::Standard => 0,
            Priority::Batch => -1,
        };
        match self.engine? {
            Engine::Vllm => Some(-urgency),
            Engine::Sglang => Some(urgency),
            Engine::LlamaCpp => None,
        }
    }
}

/// An answer or a chunk with the name that clients know its model by. `None` if it names no model.
pub fn with_model(json: &[u8], model: &str) -> Option<Vec<u8>> {
    let mut answer =
        serde_json::from_slice(json).ok().filter(|answer: &Object<'_>| answer.is_set("model"))?;
    answer.set("model", model);
    Some(answer.to_json().into_bytes())
}
