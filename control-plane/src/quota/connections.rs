//! An allocator and the clients that are connected to it.

use ::quota::drawn::{DrawnCursor, DrawnList, DrawnPage};
use ::quota::reserve::SilenceReport;
use ::quota::{Allocator, ClientId, Grant, Message, Share};
use identity::Name;
use identity::refusal::Warnings;
use proto::v1;
use quota_client::{drawn_to_wire, message_to_wire};
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

pub(super) struct Connections {
    pub(super) allocator: Allocator,
    opened: Instant,
    pub(super) clients: BTreeMap<ClientId, Connected>,
    last: u64,
    warnings: Warnings,
}

pub(super) struct Connected {
    pub(super) name: Name,
    messages: mpsc::Sender<Result<v1::QuotaGrants, Status>>,
    /// The number of the last message.
    pub(super) number: u64,
    /// When the last messages were sent.
    sent: VecDeque<(u64, Instant)>,
    /// Whether it has said that this is its nearest voter.
    pub(super) is_at_home: bool,
    pub(super) share: Option<Share>,
    /// The first message that contained this share.
    pub(super) share_since: u64,
    /// For a voter: the edges that it does not hear. `None` before its first message.
    pub(super) silence: Option<SilenceReport>,
    drawn_cursor: DrawnCursor,
    /// It goes out with the next message.
    drawn_page: Option<DrawnPage>,
}

pub(super) type Messages = ReceiverStream<Result<v1::QuotaGrants, Status>>;

impl Connections {
    pub(super) fn new(allocator: Allocator) -> Self {
        // A connection may outlive a leadership, and must not be taken for one of the next allocator's clients.
        let last = getrandom::u64().unwrap_or(0) >> 1;
        Self {
            allocator,
            opened: Instant::now(),
            clients: BTreeMap::new(),
            last,
            warnings: Warnings::default(),
        }
    }

    pub(super) fn now(&self) -> Duration {
        self.opened.elapsed()
    }

    pub(super) fn forget(&mut self) {
        let now = self.now();
        self.allocator.forget(now);
    }

    /// Connects a client, and ends its former connection.
    pub(super) fn connect(&mut self, name: Name) -> Result<(ClientId, Messages), Status> {
        if self.clients.len() >= CLIENTS_MAX {
            if self.warnings.is_due("", Instant::now()) {
                tracing::warn!(most = CLIENTS_MAX, "too many edges ask for quota; further ones are rejected");
            }
            return Err(Status::resource_exhausted("this voter has too many quota clients; ask another"));
        }
        let former = self.clients.iter().find(|(_, other)| other.name == name).map(|(client, _)| *client);
        if let Some(former) = former {
            self.disconnect(former);
        }
        let (messages, receiver) = mpsc::channel(UNSENT_MAX);
        self.last += 1;
        let client = ClientId(self.last);
        let connected = Connected {
            name,
            messages,
            number: 0,
            sent: VecDeque::new(),
            is_at_home: false,
            share: None,
            share_since: 0,
            silence: None,
            drawn_cursor: DrawnCursor::default(),
            drawn_page: None,
        };
        self.clients.insert(client, connected);
        Ok((client, ReceiverStream::new(receiver)))
    }

    pub(super) fn disconnect(&mut self, client: ClientId) {
        if self.clients.remove(&client).is_some() {
            let now = self.now();
            self.allocator.client_gone(client, now);
        }
    }

    /// Sends grants, and a message in any case to the client that has just asked. Each client gets one message for all
    /// of its grants, because a client with more than [`UNSENT_MAX`] unsent messages is disconnected.
    pub(super) fn send(&mut self, grants: Vec<(ClientId, Grant)>, asked: Option<ClientId>) {
        let now = self.now();
        for (client, message) in self.allocator.messages(grants, asked, now) {
            // What was sent to a client that does not receive is spent or lost.
            if self.clients.get_mut(&client).is_some_and(|connected| !connected.send(&message)) {
                self.disconnect(client);
            }
        }
    }
}

impl Connected {
    /// Returns false if the client does not receive.
    fn send(&mut self, message: &Message) -> bool {
        self.number += 1;
        self.sent.push_back((self.number, Instant::now()));
        if self.sent.len() > REMEMBERED_MAX {
            self.sent.pop_front();
        }
        let drawn = self.drawn_page.take().as_ref().map(drawn_to_wire);
        let wire = v1::QuotaGrants { drawn, ..message_to_wire(message, self.number, self.share) };
        self.messages.try_send(Ok(wire)).is_ok()
    }

    /// Adds what this edge lacks of the list to its next message.
    pub(super) fn tell_drawn(&mut self, list: &DrawnList) {
        if self.drawn_page.is_none() {
            self.drawn_page = list.page(&mut self.drawn_cursor);
        }
    }

    /// When message `number` was sent, which is the last one that the client has received.
    pub(super) fn sent_at(&mut self, number: u64) -> Option<Instant> {
        while self.sent.front().is_some_and(|(sent, _)| *sent < number) {
            self.sent.pop_front();
        }
        self.sent.front().filter(|(sent, _)| *sent == number).map(|(_, at)| *at)
    }
}

/// All edges of a cluster, since one voter may be the nearest to all of them.
const CLIENTS_MAX: usize = 8_192;
/// More messages than are sent in a second.
const UNSENT_MAX: usize = 64;
/// The messages of a round trip, if one is sent each few milliseconds.
const REMEMBERED_MAX: usize = 256;
