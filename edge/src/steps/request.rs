//! Reads a request from a client's connection.

pub(crate) mod authenticate;
pub(crate) mod body_bytes;
pub(crate) mod cors;
pub(crate) mod prefix;
pub(crate) mod receive;
pub(crate) mod upgrade;
pub(crate) mod wrong_keys;

use crate::base::metrics::gen_ai::Operation;
use body_bytes::BodyBytes;
use bytes::Bytes;
use openai::Endpoint;
use types::UserId;

/// A tenant's request that has arrived as a whole.
pub(crate) struct Request {
    pub(crate) kind: Kind,
    pub(crate) body: Bytes,
    pub(crate) held: BodyBytes,
    /// Only requests that are passed through may have another one than JSON.
    pub(crate) content_type: Option<String>,
    /// A hash of the session that its client has named.
    pub(crate) session: Option<u64>,
    pub(crate) traceparent: Option<String>,
    /// Set if the body is a translation of one that has named its end user.
    pub(crate) user: Option<UserId>,
}

/// What the body of a request asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Generate(Endpoint),
    /// A chat in the form of the Responses API.
    Respond,
    /// A chat that its sender has translated: that of a background response, or a later round of any response.
    Translated,
    /// A turn on a WebSocket that asks no model.
    WarmUp,
    /// A chat in the form of Anthropic's API.
    Message,
    CountTokens,
    /// One of [`openai::pass_through::PATHS`].
    PassThrough(&'static str),
    /// A realtime session, which has no body.
    Realtime,
}

impl Kind {
    /// The endpoint that servers get it at, if the edge understands it. Other APIs become chats.
    pub(crate) fn endpoint(self) -> Endpoint {
        if let Self::Generate(endpoint) = self { endpoint } else { Endpoint::Chat }
    }
}

impl Request {
    /// Without anything that headers would say.
    pub(crate) fn new(kind: Kind, body: Bytes, held: BodyBytes) -> Self {
        Self { kind, body, held, content_type: None, session: None, traceparent: None, user: None }
    }
}

impl Kind {
    /// `None` if no engine is needed.
    pub(crate) fn operation(self) -> Option<Operation> {
        match self {
            Self::Generate(Endpoint::Chat) | Self::Respond | Self::Translated | Self::Message => {
                Some(Operation::Chat)
            }
            Self::Generate(Endpoint::Completions) => Some(Operation::TextCompletion),
            Self::PassThrough("/v1/embeddings" | "/v2/embed") => Some(Operation::Embeddings),
            Self::PassThrough(_) | Self::Realtime => Some(Operation::Other),
            Self::CountTokens | Self::WarmUp => None,
        }
    }
}
