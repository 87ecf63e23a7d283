//! Requests, responses, errors and streams of the OpenAI API, as far as Rhumb supports them. Pure.
//!
//! | Module | Content |
//! |---|---|
//! | [`view`], [`outline`] | the few fields of a request that the edge reads, and where its turns end |
//! | [`engine_fields`] | the fields that clients must not set |
//! | [`request`] | all fields that the engine reads |
//! | [`chunk`], [`logprobs`] | streamed responses |
//! | [`assemble`] | whole responses, assembled from chunks |
//! | [`reply`] | what servers send: whether it is complete, whose fault an error is, and its usage |
//! | [`responses`], [`messages`] | the Responses API and Anthropic's Messages API |
//! | [`translate`] | what both need to become chats, and to be answered by them |
//! | [`hosted`] | the tools that the edge runs for a model |
//! | [`pass_through`], [`multipart`] | pass-through endpoints, and the forms that some of them use |
//! | [`realtime`] | what the edge reads and changes in the messages of a realtime session |
//! | [`error`], [`models`] | errors, and the list of models |
//! | [`sse`], [`scan`] | server-sent events, and one fast pass over JSON |

pub mod assemble;
pub mod chunk;
pub mod engine_fields;
pub mod error;
pub mod hosted;
pub mod logprobs;
pub mod messages;
pub mod models;
pub mod multipart;
pub mod outline;
pub mod pass_through;
pub mod realtime;
pub mod reply;
pub mod request;
pub mod responses;
pub mod scan;
pub mod service_tier;
pub mod sse;
pub mod translate;
pub mod view;

pub use assemble::{Assembler, BrokenResponse};
pub use chunk::{ChatChunk, CompletionChunk, FinishReason, Usage};
pub use error::{BadRequest, ErrorObject};
pub use logprobs::{ChatLogprobs, CompletionLogprobs};
pub use outline::Outline;
pub use request::{
    ChatRequest, CompletionRequest, Function, JsonText, Message, Prompt, ResponseSchema, Sampling, Tools,
};
pub use view::RequestView;

/// The endpoints that generate text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Endpoint {
    Chat,
    Completions,
}

impl Endpoint {
    pub fn path(self) -> &'static str {
        match self {
            Self::Chat => "/v1/chat/completions",
            Self::Completions => "/v1/completions",
        }
    }

    pub fn from_path(path: &str) -> Option<Self> {
        [Self::Chat, Self::Completions].into_iter().find(|endpoint| endpoint.path() == path)
    }

    /// The prefix of its responses' ids.
    pub fn id_prefix(self) -> &'static str {
        match self {
            Self::Chat => "chatcmpl-",
            Self::Completions => "cmpl-",
        }
    }
}
