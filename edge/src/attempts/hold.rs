//! Holds requests at the edge until a server has room for them, and tells batch requests when they are preempted.
//! `routing::batch` decides both.
//!
//! Requests wait in lanes, of which only the first asks for a route. So each tenant's requests keep their order, tenants
//! take turns, and a request that cannot use a free slot, for example because of its region, blocks no other tenant.

use super::Attempts;
use super::attempt::Attempt;
use super::resume::Resumed;
use crate::decision_log::Event;
use crate::demand::Counted;
use crate::refusal::Refusal;
use parking_lot::Mutex;
use routing::round::ATTEMPT_TIME_MIN;
use routing::{BatchId, NoRoute, Purpose};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use types::{ModelVersion, NodeKey, Priority, TenantName};

#[derive(Default)]
pub(crate) struct Held {
    state: Mutex<State>,
    /// Notified when a request at a server has ended, or a replica that requests wait for is ready.
    pub(crate) slot_freed: Notify,
}

#[derive(Default)]
struct State {
    /// Each request of a lane has a reference to its lock, which is fair.
    lanes: HashMap<Lane, Arc<tokio::sync::Mutex<()>>>,
    /// Those that wait for other requests to end, and those that wait for a replica.
    requests: [usize; 2],
    /// Of the batch requests at servers.
    preemptions: HashMap<BatchId, CancellationToken>,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct Lane {
    version: ModelVersion,
    tenant: TenantName,
    rank: Rank,
    /// Only some servers can continue a response, so new requests must not wait behind one.
    is_resume: bool,
}

/// Lower ranks let higher ones ask first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Rank {
    NewBatch,
    /// It has been preempted, or an attempt has failed.
    BegunBatch,
    HigherClass,
}

/// A place in a lane. Dropping it gives the place up.
struct Place<'a> {
    held: &'a Held,
    lane: Lane,
    is_cold: bool,
    turn: Option<Arc<tokio::sync::Mutex<()>>>,
}

impl<'a> Attempts<'a> {
    /// Chooses a node for one attempt. Waits if that only takes the end of other requests.
    pub(super) async fn choose_in_turn(
        &mut self,
        tried: &[NodeKey],
        purpose: Purpose,
        resumed: Option<&Resumed>,
    ) -> Result<Box<Attempt<'a>>, Refusal> {
        let (is_batch, version) = (self.admitted.priority == Priority::Batch, self.admitted.version);
        let rank = match (is_batch, self.count) {
            (true, 0) => Rank::NewBatch,
            (true, _) => Rank::BegunBatch,
            (false, _) => Rank::HigherClass,
        };
        // New requests must not take each slot that those in a lane have waited for.
        let has_own_lane = || {
            let is_own = |it: &Lane| it.version == version && it.tenant == self.admitted.tenant;
            self.edge.held.has_lane(|it| is_own(it) && it.rank >= rank && !it.is_resume)
        };
        let refused = if is_batch && self.edge.held.has_lane(|lane| lane.version == version) {
            NoRoute::Busy
        } else if self.admitted.hold.is_some() && self.count == 0 && has_own_lane() {
            self.refusal_now()
        } else {
            match self.choose(tried, purpose, resumed) {
                Err(Refusal::NoRoute(refused))
                    if refused == NoRoute::Busy || self.may_scale_away(&refused) =>
                {
                    refused
                }
                chosen => return chosen,
            }
        };
        if refused != NoRoute::Busy {
            return Box::pin(self.wait_for_replica(refused, rank, tried, purpose, resumed)).await;
        }
        let left = self.round.deadline().since(self.edge.clock.now());
        let (began, _counted) = (Instant::now(), self.edge.metrics.held_requests.guard());
        // Boxed, because most requests never wait.
        let chosen = Box::pin(tokio::time::timeout(
            if is_batch { BATCH_WAIT_MAX } else { left.saturating_sub(ATTEMPT_TIME_MIN) },
            self.wait_in_lane(rank, false, tried, purpose, resumed, began),
        ));
        match chosen.await {
            // The model has lost its last replica meanwhile, or had none when this joined the others.
            Ok(Err(Refusal::NoRoute(refused))) if self.may_scale_away(&refused) => {
                Box::pin(self.wait_for_replica(refused, rank, tried, purpose, resumed)).await
            }
            chosen => chosen.unwrap_or(Err(NoRoute::Busy.into())),
        }
    }

    /// With `is_cold`, it also waits for replicas, and that does not count towards the time for its first token.
    pub(super) async fn wait_in_lane(
        &mut self,
        rank: Rank,
        is_cold: bool,
        tried: &[NodeKey],
        purpose: Purpose,
        resumed: Option<&Resumed>,
        mut since: Instant,
    ) -> Result<Box<Attempt<'a>>, Refusal> {
        let (held, version) = (&self.edge.held, self.admitted.version);
        let is_resume = is_cold && purpose == Purpose::Resume;
        let lane = Lane { version, tenant: self.admitted.tenant.clone(), rank, is_resume };
        let place = held.enter(lane, is_cold).ok_or(NoRoute::Busy)?;
        self.decision.add(Event::Held);
        let _waiting = self.admitted.counted.as_ref().map(Counted::waiting);
        let _first = place.turn.as_ref().expect("only dropping takes it").lock().await;
        loop {
            let freed = held.slot_freed.notified();
            if held.has_lane(|lane| lane.version == version && lane.rank > rank) {
                tokio::time::sleep(HEAD_START).await;
            }
            if rank != Rank::HigherClass || is_cold {
                self.round.postpone(std::mem::replace(&mut since, Instant::now()).elapsed());
            }
            match self.choose(tried, purpose, resumed) {
                Err(Refusal::NoRoute(refused))
                    if refused == NoRoute::Busy || is_cold && self.may_scale_away(&refused) =>
                {
                    drop(tokio::time::timeout(ASK_AGAIN_AFTER, freed).await);
                }
                chosen => return chosen,
            }
        }
    }
}

impl Held {
    /// Returns what tells a batch request that it is preempted, until [`Self::forget`].
    pub(super) fn watch(&self, id: BatchId) -> CancellationToken {
        self.state.lock().preemptions.entry(id).or_default().clone()
    }

    pub(super) fn forget(&self, id: BatchId) {
        self.state.lock().preemptions.remove(&id);
    }

    pub(crate) fn preempt(&self, ids: Vec<BatchId>) {
        for id in ids {
            self.state.lock().preemptions.get(&id).inspect(|preemption| preemption.cancel());
        }
    }

    /// `None` if too many requests wait.
    fn enter(&self, lane: Lane, is_cold: bool) -> Option<Place<'_>> {
        let mut state = self.state.lock();
        // Those that may wait for minutes must not take the places of others.
        let is_full =
            state.requests[usize::from(is_cold)] >= REQUESTS_MAX && (is_cold || lane.rank == Rank::NewBatch);
        if is_full || state.lanes.get(&lane).is_some_and(|turn| Arc::strong_count(turn) > LANE_REQUESTS_MAX) {
            return None;
        }
        state.requests[usize::from(is_cold)] += 1;
        let turn = Some(state.lanes.entry(lane.clone()).or_default().clone());
        Some(Place { held: self, lane, is_cold, turn })
    }

    fn has_lane(&self, is_meant: impl Fn(&Lane) -> bool) -> bool {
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

/// Half of the timeout of OpenAI's SDKs, which leaves time for the answer.
const BATCH_WAIT_MAX: Duration = Duration::from_secs(300);
/// Each holds a connection and its body.
const REQUESTS_MAX: usize = 8192;
const LANE_REQUESTS_MAX: usize = 2048;
const HEAD_START: Duration = Duration::from_millis(2);
/// Room can also come from metrics, new servers and the passing of time.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lanes_are_bounded_and_vanish_with_their_requests() {
        let (held, version) = (Held::default(), ModelVersion::from_digest([1; 32]));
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
