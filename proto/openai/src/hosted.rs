//! Tools that the edge runs for a model: which ones a request [wants](Wanted), and which it is [offered](Offer).
//!
//! A response with such tools has several [rounds](crate::translate::rounds).

mod wanted;

pub use wanted::{Wanted, WantedFiles, WantedSearch, WantedServer};

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Map, Number, Value};

/// The hosted tools of one request. Background responses store it, so fields may only be added.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Offer {
    pub search: Option<OfferedSearch>,
    pub servers: Vec<OfferedServer>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files: Option<OfferedFiles>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct OfferedSearch {
    /// The operator's name for it.
    pub tool: String,
    pub max_uses: Option<u64>,
}

/// A `file_search`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct OfferedFiles {
    /// The operator's name for its own database. `None` for the vector stores of Rhumb.
    pub tool: Option<String>,
    pub vector_store_ids: Vec<String>,
    /// See [`WantedFiles::options`].
    pub options: Map<String, Value>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct OfferedServer {
    /// The client's name for it.
    pub label: String,
    /// The operator's name for it.
    pub tool: String,
    pub functions: Vec<OfferedFunction>,
}

/// In the form of an entry of `mcp_list_tools`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct OfferedFunction {
    pub name: String,
    pub description: String,
    pub input_schema: Box<RawValue>,
}

/// What model and client get for a call. Background responses store it too.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallResult {
    /// For a failure, it says what has happened.
    pub text: String,
    pub failure: Option<CallFailure>,
    /// The pages that a search has found.
    pub hits: Vec<Hit>,
    /// The same for a `file_search`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<FoundChunk>,
}

/// In the form of the results of a `file_search_call`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundChunk {
    pub file_id: String,
    pub filename: String,
    pub score: Number,
    pub text: String,
    pub attributes: Value,
}

/// Named as Anthropic's codes for a search.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CallFailure {
    Unavailable,
    InvalidToolInput,
    MaxUsesExceeded,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hit {
    pub title: String,
    pub url: String,
}

impl Offer {
    pub fn is_empty(&self) -> bool {
        self.search.is_none() && self.files.is_none() && self.servers.is_empty()
    }

    pub fn bytes(&self) -> usize {
        let functions = self.servers.iter().flat_map(|server| &server.functions);
        functions.map(OfferedFunction::bytes).sum()
    }
}

impl OfferedFunction {
    pub fn bytes(&self) -> usize {
        self.name.len() + self.description.len() + self.input_schema.get().len()
    }
}

/// Whether this type of a tool is a web search, in either API.
pub(crate) fn is_search(kind: &str) -> bool {
    kind.starts_with(SEARCH)
}

/// The `query` in the arguments of a search.
pub fn query(arguments: &str) -> Option<String> {
    #[derive(Deserialize)]
    struct Arguments {
        query: String,
    }
    serde_json::from_str::<Arguments>(arguments).ok().map(|arguments| arguments.query)
}

/// The name of the search's function, and the beginning of its types.
pub(crate) const SEARCH: &str = "web_search";
/// The type and the function of the search in files.
pub(crate) const FILE_SEARCH: &str = "file_search";
