//! Where a request comes from. It is decided once, when the request is authorized, and all later steps ask it.

pub(crate) mod hosted;
pub(crate) mod line;

use crate::features::batches::draft::{Checkpoint, Draft, Head};
use line::Line;
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::sync::Arc;
use types::RegionName;
use types::intent::Limit;

#[derive(Debug, Clone)]
pub(crate) enum Origin {
    /// A request of a client, with its address if it has a connection.
    Client(Option<SocketAddr>),
    /// A turn on the WebSocket of such a client.
    Turn(Option<SocketAddr>),
    /// A line of a batch, or a background response.
    Job(Arc<Line>),
    /// The edge itself. No limit counts the request, nobody is billed, and the metrics about clients leave it out.
    Edge,
}

impl Origin {
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        match self {
            Self::Client(address) | Self::Turn(address) => *address,
            Self::Job(_) | Self::Edge => None,
        }
    }

    /// What the request shares with its job, which also writes its bill.
    pub(crate) fn line(&self) -> Option<&Arc<Line>> {
        match self {
            Self::Job(line) => Some(line),
            Self::Client(_) | Self::Turn(_) | Self::Edge => None,
        }
    }

    /// The region whose guards apply. For a job, that is where it was created.
    pub(crate) fn arrived_in<'a>(&'a self, here: &'a RegionName) -> &'a RegionName {
        self.line().and_then(|line| line.order.arrival.as_ref()).map_or(here, |arrival| &arrival.region)
    }

    pub(crate) fn is_turn(&self) -> bool {
        matches!(self, Self::Turn(_))
    }

    pub(crate) fn is_edge(&self) -> bool {
        matches!(self, Self::Edge)
    }

    /// Whether it is a new use of its key, which must not have expired and must come from the key's networks. For a job,
    /// that was checked when it was created.
    pub(crate) fn is_new_use(&self) -> bool {
        self.line().is_none()
    }

    /// Whether it has the class, the price and the limits of a batch.
    pub(crate) fn is_batch(&self) -> bool {
        self.line().is_some_and(|line| line.is_batch)
    }

    /// The kinds of limits that count it; `None` = all.
    pub(crate) fn limits(&self) -> Option<&'static [Limit]> {
        self.is_batch().then_some(BATCH_LIMITS)
    }

    /// Whether the planner may add replicas for it.
    pub(crate) fn is_demand(&self) -> bool {
        self.line().is_none_or(|line| line.is_demand)
    }

    /// Notes that it has a slot at a server, so that the next line of its batch may wait for one.
    pub(crate) fn note_slot(&self) {
        if let Some(line) = self.line() {
            line.note_slot();
        }
    }

    /// Where the events of a background response go.
    pub(crate) fn draft(&self) -> Option<&Mutex<Draft>> {
        self.line()?.draft.as_ref()
    }

    /// What earlier tries of a background response have stored.
    pub(crate) fn checkpoint(&self) -> Option<&Checkpoint> {
        self.line()?.stored.as_ref()
    }

    /// The beginning of the background response that it continues.
    pub(crate) fn continues(&self) -> Option<&Head> {
        self.checkpoint()?.head.as_ref()
    }

    /// The usage of earlier tries, which limits have counted already.
    pub(crate) fn used_before(&self) -> Option<&usage::Record> {
        self.checkpoint()?.bill.as_ref()
    }
}

/// Otherwise a batch would use up the rates that its tenant needs for clients that wait.
pub(crate) const BATCH_LIMITS: &[Limit] = &[Limit::TokensPerDay, Limit::BudgetPerMonth];
