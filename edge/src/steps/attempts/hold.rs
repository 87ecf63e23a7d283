//! Holds requests at the edge until a server has room for them, and tells batch requests when they are preempted.
//! `routing::batch` decides both.

use super::Attempts;
use super::attempt::Attempt;
use super::resume::Resumed;
use crate::base::decision_log::Event;
use crate::base::demand::Counted;
use crate::base::held::{Lane, Rank};
use crate::base::refusal::Refusal;
use routing::round::ATTEMPT_TIME_MIN;
use routing::{NoRoute, Purpose};
use std::time::{Duration, Instant};
use types::{NodeKey, Priority};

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
            (false, _) if self.admitted.reserved.get().is_some() => Rank::Reserved,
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
        self.admitted.note_missed_reservation();
        let _waiting = self.admitted.counted.as_ref().map(Counted::waiting);
        let _first = place.turn.as_ref().expect("only dropping takes it").lock().await;
        loop {
            let freed = held.slot_freed.notified();
            if held.has_lane(|lane| lane.version == version && lane.rank > rank) {
                tokio::time::sleep(HEAD_START).await;
            }
            // Another request of its tenant may have left the reservation meanwhile.
            if rank == Rank::HigherClass
                && let Ok(table) = self.edge.routing_table()
            {
                self.admitted.take_reserved(self.edge, &table);
            }
            if rank < Rank::HigherClass || is_cold {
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

/// Half of the timeout of OpenAI's SDKs, which leaves time for the response.
const BATCH_WAIT_MAX: Duration = Duration::from_secs(300);
const HEAD_START: Duration = Duration::from_millis(2);
/// Room can also come from metrics, new servers and the passing of time.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(100);
