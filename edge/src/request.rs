//! Reads a request from a client's connection, and finds out who sent it.

pub(crate) mod authenticate;
pub(crate) mod body_bytes;
pub(crate) mod cors;
pub(crate) mod prefix;
pub(crate) mod receive;
pub(crate) mod upgrade;
pub(crate) mod wrong_keys;

use crate::metrics::gen_ai::Operation;
use openai::Endpoint;

/// What the body of a request asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Generate(Endpoint),
    /// A chat in the form of the Responses API.
    Respond,
    /// The chat of a background response, which its job has translated.
    Background,
    /// A turn on a WebSocket that asks no model.
    WarmUp,
    /// A chat in the form of Anthropic's API.
    Message,
    CountTokens,
    /// One of [`openai::pass_through::PATHS`].
    PassThrough(&'static str),
}

impl Kind {
    /// `None` if no engine is needed.
    pub(crate) fn operation(self) -> Option<Operation> {
        match self {
            Self::Generate(Endpoint::Chat) | Self::Respond | Self::Background | Self::Message => {
                Some(Operation::Chat)
            }
            Self::Generate(Endpoint::Completions) => Some(Operation::TextCompletion),
            Self::PassThrough("/v1/embeddings") => Some(Operation::Embeddings),
            Self::PassThrough(_) => Some(Operation::Other),
            Self::CountTokens | Self::WarmUp => None,
        }
    }
}
