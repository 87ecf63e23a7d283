//! The way back for one turn on a WebSocket, and what its connection remembers of earlier ones.

use crate::base::alarm::timeout;
use crate::base::network::client::ClientGone;
use crate::base::parse;
use openai::ErrorObject;
use openai::responses::turn::Lane;
use std::sync::Arc;
use std::time::Duration;
use websocket::Outbox;

pub(crate) struct Turn {
    outbox: Arc<Outbox>,
    pub(crate) lane: Lane,
    /// What it may refer to.
    pub(crate) earlier: Vec<Arc<Remembered>>,
    /// The turn itself, from when it has been parsed.
    pub(crate) own: Option<Remembered>,
    pub(super) has_begun: bool,
    has_failed: bool,
}

/// The items of a response and of its whole conversation, as JSON lists.
pub(crate) struct Remembered {
    /// The id of its request.
    pub(crate) id: String,
    pub(crate) input: String,
    /// `None` until the response is complete.
    pub(crate) output: Option<String>,
}

impl Turn {
    pub(crate) fn new(outbox: Arc<Outbox>, lane: Lane, earlier: Vec<Arc<Remembered>>) -> Self {
        Self { outbox, lane, earlier, own: None, has_begun: false, has_failed: false }
    }

    pub(crate) async fn write(&mut self, mut events: &[u8]) -> Result<(), ClientGone> {
        // Each of the last events may repeat the whole response, so the outbox gets one at a time.
        while !parse::is_quick(events.len())
            && let Some(end) = memchr::memmem::find(events, EVENT_END)
        {
            let (first, rest) = events.split_at(end + EVENT_END.len());
            self.send(first).await?;
            tokio::task::yield_now().await;
            events = rest;
        }
        self.send(events).await
    }

    async fn send(&mut self, events: &[u8]) -> Result<(), ClientGone> {
        self.lane.messages(events, |parts| {
            // In a stream, an `error` follows this event. Here, clients would take that for the end of their next turn.
            if !self.has_failed {
                self.has_failed = parts.last().is_some_and(|fields| fields.starts_with(FAILED));
                self.outbox.text(parts);
            }
        });
        if self.outbox.has_room() {
            Ok(())
        } else {
            Box::pin(timeout(ROOM_WAIT_MAX, self.outbox.room())).await.map_err(|_| ClientGone)
        }
    }

    pub(super) fn fail(&self, status: u16, headers: &[(&str, &str)], body: &[u8]) {
        self.outbox.text(&[self.lane.error(status, headers, &ErrorObject::from_engine(body)).as_bytes()]);
    }
}

impl Remembered {
    pub(crate) fn bytes(&self) -> usize {
        self.input.len() + self.output.as_ref().map_or(0, String::len)
    }
}

const EVENT_END: &[u8] = b"\n\n";
const FAILED: &[u8] = br#""type":"response.failed""#;
/// A full outbox takes this long at the slowest pace that a stream over HTTP may have.
const ROOM_WAIT_MAX: Duration = Duration::from_secs(90);
