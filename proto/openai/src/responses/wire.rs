//! The objects and events of a response, as clients get them.

use super::built_in::BuiltIn;
use super::citations::Citation;
use super::request::Echo;
use crate::error::ErrorObject;
use crate::hosted::{FoundChunk, OfferedFunction};
use crate::reply::Billed;
use crate::translate::carrier::CarriedCall;
use serde::Serialize;
use serde_json::value::RawValue;
use serde_json::{Map, Value};

#[derive(Serialize)]
pub(super) struct Response<'a> {
    pub(super) id: String,
    pub(super) object: &'static str,
    pub(super) created_at: u64,
    pub(super) status: Status,
    pub(super) background: bool,
    pub(super) error: Option<Failed<'a>>,
    pub(super) incomplete_details: Option<Incomplete>,
    pub(super) model: &'a str,
    pub(super) output: &'a [Item],
    pub(super) usage: Option<ResponseUsage>,
    #[serde(flatten)]
    pub(super) echo: &'a Echo,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) rhumb: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) moderation: Option<&'a RawValue>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Status {
    Queued,
    InProgress,
    Completed,
    Incomplete,
    Failed,
    Cancelled,
}

#[derive(Serialize)]
pub(super) struct Item {
    pub(super) id: String,
    pub(super) status: Status,
    #[serde(flatten)]
    pub(super) body: Body,
}

#[derive(Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(super) enum Body {
    Message {
        role: &'static str,
        content: Vec<Part>,
    },
    Reasoning {
        summary: [(); 0],
        content: Vec<Part>,
        #[serde(skip_serializing_if = "Option::is_none")]
        encrypted_content: Option<String>,
    },
    Compaction {
        encrypted_content: String,
    },
    FunctionCall {
        #[serde(flatten)]
        call: Call,
        arguments: String,
    },
    CustomToolCall {
        #[serde(flatten)]
        call: Call,
        input: String,
    },
    WebSearchCall {
        action: SearchAction,
        /// For the carrier of its result.
        #[serde(skip)]
        carried: Option<CarriedCall>,
    },
    FileSearchCall {
        queries: [String; 1],
        results: Option<Vec<FoundChunk>>,
        #[serde(skip_serializing_if = "Option::is_none")]
        encrypted_content: Option<String>,
        #[serde(skip)]
        carried: Option<CarriedCall>,
    },
    McpListTools {
        server_label: String,
        tools: Vec<OfferedFunction>,
    },
    McpCall {
        server_label: String,
        name: String,
        arguments: String,
        output: Option<String>,
        error: Option<McpError>,
        /// Not in OpenAI's item, like `round`. With these, a later turn has the same prompt as the rounds had.
        call_id: String,
        round: u32,
    },
    #[serde(untagged)]
    BuiltInCall {
        call_id: String,
        /// Made of the arguments when these are complete.
        #[serde(flatten)]
        fields: Map<String, Value>,
        #[serde(skip)]
        tool: &'static BuiltIn,
        #[serde(skip)]
        arguments: String,
    },
}

#[derive(Serialize)]
#[serde(tag = "type", rename = "search")]
pub(super) struct SearchAction {
    pub(super) query: String,
    pub(super) sources: Vec<SearchSource>,
}

#[derive(Serialize)]
#[serde(tag = "type", rename = "url")]
pub(super) struct SearchSource {
    pub(super) url: String,
}

#[derive(Serialize)]
#[serde(tag = "type", rename = "mcp_tool_execution_error")]
pub(super) struct McpError {
    pub(super) content: [McpText; 1],
}

#[derive(Serialize)]
#[serde(tag = "type", rename = "text")]
pub(super) struct McpText {
    pub(super) text: String,
}

#[derive(Serialize)]
pub(super) struct Call {
    pub(super) call_id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) namespace: Option<String>,
    pub(super) name: String,
}

#[derive(Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(super) enum Part {
    OutputText { text: String, annotations: Vec<Citation>, logprobs: Vec<Box<RawValue>> },
    Refusal { refusal: String },
    ReasoningText { text: String },
}

#[derive(Serialize)]
pub(super) struct Failed<'a> {
    pub(super) code: &'a str,
    pub(super) message: &'a str,
}

#[derive(Serialize)]
pub(super) struct Incomplete {
    pub(super) reason: &'static str,
}

#[derive(Serialize)]
pub(super) struct ResponseUsage {
    input_tokens: u64,
    input_tokens_details: InputDetails,
    output_tokens: u64,
    output_tokens_details: OutputDetails,
    total_tokens: u64,
}

#[derive(Serialize)]
struct InputDetails {
    cached_tokens: u64,
    cache_write_tokens: u64,
}

#[derive(Serialize)]
struct OutputDetails {
    reasoning_tokens: u64,
}

impl From<Billed> for ResponseUsage {
    fn from(usage: Billed) -> Self {
        Self {
            input_tokens: usage.prompt,
            input_tokens_details: InputDetails { cached_tokens: usage.cached, cache_write_tokens: 0 },
            output_tokens: usage.completion,
            output_tokens_details: OutputDetails { reasoning_tokens: usage.reasoning },
            total_tokens: usage.prompt.saturating_add(usage.completion),
        }
    }
}

#[derive(Serialize)]
pub(super) struct Event<'a> {
    #[serde(rename = "type")]
    pub(super) kind: &'static str,
    pub(super) sequence_number: u64,
    #[serde(flatten)]
    pub(super) fields: Fields<'a>,
}

/// The fields that depend on the kind of an event.
#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum Fields<'a> {
    State {
        response: &'a Response<'a>,
    },
    Item {
        output_index: usize,
        item: &'a Item,
    },
    Inside {
        item_id: &'a str,
        output_index: usize,
        #[serde(skip_serializing_if = "Option::is_none")]
        content_index: Option<usize>,
        #[serde(flatten)]
        detail: Detail<'a>,
    },
    /// The API has the fields at the top level, and SDKs expect them in `error`.
    Error {
        code: Option<&'a str>,
        message: &'a str,
        param: Option<&'a str>,
        error: &'a ErrorObject,
    },
}

/// What an event says about the inside of an item.
#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum Detail<'a> {
    Part { part: &'a Part },
    Delta { delta: &'a str },
    TextDelta { delta: &'a str, logprobs: &'a [&'a RawValue] },
    Text { text: &'a str, logprobs: &'a [Box<RawValue>] },
    Refusal { refusal: &'a str },
    Reasoning { text: &'a str },
    Arguments { name: &'a str, arguments: &'a str },
    Input { input: &'a str },
    HostedArguments { arguments: &'a str },
    Annotation { annotation_index: usize, annotation: &'a Citation },
    Nothing {},
}
