//! Hosted tools: the operator's MCP servers, which edges call for models.

use super::is_default;
use crate::money::{Money, PerMillion, Price};
use crate::name::{ModelName, RegionName, SecretName, ToolName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An MCP server over HTTP that edges call for the models of some tenants. Only admins add or change one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Tool {
    /// Clients give it as `server_label`.
    pub name: ToolName,
    /// Its MCP endpoint, such as `https://search.example.net/mcp`. Edges follow no redirect.
    pub url: String,
    /// The environment variable of each edge that has its bearer token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<SecretName>,
    /// The functions of the server that models may call. No others are offered.
    pub calls: Vec<String>,
    /// The built-in task that its one call does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub serves: Option<Serves>,
    /// Where it processes data. A tenant with regions gets it only if it has all of these. Absent: anywhere.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub regions: Option<Vec<RegionName>>,
    /// A second call with the same arguments does no harm.
    #[serde(default, skip_serializing_if = "is_default")]
    pub repeatable: bool,
    /// What tenants pay for a call that succeeds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub price: Option<Money>,
}

/// A task that Rhumb has a tool do, with arguments of its own choice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Serves {
    /// It gets `query`.
    WebSearch,
    /// It searches the operator's own database, and gets `query`, `vector_store_ids` and the options of the request.
    FileSearch,
    /// It returns the text of a file for a vector store, and gets the file as `uri`. No model is offered it.
    Convert,
}

crate::text_enum! { Serves {
    WebSearch: "web_search",
    FileSearch: "file_search",
    Convert: "convert",
} or BadServes }

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("must be web_search, file_search or convert")]
pub struct BadServes;

impl Serves {
    /// The argument that its function must take.
    pub fn argument(self) -> &'static str {
        match self {
            Self::WebSearch | Self::FileSearch => "query",
            Self::Convert => "uri",
        }
    }
}

impl Tool {
    /// As many functions as providers accept in one request.
    pub const CALLS_MAX: usize = 128;
    /// High enough for any currency. The price of a token can hold it.
    pub const PRICE_MAX: Money = Money(100_000 * Money::UNIT.0);

    /// Whether a tenant with these regions may use it. `None` stands for all regions.
    pub fn is_within(&self, allowed: Option<&[RegionName]>) -> bool {
        match (&self.regions, allowed) {
            (_, None) => true,
            (None, Some(_)) => false,
            (Some(own), Some(allowed)) => own.iter().all(|region| allowed.contains(region)),
        }
    }

    /// Its price in a usage record, where a call is one input token.
    pub fn price_as_tokens(&self) -> Option<Price> {
        let input = PerMillion::from_nanos(self.price?.0);
        Some(Price { input, cached_input: input, output: PerMillion(0) })
    }
}

impl ToolName {
    /// The name under which the searches of vector stores are counted.
    pub fn for_vector_stores() -> Self {
        Serves::FileSearch.as_str().parse().expect("it is a name")
    }

    /// The model that usage records name for its calls.
    pub fn as_model(&self) -> ModelName {
        format!("{MODEL_PREFIX}{self}").parse().expect("the names of models may be longer, and have colons")
    }

    /// The tool that a model of a usage record stands for.
    pub fn from_model(model: &ModelName) -> Option<Self> {
        model.as_str().strip_prefix(MODEL_PREFIX)?.parse().ok()
    }
}

const MODEL_PREFIX: &str = "tool:";
