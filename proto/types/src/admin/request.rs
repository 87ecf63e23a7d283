//! `GET /requests/{id}` of an edge, and `GET /requests` with a [`Filter`].

mod filter;

pub use filter::{BadOnly, Filter, Only};

use super::Word;
use super::route::Predicted;
use crate::{
    IssuerName, KeyId, ModelName, NodeKey, RegionName, SubjectId, TenantName, ToolName, UnixMs, VersionName,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// How a request was routed, and how it ended.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RequestTrace {
    pub id: String,
    /// The edge that served it, as `region/name`.
    pub edge: String,
    /// Null if the request had no key that belongs to a tenant.
    pub tenant: Option<TenantName>,
    /// The key that it was sent with, or that its token stands for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<KeyId>,
    /// The subject of that token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<SubjectId>,
    /// The issuer of that token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub issuer: Option<IssuerName>,
    /// Of its client. The lines of batches and background responses have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
    /// The `id` of its response, if a server has chosen that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub response_id: Option<String>,
    /// The model that was tried last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub model: Option<ModelName>,
    /// Only if its trace was kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trace_id: Option<String>,
    /// The model version; null if none was chosen.
    pub version: Option<String>,
    /// Its name, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version_name: Option<VersionName>,
    pub began_unix_ms: UnixMs,
    /// The nodes that got an attempt. The last one has responded, if any has.
    #[serde(default)]
    pub nodes: Vec<NodeKey>,
    /// The first 64 steps. Lists leave them out.
    pub steps: Vec<Step>,
    pub steps_left_out: u32,
    /// Null while the request is running.
    pub ended: Option<Ending>,
}

/// Something that happened to a request. `what` names it.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Step {
    /// Microseconds since the request's headers were read.
    pub at_us: u64,
    #[serde(flatten)]
    pub event: Event,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "what", rename_all = "kebab-case")]
pub enum Event {
    /// The request waits for a free slot at a server.
    Held,
    /// Another version or model is tried: `other-version`, `fallback` or `long-context`.
    Turned { model: ModelName, version: String, why: Word },
    /// An attempt was sent.
    Sent { attempt: u32, node: NodeKey, purpose: Word, reason: Word, predicted: Predicted },
    /// A prefill server was asked for the prompt of the attempt. The outcome is `handed-over` or `failed`; `why` is empty
    /// unless it has failed.
    Prefill { attempt: u32, node: NodeKey, outcome: Word, took_us: u64, why: String },
    /// The attempt waits while its server loads the adapter.
    LoadsAdapter { attempt: u32 },
    /// The first event of the attempt arrived.
    Began {
        attempt: u32,
        /// How long it waited for a slot, if an agent says so.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        queue_us: Option<u64>,
    },
    /// The attempt failed before its first event.
    Failed { attempt: u32, why: String },
    /// A server rejected something that the edge had chosen, and was asked again with this change to its dialect.
    AskedAgain { status: u16, change: String },
    /// Hints or limits of the client were lowered or left out.
    Adjusted { fields: String },
    /// No node was found, or no more attempts were allowed.
    Refused { why: String },
    /// A stream was silent for too long.
    Suspected { position: u64, why: Word },
    /// The silent stream continued before another node took over.
    FalseAlarm,
    /// A stream broke after it had begun.
    Broke { position: u64, why: String },
    /// The response waits in the queue of those to be resumed.
    Paced { wait_ms: u64 },
    /// The response was resumed on another node.
    Resumed { position: u64, exactness: Word, gap_ms: u64 },
    /// The response could not be resumed.
    Lost { why: String },
    /// A guard has `blocked`, `masked` or `flagged` the `input` or the `output`, or has `failed`. `why` is a category or
    /// a cause, and never quotes the text.
    Guarded {
        guard: String,
        of: Word,
        outcome: Word,
        why: String,
        /// The rule that has matched, or `model`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        rule: Option<Box<str>>,
        /// Whose text it was.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        role: Option<crate::intent::TextRole>,
        /// Its first match in the client's request, such as `messages[6]`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        place: Option<Box<str>>,
    },
    /// The response, or some of its embeddings, came from the cache of the edge.
    Cached { saved_tokens: u64, age_seconds: u64 },
    /// The request has created this batch or background response. That id explains where it ran.
    Queued { job: String },
    /// The request is a line of this batch, or a try of this background response. `created_by` is the request that has
    /// created the job at an edge of `region`. Jobs of earlier releases lack these two.
    Job { job: String, created_by: Option<String>, region: Option<RegionName> },
    /// The model is asked for a response with hosted tools. That round is a request of its own.
    Round { number: u32, request: String },
    /// A call of a hosted tool has `succeeded`, `failed`, was `refused` or `blocked`, or its outcome is `unknown`. `why`
    /// never quotes its arguments or its result.
    ToolCall { tool: ToolName, function: String, outcome: Word, took_ms: u64, why: String },
    /// A search of vector stores has ended its `embedding`, `scan` or `reranking`. The first and the last are requests of
    /// their own.
    Searched { step: Word, node: Option<NodeKey>, request: Option<String> },
    /// An event of a newer edge, with all its fields.
    #[serde(untagged)]
    Other(serde_json::Map<String, serde_json::Value>),
}

/// How a request ended.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct Ending {
    /// The outcome, such as `complete`.
    pub ended: Word,
    /// The HTTP status; null if none was sent.
    pub status: Option<u16>,
    pub attempts: u32,
    pub prompt_tokens: u64,
    pub completion_tokens: u64,
    pub first_token_ms: Option<u64>,
    pub duration_ms: u64,
    /// Unless it was served, whose fault that is: `client`, `limit`, `capacity`, `engine` or `edge`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<Word>,
    /// And why, such as `no_capacity`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<Word>,
    /// It waited longer for its first token than the edge's objective.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_slow: bool,
}

/// Whether a text can be the id of a request or a response, and needs no encoding in a path.
pub fn is_plain_id(id: &str) -> bool {
    (1..=ID_BYTES_MAX).contains(&id.len())
        && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

/// Rhumb's own have 32 digits and a short prefix.
pub const ID_BYTES_MAX: usize = 128;
/// Lists the latest requests that match a [`Filter`] in the query. Earlier releases ignore that, and list some that
/// were in trouble.
pub const REQUESTS_PATH: &str = "/requests";
