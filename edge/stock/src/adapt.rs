//! Sets the fields of a request that Rhumb decides: the server's name for the model, the place in its queue, and whose
//! cached prompts may be used.

use crate::json::Object;
use openai::multipart;
use openai::outline::FIELDS_MAX;
use types::Engine;
use types::intent::{EnginePriority, PromptCache};
use types::{Priority, TenantName};

/// How one request is changed for one server.
#[derive(Debug, Clone)]
pub struct Adapter {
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
    pub fn adds_anything(&self, engine: Option<Engine>) -> bool {
        self.model.is_some() || has_queue_and_salt(engine)
    }

    /// The body of a pass-through request for the server, or `None` if it needs no change.
    pub fn apply(
        &self,
        engine: Option<Engine>,
        content_type: &str,
        body: &[u8],
    ) -> Result<Option<Vec<u8>>, Uneditable> {
        if multipart::is_form(content_type) {
            return Ok(self
                .model
                .as_ref()
                .and_then(|model| multipart::with_field(content_type, body, "model", model)));
        }
        let before: Object<'_> = serde_json::from_slice(body).map_err(|_| Uneditable)?;
        let mut body = before.clone();
        self.edit(&mut body, engine);
        Ok((body != before).then(|| body.to_json().into_bytes()))
    }

    pub(crate) fn edit(&self, body: &mut Object<'_>, engine: Option<Engine>) {
        if let Some(model) = &self.model {
            body.set("model", model);
        }
        match (self.engine_priority, self.rank(engine)) {
            (EnginePriority::Client, _) => {}
            (EnginePriority::Class, Some(rank)) => body.set("priority", rank),
            (EnginePriority::Class | EnginePriority::Omit, _) => body.remove("priority"),
        }
        // A client's own salt still separates its users, but cannot equal the salt of another tenant.
        let own = body.json("cache_salt");
        if own.is_some() || self.prompt_cache == PromptCache::Tenant && has_queue_and_salt(engine) {
            let salt = blake3::hash(format!("{}/{}", self.tenant, own.unwrap_or_default()).as_bytes());
            body.set("cache_salt", salt.to_hex().as_str());
        }
    }

    /// vLLM serves low numbers first, and takes 0 for a missing one. SGLang serves high numbers first, and requests
    /// without one last, which `batch` must not overtake.
    fn rank(&self, engine: Option<Engine>) -> Option<i8> {
        let urgency = match self.class {
            Priority::Interactive => 1,
            Priority::Standard => 0,
            Priority::Batch => -1,
        };
        match engine? {
            Engine::Vllm => Some(-urgency),
            Engine::Sglang => Some(urgency).filter(|urgency| *urgency >= 0),
            Engine::LlamaCpp => None,
        }
    }
}

fn has_queue_and_salt(engine: Option<Engine>) -> bool {
    matches!(engine, Some(Engine::Vllm | Engine::Sglang))
}
