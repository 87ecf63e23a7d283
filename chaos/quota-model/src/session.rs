//! The connection of an edge to a voter, or of a voter to the leader, and its messages.

use quota::{Ask, Contact, Grant, Receipt, Share};
use std::time::Duration;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Process {
    Voter(usize),
    Edge(usize),
}

pub enum Message {
    Asks { session: Session, asks: Vec<Ask>, receipt: Receipt },
    Grants { session: u64, message: quota::Message, share_millionths: u32 },
    End { session: u64 },
}

/// The client's end of a connection.
#[derive(Clone, Copy)]
pub struct Session {
    pub voter: usize,
    pub id: u64,
    pub received_at: Duration,
    pub(crate) grants_seen: u64,
    pub(crate) levels_seen: u64,
}

impl Message {
    /// Asks carry the round trip of their link, except those that open a voter's session.
    pub fn measure(&mut self, round_trip: impl FnOnce() -> Duration) {
        if let Self::Asks { receipt: receipt @ Receipt { report: None, .. }, .. } = self {
            receipt.round_trip = Some(round_trip());
        }
    }
}

impl Session {
    /// No two sessions of a simulation have the same `id`.
    pub fn new(voter: usize, id: u64, now: Duration) -> Self {
        Self { voter, id, received_at: now, grants_seen: 0, levels_seen: 0 }
    }

    pub fn asks(self, asks: Vec<Ask>) -> Message {
        let receipt = Receipt { levels_seen: Some(self.levels_seen), ..Receipt::default() };
        Message::Asks { session: self, asks, receipt }
    }

    /// An edge reads a message. Returns the grants for its buckets, unless the message is of an earlier session.
    pub fn receive(&mut self, message: Message, contact: &mut Contact, now: Duration) -> Option<Vec<Grant>> {
        let Message::Grants { session, message, share_millionths: millionths } = message else { return None };
        if session != self.id {
            return None;
        }
        self.count(&message.grants, now);
        contact.received((millionths > 0).then_some(Share { millionths, voters: 0 }), now);
        contact.set_round_trip(message.round_trip, now);
        Some(message.grants)
    }

    pub(crate) fn count(&mut self, grants: &[Grant], now: Duration) {
        self.received_at = now;
        self.grants_seen += grants.iter().filter(|grant| grant.recall.is_none()).count() as u64;
    }
}
