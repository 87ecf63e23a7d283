//! Reads a server's answer to `GET /v1/models`: which engine it is, and what it serves.

use crate::json::Object;
use serde_json::{Value, json};
use types::Engine;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Listing {
    pub engine: Option<Engine>,
    pub is_ollama: bool,
    pub models: Vec<ListedModel>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedModel {
    pub name: String,
    /// The most tokens that prompt and answer may have together.
    pub context: Option<u64>,
    /// A hash of the engine and of all that it says about the weights. Engines report no digest of them.
    pub weights: u64,
}

impl Listing {
    /// Returns `None` if the body is not a list of models.
    pub fn parse(body: &[u8]) -> Option<Self> {
        let page: Object<'_> = serde_json::from_slice(body).ok()?;
        let entries: Vec<Object<'_>> = page.get("data")?;
        let engine = entries.first().and_then(engine_of);
        // A gateway may list the models of several engines.
        let engine = engine.filter(|_| entries.iter().all(|entry| engine_of(entry) == engine));
        // Ollama names the namespace of a model as its owner, and all official models are in this one.
        let is_ollama = entries.iter().any(|entry| entry.get("owned_by") == Some("library"));
        Some(Self { engine, is_ollama, models: entries.iter().filter_map(model_of).collect() })
    }

    /// The model that answers requests for `name`.
    pub fn model(&self, name: &str) -> Option<&ListedModel> {
        match (self.engine, &self.models[..]) {
            // These ignore the name.
            (Some(Engine::LlamaCpp | Engine::Sglang), [only]) => Some(only),
            (_, models) => models.iter().find(|model| model.name == name),
        }
    }

    /// The hash of the weights behind `name`, if the engine is one whose answers can be continued.
    pub fn weights(&self, name: &str) -> Option<u64> {
        self.engine.and(self.model(name)).map(|model| model.weights)
    }

    /// The first names, quoted, for messages.
    pub fn names(&self) -> String {
        let quoted = |model: &ListedModel| {
            format!("{:?}", model.name.chars().take(NAME_SHOWN_MAX).collect::<String>())
        };
        let names = self.models.iter().take(NAMES_SHOWN_MAX).map(quoted).collect::<Vec<_>>().join(", ");
        match self.models.len().saturating_sub(NAMES_SHOWN_MAX) {
            0 => names,
            more => format!("{names} and {more} more"),
        }
    }

    /// Whether requests for `name` are certain to fail. Many providers serve more names than they list.
    pub fn lacks(&self, name: &str) -> bool {
        self.engine == Some(Engine::Vllm) && self.model(name).is_none()
    }
}

fn engine_of(entry: &Object<'_>) -> Option<Engine> {
    match entry.get("owned_by")? {
        "vllm" => Some(Engine::Vllm),
        "llamacpp" => Some(Engine::LlamaCpp),
        "sglang" => Some(Engine::Sglang),
        _ => None,
    }
}

fn model_of(entry: &Object<'_>) -> Option<ListedModel> {
    let name: String = entry.get("id")?;
    let meta: Value = entry.get("meta").unwrap_or_default();
    // vLLM and SGLang name the source of the weights. llama.cpp names the model after its file, and gives its sizes.
    let source = entry.get("root").unwrap_or_else(|| name.clone());
    let facts = json!([entry.json("owned_by"), source, meta["n_params"], meta["n_vocab"], meta["size"]]);
    let weights = u64::from_le_bytes(*blake3::hash(facts.to_string().as_bytes()).as_bytes().first_chunk()?);
    Some(ListedModel { name, context: entry.get("max_model_len").or(meta["n_ctx"].as_u64()), weights })
}

const NAMES_SHOWN_MAX: usize = 3;
const NAME_SHOWN_MAX: usize = 128;
