//! Reads a server's response to `GET /v1/models`: which engine it is, and what it serves.

use crate::json::Object;
use crate::sleep::Residence;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use types::Engine;
use types::intent::{Adapter, Dialect};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Listing {
    pub engine: Option<Engine>,
    pub is_ollama: bool,
    pub models: Vec<ListedModel>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedModel {
    /// The name that requests must have.
    pub name: String,
    /// Other names that mean this model.
    pub aliases: Vec<String>,
    /// The model that a LoRA adapter changes.
    pub parent: Option<String>,
    /// Only for the models of llama.cpp's router, which loads them on demand.
    pub residence: Option<Residence>,
    /// The most tokens that prompt and output may have together.
    pub context: Option<u64>,
    /// A hash of the engine and of all that it says about the weights. Engines report no digest of them.
    pub weights: u64,
}

impl Listing {
    /// The listing of a server that has no list of models.
    pub fn empty(pinned: Dialect) -> Self {
        Self { engine: pinned.engine(), is_ollama: pinned == Dialect::Ollama, models: Vec::new() }
    }

    /// Returns `None` if the body is not a list of models. A pinned dialect overrides what the list says of its server.
    pub fn parse(body: &[u8], pinned: Dialect) -> Option<Self> {
        let page: Object<'_> = serde_json::from_slice(body).ok()?;
        let mut entries: Vec<Object<'_>> = page.get("data")?;
        // Agents load and unload these all the time, and each belongs to one tenant.
        entries
            .retain(|entry| !entry.get("id").is_some_and(|id: &str| id.starts_with(Adapter::SERVED_PREFIX)));
        let engine = entries.first().and_then(engine_of);
        // A gateway may list the models of several engines.
        let engine = engine.filter(|_| entries.iter().all(|entry| engine_of(entry) == engine));
        // The namespace of Ollama's official models. With others, only `is_ollama_version` tells.
        let is_ollama = entries.iter().any(|entry| entry.get("owned_by") == Some("library"));
        let mut listing = match pinned {
            Dialect::Auto => Self { engine, is_ollama, models: Vec::new() },
            _ => Self::empty(pinned),
        };
        let Self { engine, ref mut models, .. } = listing;
        *models = entries.iter().filter_map(|entry| model_of(entry, engine)).collect();
        // Engines list their one base model first, and name no context for its adapters.
        if let ([base, others @ ..], Some(_)) = (&mut models[..], engine) {
            for adapter in others.iter_mut().filter(|model| model.parent.is_some()) {
                adapter.context = adapter.context.or(base.context);
            }
        }
        Some(listing)
    }

    /// The names of the adapters that an agent has loaded into the server, which [`Self::parse`] leaves out.
    pub fn adapters_in(body: &[u8]) -> BTreeSet<String> {
        let Ok(page) = serde_json::from_slice::<Object<'_>>(body) else { return BTreeSet::new() };
        let entries: Vec<Object<'_>> = page.get("data").unwrap_or_default();
        let names = entries.iter().filter_map(|entry| entry.get::<String>("id"));
        names.filter(|name| name.starts_with(Adapter::SERVED_PREFIX)).collect()
    }

    /// The source of the weights in one of the engine's `weights_paths`.
    pub fn source_in(page: &[u8]) -> Option<String> {
        let source: String = serde_json::from_slice::<Object<'_>>(page).ok()?.get("model_path")?;
        Some(source.trim_end_matches('/').to_owned())
    }

    /// Adds that source. SGLang's list has only the served name, which servers with other weights may share.
    pub fn add_source(&mut self, source: &str) {
        let hash = u64::from_le_bytes(
            *blake3::hash(source.as_bytes()).as_bytes().first_chunk().expect("a hash has 32 bytes"),
        );
        self.models.iter_mut().for_each(|model| model.weights ^= hash);
    }

    /// Whether the server could be Ollama, although its list does not show that.
    pub fn may_be_ollama(&self) -> bool {
        self.engine.is_none() && !self.is_ollama && !self.models.is_empty()
    }

    /// Whether this is what Ollama answers to `GET /api/version`.
    pub fn is_ollama_version(body: &[u8]) -> bool {
        let page = serde_json::from_slice::<Object<'_>>(body).ok();
        page.and_then(|page| page.get::<String>("version")).is_some()
    }

    /// Whether this is llama.cpp's router. Its list changes whenever it loads a model.
    pub fn is_router(&self) -> bool {
        self.models.first().is_some_and(|model| model.residence.is_some())
    }

    /// The model that answers requests for `name`.
    pub fn model(&self, name: &str) -> Option<&ListedModel> {
        match (self.engine, &self.models[..]) {
            // These ignore the name, except that SGLang reads an adapter's after a colon.
            (Some(Engine::LlamaCpp), [only]) if !self.is_router() => Some(only),
            (Some(Engine::Sglang), [only]) if !name.contains(':') => Some(only),
            (_, models) => {
                let by_alias = || models.iter().find(|model| model.aliases.iter().any(|alias| alias == name));
                models.iter().find(|model| model.name == name).or_else(by_alias)
            }
        }
    }

    /// What a request for `name` must call the model. SGLang answers for an adapter's own name with the base model.
    pub fn request_name<'a>(&'a self, name: &'a str) -> &'a str {
        let adapter = || self.model(name).filter(|model| model.parent.is_some());
        (self.engine == Some(Engine::Sglang)).then(adapter).flatten().map_or(name, |model| &model.name)
    }

    /// The hash of the weights behind `name`, if the engine is one whose responses can be continued.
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

    /// Whether the server accepts only the names in its list, and `name` is missing. Many providers serve more names
    /// than they list. vLLM may still find a LoRA adapter when it is first requested.
    pub fn lacks(&self, name: &str) -> bool {
        let is_strict = self.engine == Some(Engine::Vllm) || self.is_router();
        is_strict && !self.models.is_empty() && self.model(name).is_none()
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

fn model_of(entry: &Object<'_>, engine: Option<Engine>) -> Option<ListedModel> {
    let id: String = entry.get("id")?;
    let meta: Value = entry.get("meta").unwrap_or_default();
    let status = entry.get::<Status>("status").filter(|_| engine == Some(Engine::LlamaCpp));
    let facts = match &status {
        // A router gives sizes only while a model is loaded.
        Some(status) => json!([id, status.argument("--model"), status.argument("--hf-repo")]),
        // vLLM names the source of the weights. llama.cpp names the model after its file, and gives its sizes.
        None => {
            let source = entry.get("root").unwrap_or_else(|| id.clone());
            json!([entry.json("owned_by"), source, meta["n_params"], meta["n_vocab"], meta["size"]])
        }
    };
    let weights = u64::from_le_bytes(*blake3::hash(facts.to_string().as_bytes()).as_bytes().first_chunk()?);
    let parent = entry.get::<String>("parent").filter(|_| engine.is_some());
    let (name, aliases) = match (engine, &parent) {
        (Some(Engine::Sglang), Some(parent)) => (format!("{parent}:{id}"), vec![id]),
        (Some(Engine::LlamaCpp), _) => (id, entry.get("aliases").unwrap_or_default()),
        _ => (id, Vec::new()),
    };
    let context = entry.get("max_model_len").or(meta["n_ctx"].as_u64());
    Some(ListedModel { name, aliases, parent, residence: status.map(Status::residence), context, weights })
}

/// What a router says about one of its models.
#[derive(Deserialize)]
struct Status {
    value: String,
    #[serde(default)]
    args: Vec<String>,
}

impl Status {
    fn argument(&self, flag: &str) -> Option<&String> {
        self.args.iter().skip_while(|argument| *argument != flag).nth(1)
    }

    fn residence(self) -> Residence {
        let may_sleep = self.argument("--sleep-idle-seconds").is_some_and(|seconds| seconds != "-1");
        match &*self.value {
            "loaded" => Residence::Loaded { may_sleep },
            "loading" => Residence::Loading,
            "sleeping" => Residence::Asleep,
            _ => Residence::Unloaded,
        }
    }
}

const NAMES_SHOWN_MAX: usize = 3;
const NAME_SHOWN_MAX: usize = 128;

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn listing(owner: &str, mut entries: Value) -> Listing {
        entries.as_array_mut().unwrap().iter_mut().for_each(|entry| entry["owned_by"] = owner.into());
        Listing::parse(json!({ "data": entries }).to_string().as_bytes(), Dialect::Auto).unwrap()
    }

    #[test]
    fn a_pinned_dialect_overrides_the_list() {
        let parse = |owner, pinned| {
            let page = json!({ "data": [{ "id": "m", "owned_by": owner }] }).to_string();
            let listing = Listing::parse(page.as_bytes(), pinned).unwrap();
            (listing.engine, listing.is_ollama, listing.weights("m").is_some())
        };
        assert_eq!(parse("proxy", Dialect::Vllm), (Some(Engine::Vllm), false, true));
        assert_eq!(parse("vllm", Dialect::Ollama), (None, true, false));
        assert_eq!(parse("library", Dialect::Generic), (None, false, false));
        assert!(!Listing::empty(Dialect::Vllm).lacks("m"), "a proxy may hide the list too");
    }

    #[test]
    fn sglang_is_asked_for_an_adapter_with_its_parent() {
        let base = json!({"id": "s3://base", "parent": null, "max_model_len": 4096});
        let entries = json!([base, {"id": "sql", "parent": "s3://base", "max_model_len": null}]);
        let (sglang, vllm) = (listing("sglang", entries.clone()), listing("vllm", entries));
        let requested = ["sql", "s3://base:sql", "s3://base"].map(|name| sglang.request_name(name));
        assert_eq!(requested, ["s3://base:sql", "s3://base:sql", "s3://base"]);
        assert_eq!(sglang.model("s3://base:sql").unwrap().context, Some(4096));
        assert_eq!(vllm.request_name("sql"), "sql");
        let alone = listing("sglang", json!([base]));
        let is_served = ["any", "s3://base", "s3://base:sql"].map(|name| alone.model(name).is_some());
        assert_eq!(is_served, [true, true, false]);
    }

    #[test]
    fn a_router_serves_what_it_lists_whether_loaded_or_not() {
        let router = |state, meta| {
            let status = json!({"value": state, "args": ["llama-server", "--model", "a.gguf"]});
            listing("llamacpp", json!([{"id": "a", "aliases": ["chat"], "status": status, "meta": meta}]))
        };
        let (unloaded, loaded) = (router("unloaded", json!(null)), router("loaded", json!({"size": 7})));
        assert_eq!(["a", "chat", "b"].map(|name| unloaded.lacks(name)), [false, false, true]);
        assert_eq!(unloaded.weights("a"), loaded.weights("chat"));
        assert!(!listing("llamacpp", json!([{"id": "a"}])).lacks("b"));
    }
}
