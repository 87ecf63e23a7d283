//! A client's request for a WebSocket, and the messages that it sends on it.

use super::authenticate;
use super::body_bytes::{BODY_BYTES_MAX, BodyBytes};
use crate::base::network::client::{Client, ClientGone};
use crate::base::refusal::Refusal;
use std::task::{Context, Poll};
use websocket::{Broken, CloseCode, Message, Role, WebSocket};

/// A valid request that is yet to be accepted.
pub(crate) struct Upgrade {
    accept: String,
    pub(crate) credential: String,
    is_from_browser: bool,
}

/// How a WebSocket is closed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Closing {
    pub(crate) code: CloseCode,
    pub(crate) reason: String,
}

impl Upgrade {
    pub(crate) fn read(client: &Client) -> Result<Self, Refusal> {
        let words = |name| {
            let values = client.headers().filter(move |(other, _)| *other == name);
            values
                .filter_map(|(_, value)| std::str::from_utf8(value).ok())
                .flat_map(|it| it.split(','))
                .map(str::trim)
        };
        for (holds, problem) in [
            (client.can_upgrade(), "it must use HTTP/1.1, and nothing may follow its headers"),
            (
                words("connection").any(|word| word.eq_ignore_ascii_case("upgrade")),
                "it needs `connection: upgrade`",
            ),
            (words("sec-websocket-version").eq([websocket::VERSION]), "`sec-websocket-version` must be 13"),
        ] {
            holds.then_some(()).ok_or(Refusal::BadUpgrade(problem))?;
        }
        let accept = client.header("sec-websocket-key").and_then(websocket::accept_key);
        // Browsers cannot set headers. A URL is never looked at, because proxies log it.
        let in_protocol =
            words("sec-websocket-protocol").find_map(|it| it.strip_prefix("openai-insecure-api-key."));
        let credential = match authenticate::credential(client) {
            Err(Refusal::NoKey) => in_protocol.ok_or(Refusal::NoKey),
            other => other,
        };
        Ok(Self {
            accept: accept.ok_or(Refusal::BadUpgrade("`sec-websocket-key` must be 16 bytes in Base64"))?,
            credential: credential?.to_owned(),
            is_from_browser: words("sec-websocket-protocol").any(|it| it == PROTOCOL),
        })
    }

    pub(crate) async fn accept(
        &self,
        client: &mut Client,
        request_id: &str,
    ) -> Result<WebSocket, ClientGone> {
        client.add_header("sec-websocket-accept", &self.accept);
        client.add_header("x-request-id", request_id);
        if self.is_from_browser {
            client.add_header("sec-websocket-protocol", PROTOCOL);
        }
        Ok(WebSocket::new(client.upgrade().await?, Role::Server, BODY_BYTES_MAX))
    }
}

impl Closing {
    pub(crate) fn new(code: CloseCode, reason: &str) -> Self {
        Self { code, reason: reason.to_owned() }
    }
}

impl From<Broken> for Closing {
    fn from(broken: Broken) -> Self {
        match broken {
            // No frame has this code, so it tells that the client has left without one.
            Broken::Gone => Self::new(CloseCode::Abnormal, ""),
            // tungstenite has replaced a code that no frame may have by 1002.
            Broken::Closed(code) => Self::new(code.unwrap_or(CloseCode::Normal), ""),
            broken => Self { code: broken.code(), reason: broken.to_string() },
        }
    }
}

/// Receives a client's next message. While it arrives, it counts for the tenant, with `others` of this connection.
pub(crate) fn poll_message(
    socket: &mut WebSocket,
    held: &mut BodyBytes,
    others: usize,
    cx: &mut Context<'_>,
) -> Poll<Result<Message, Closing>> {
    let message = socket.poll_receive(cx)?;
    held.set(others + socket.incomplete_bytes())
        .map_err(|refusal| Closing::new(CloseCode::Again, &refusal.to_string()))?;
    message.map(Ok)
}

/// What OpenAI's SDK asks for in browsers.
const PROTOCOL: &str = "realtime";
