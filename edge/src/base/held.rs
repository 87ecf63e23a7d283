//! The requests that wait at this edge for room at a server, and the batch requests that may have to give theirs up.
//!
//! Requests wait in lanes, of which only the first asks for a route. So each tenant's requests keep their order, tenants
//! take turns, and a request that cannot use a free slot, for example because of its region, blocks no other tenant.

use parking_lot::Mutex;
use routing::BatchId;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use types::{ModelVersion, TenantName};

/// The requests that wait at this edge for a slot, and the batch requests that can be preempted for them.
#[derive(Default)]
pub(crate) struct WaitingRequests {
    state: Mutex<State>,
    /// Notified when a request at a server has ended, or a replica that requests wait for is ready.
    pub(crate) slot_freed: Notify,
}

#[derive(Default)]
struct State {
    /// Each request of a lane has a reference to its lock, which is fair.
    lanes: HashMap<Lane, Arc<tokio::sync::Mutex<()>>>,
    /// Requests that wait for other requests to end, and those that wait for a replica.
    requests: [usize; 2],
    /// The tokens that preempt the batch requests at servers.
    preemptions: HashMap<BatchId, CancellationToken>,
}

#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Lane {
    pub(crate) version: ModelVersion,
    pub(crate) tenant: TenantName,
    pub(crate) rank: Rank,
    /// Only some servers can continue a response, so new requests must not wait behind one.
    pub(crate) is_resume: bool,
}

/// Lower ranks let higher ones ask first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Rank {
    NewBatch,
    /// It has been preempted, or an attempt has failed.
    BegunBatch,
    HigherClass,
    /// It is within its tenant's reservation.
    Reserved,
}

/// A place in a lane. Dropping it gives the place up.
pub(crate) struct Place<'a> {
    held: &'a WaitingRequests,
    lane: Lane,
    is_cold: bool,
    pub(crate) turn: Option<Arc<tokio::sync::Mutex<()>>>,
}

impl WaitingRequests {
    /// Returns what tells a batch request that it is preempted, until [`Self::forget`].
    pub(crate) fn watch(&self, id: BatchId) -> CancellationToken {
        self.state.lock().preemptions.entry(id).or_default().clone()
    }

    pub(crate) fn forget(&self, id: BatchId) {
        self.state.lock().preemptions.remove(&id);
    }

    pub(crate) fn preempt(&self, ids: Vec<BatchId>) {
        for id in ids {
            self.state.lock().preemptions.get(&id).inspect(|preemption| preemption.cancel());
        }
    }

    /// `None` if too many requests wait.
    pub(crate) fn enter(&self, lane: Lane, is_cold: bool) -> Option<Place<'_>> {
        let mut state = self.state.lock();
        // Requests that may wait for minutes must not take the places of others.
        let is_full =
            state.requests[usize::from(is_cold)] >= REQUESTS_MAX && (is_cold || lane.rank == Rank::NewBatch);
        if is_full || state.lanes.get(&lane).is_some_and(|turn| Arc::strong_count(turn) > LANE_REQUESTS_MAX) {
            return None;
        }
        state.requests[usize::from(is_cold)] += 1;
        let turn = Some(state.lanes.entry(lane.clone()).or_default().clone());
        Some(Place { held: self, lane, is_cold, turn })
    }

    pub(crate) fn has_lane(&self, is_meant: impl Fn(&Lane) -> bool) -> bool {
        self.state.lock().lanes.keys().any(is_meant)
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut state = self.held.state.lock();
        state.requests[usize::from(self.is_cold)] -= 1;
        if self.turn.take().is_some_and(|turn| Arc::strong_count(&turn) == 2) {
            state.lanes.remove(&self.lane);
        }
    }
}

/// Each holds a connection and its body.
const REQUESTS_MAX: usize = 8192;
const LANE_REQUESTS_MAX: usize = 2048;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lanes_are_bounded_and_vanish_with_their_requests() {
        let (held, version) = (WaitingRequests::default(), ModelVersion::from_digest([1; 32]));
        let fill = |tenant: usize, rank| -> Vec<Place<'_>> {
            let lane =
                Lane { version, tenant: format!("t{tenant}").parse().unwrap(), rank, is_resume: false };
            std::iter::from_fn(|| held.enter(lane.clone(), false)).collect()
        };
        let batch = [0, 1, 2, 3, 4].map(|tenant| fill(tenant, Rank::NewBatch));
        assert_eq!(batch.each_ref().map(Vec::len), [2048, 2048, 2048, 2048, 0]);
        assert_eq!(fill(0, Rank::HigherClass).len(), LANE_REQUESTS_MAX);
        drop(batch);
        assert!(!held.has_lane(|_| true) && held.state.lock().requests == [0, 0]);
    }
}
