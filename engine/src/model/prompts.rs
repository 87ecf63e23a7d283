//! The prompts that a model expects before queries and passages, and the names by which clients ask for them.

use std::collections::BTreeMap;

/// By their names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Prompts(BTreeMap<String, String>);

#[derive(Debug, thiserror::Error)]
#[error("this model has no prompt of that name, only: {names}")]
pub struct NoSuchPrompt {
    names: String,
}

impl Prompts {
    /// sentence-transformers saves empty prompts for a model that has none.
    pub fn new(all: BTreeMap<String, String>) -> Self {
        if all.values().all(String::is_empty) { Self::default() } else { Self(all) }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// For `prompt_name`. As in sentence-transformers, every model has `query` and `document`, which may be empty.
    pub fn named(&self, name: &str) -> Result<&str, NoSuchPrompt> {
        match self.0.get(name) {
            _ if ["query", "document"].contains(&name) => Ok(self.for_purpose(name).unwrap_or_default()),
            Some(text) => Ok(text),
            None if self.is_empty() => Err(NoSuchPrompt { names: "query, document".to_owned() }),
            None => Err(NoSuchPrompt { names: Vec::from_iter(self.0.keys().map(String::as_str)).join(", ") }),
        }
    }

    /// For the `input_type` of Cohere and the `task` of Jina. `None` if the default prompt applies.
    pub fn for_purpose(&self, purpose: &str) -> Option<&str> {
        let text = |name: &str| {
            self.0.iter().find(|(own, _)| own.eq_ignore_ascii_case(name)).map(|(_, text)| &**text)
        };
        let Some(synonyms) = [QUERY, PASSAGE].into_iter().find(|names| names.contains(&purpose)) else {
            return text(purpose);
        };
        // A passage must not get a default prompt that is meant for queries.
        let mut texts = [purpose].into_iter().chain(synonyms.iter().copied()).filter_map(text);
        Some(texts.find(|text| !text.is_empty()).unwrap_or_default())
    }
}

const QUERY: &[&str] = &["query", "search_query", "retrieval.query"];
const PASSAGE: &[&str] = &["document", "passage", "corpus", "search_document", "retrieval.passage"];
