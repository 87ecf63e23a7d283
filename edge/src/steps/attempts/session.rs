//! Opens a realtime session. It has begun with its first event, since a full SGLang accepts the WebSocket and then sends an
//! error.

use super::Attempts;
use super::attempt::NodeFailed;
use super::attempt::pass_through::{PassThroughRequest, PassThroughResponse};
use super::lease::Lease;
use crate::base::decision_log::Event;
use crate::base::refusal::stop::Stop;
use rollout::tally::End;
use serde_json::Value;
use std::time::Duration;
use websocket::{Broken, Message, Role, WebSocket};

pub(crate) struct BegunSession<'a> {
    pub(crate) lease: Lease<'a>,
    pub(crate) server: WebSocket,
    /// `None` if the server waits for its client to speak first.
    pub(crate) first: Option<Result<Message, Broken>>,
}

impl<'a> Attempts<'a> {
    pub(crate) async fn begin_session(
        &mut self,
        request: &PassThroughRequest,
        message_bytes_max: usize,
    ) -> Result<BegunSession<'a>, Stop> {
        loop {
            let PassThroughResponse { mut lease, upstream, .. } = self.begin_pass_through(request).await?;
            lease.session_begun();
            let mut server = WebSocket::new(upstream.into_duplex(), Role::Client, message_bytes_max);
            let first = tokio::time::timeout(FIRST_EVENT_WITHIN, server.next()).await.ok();
            if !matches!(&first, Some(Ok(Message::Text(event))) if tells_of_no_room(event)) {
                return Ok(BegunSession { lease, server, first });
            }
            lease.judge(End::NoRoom);
            let failed = NodeFailed::without_session(lease.node.clone());
            self.decision.add(Event::Failed { attempt: self.count, why: failed.reason.clone() });
            self.failed(failed)?;
        }
    }
}

fn tells_of_no_room(event: &str) -> bool {
    if event.len() > ERROR_BYTES_MAX {
        return false;
    }
    let event: Value = serde_json::from_str(event).unwrap_or_default();
    let names = [&event["error"]["code"], &event["error"]["type"], &event["code"]];
    event["type"] == "error"
        && names.iter().any(|it| matches!(it.as_str(), Some("too_many_sessions" | "rate_limit_exceeded")))
}

/// Servers send it right after the head of their response.
const FIRST_EVENT_WITHIN: Duration = Duration::from_millis(500);
const ERROR_BYTES_MAX: usize = 4 << 10;
