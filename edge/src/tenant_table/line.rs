//! What a request that is the line of a batch shares with its job.

use parking_lot::Mutex;
use std::sync::OnceLock;
use tokio::sync::OwnedSemaphorePermit;
use types::RequestId;
use usage::{Closed, Opened};

#[derive(Debug)]
pub(crate) struct Line {
    /// Whether the planner may add replicas for it.
    pub(crate) is_demand: bool,
    pub(crate) id: OnceLock<RequestId>,
    /// It is billed only once its result is in the store.
    pub(crate) usage: Mutex<Option<(Opened, Closed)>>,
    turn: Mutex<Option<OwnedSemaphorePermit>>,
}

impl Line {
    pub(crate) fn new(turn: OwnedSemaphorePermit, is_demand: bool) -> Self {
        Self { is_demand, id: OnceLock::new(), usage: Mutex::default(), turn: Mutex::new(Some(turn)) }
    }

    /// Dropping the result lets the next line wait for a slot.
    pub(crate) fn stop_waiting(&self) -> Option<OwnedSemaphorePermit> {
        self.turn.lock().take()
    }
}
