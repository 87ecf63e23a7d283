//! Lets a request wait at the edge while its scaled model has no replica that is ready, or none with a free slot.
//!
//! It is rejected as soon as it is clear that the wait would be too long, with the time that is really left. The replica
//! starts all the same.

use super::Attempts;
use super::attempt::{Attempt, NodeFailed};
use super::lease::Lease;
use super::resume::Resumed;
use crate::Edge;
use crate::base::held::Rank;
use crate::base::refusal::Refusal;
use crate::base::waking::AGAIN_AFTER;
use crate::steps::admitted::Admitted;
use routing::{Choice, Health, NoRoute, Purpose, waiting};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};
use types::NodeKey;

/// The replicas that a request has found gone. They come and go faster than probes notice.
pub(super) struct Missed {
    first_at: Instant,
    /// Each until then.
    avoided: Vec<(NodeKey, Instant)>,
}

impl<'a> Attempts<'a> {
    /// For as long as a request may wait, an attempt that finds no engine is part of that wait. Returns true if so.
    pub(super) fn note_miss(&mut self, failed: &NodeFailed) -> bool {
        let avoid_for = match self.round.purpose() {
            // A pod that is being deleted accepts requests only to abort them. A slot at another is worth the wait.
            Purpose::Resume if !failed.is_gone => ENDS_IN,
            _ if failed.is_gone => PROBES_KNOW_IN,
            _ => return false,
        };
        let (Some(hold), Some(node), now) = (self.admitted.hold, &failed.node, Instant::now()) else {
            return false;
        };
        let missed =
            self.missed.get_or_insert_with(|| Box::new(Missed { first_at: now, avoided: Vec::new() }));
        let may_wait = now < missed.first_at + hold;
        missed.avoided.retain(|(_, until)| now < *until);
        missed.avoided.extend(may_wait.then(|| (node.clone(), now + avoid_for)));
        if may_wait && failed.is_gone {
            self.round.forgive();
        }
        may_wait && failed.is_gone
    }

    /// One dead node is worth a try. After that, a replica that starts is the better hope.
    pub(super) fn is_futile(&self, choice: &Choice, health: &Health, tried: &[NodeKey]) -> bool {
        let is_down = || waiting::is_dead_last_resort(choice, health);
        let mut missed = self.missed.iter().flat_map(|missed| &missed.avoided);
        self.admitted.hold.is_some()
            && !tried.is_empty()
            && (is_down() || missed.any(|(node, until)| *node == choice.node && Instant::now() < *until))
    }

    /// Whether the request may wait for the planner to end this refusal.
    pub(super) fn may_scale_away(&self, refused: &NoRoute) -> bool {
        self.admitted.hold.is_some() && waiting::may_scale_away(refused)
    }

    /// What a request that queues behind others waits for.
    pub(super) fn refusal_now(&self) -> NoRoute {
        let (edge, residency) = (self.edge, self.edge.tenants.residency(&self.admitted.tenant));
        let serves = edge.routing_table().is_ok_and(|table| {
            let regions = self.admitted.regions(&table, &residency);
            edge.health().is_served(self.admitted.version, regions.as_deref(), edge.clock.now())
        });
        if serves { NoRoute::Full } else { NoRoute::NotReady }
    }

    pub(super) async fn wait_for_replica(
        &mut self,
        refused: NoRoute,
        rank: Rank,
        tried: &[NodeKey],
        purpose: Purpose,
        resumed: Option<&Resumed>,
    ) -> Result<Box<Attempt<'a>>, Refusal> {
        let (edge, admitted, began) = (self.edge, self.admitted, Instant::now());
        // Replicas serve, but none with the weights of this response. New ones will not have them either.
        let is_hopeless =
            || refused == NoRoute::NotReady && self.missed.is_none() && self.refusal_now() == NoRoute::Full;
        if purpose == Purpose::Resume && is_hopeless() {
            return Err(refused.into());
        }
        let is_impatient =
            purpose != Purpose::Resume && admitted.plan.as_ref().is_some_and(|it| it.is_impatient());
        let hold = admitted.hold.filter(|_| !is_impatient).unwrap_or_default();
        // A client that is reading a response expects it to go on.
        let until = self.missed.as_ref().map_or(began, |missed| missed.first_at)
            + if purpose == Purpose::Resume { hold.min(admitted.waits.stall) } else { hold };
        let _counted = edge.metrics.held_requests.guard();
        let in_lane = self.wait_in_lane(rank, true, tried, purpose, resumed, began.into_std());
        if refused == NoRoute::Full {
            let attempt = timeout_at(until, in_lane).await.unwrap_or(Err(refused.into()))?;
            let_test_go_first(&attempt.lease).await;
            return Ok(attempt);
        }
        // If the planner cannot supply a node in the tenant's regions, that is an outage, and worth a retry.
        let refused = if refused == NoRoute::Residency { NoRoute::NotReady } else { refused };
        let attempt = tokio::select! {
            biased;
            chosen = in_lane => chosen?,
            retry_after = keep_waking(edge, admitted, until) => {
                return Err(retry_after.map_or(refused.into(), |retry_after| Refusal::Starting { retry_after }));
            }
        };
        let_test_go_first(&attempt.lease).await;
        Ok(attempt)
    }
}

/// The planner adds no replica before this one has passed its test, so that must not queue behind all who have waited.
async fn let_test_go_first(Lease { edge, node, server, .. }: &Lease<'_>) {
    let Some(server) = server else { return };
    let until = Instant::now() + TEST_HEAD_START;
    let is_current = || server.facts().is_proof_current();
    let is_untested = || edge.health().node(node).is_some_and(|it| !it.proof.has_worked());
    while Instant::now() < until && (!is_current() || is_untested()) {
        server.test_wanted.notify_one();
        sleep(PROOF_READ_EVERY).await;
    }
}

/// Returns when no replica will be ready by `until`: with the time that it still needs, unless none comes at all.
async fn keep_waking(edge: &Edge, admitted: &Admitted, until: Instant) -> Option<Duration> {
    loop {
        let (table, residency) = (edge.routing_table().ok()?, edge.tenants.residency(&admitted.tenant));
        let pools = table.scaled.get(&admitted.model)?.pools_of(admitted.version);
        let regions = admitted.regions(&table, &residency);
        let awaited =
            routing::wake::awaited(&table, &edge.health(), pools, regions.as_deref(), &edge.region)?;
        edge.health().await_nodes(admitted.version, &awaited.nodes, edge.clock.now());
        edge.watch_changed.notify_one();
        let left = edge.wakes.wake(&admitted.model, awaited, &table, &edge.upstreams).await?;
        let Some(slack) = until.checked_duration_since(Instant::now() + left) else { return Some(left) };
        drop(table);
        let is_leaving = edge.leaving.is_cancelled();
        sleep(AGAIN_AFTER.min(slack + left)).await;
        // This edge may learn of no new replica any more. The client's next try reaches another.
        if is_leaving {
            return Some(left);
        }
    }
}

/// Nodes that requests wait for are probed far more often than that.
const PROBES_KNOW_IN: Duration = Duration::from_millis(250);
const ENDS_IN: Duration = Duration::from_secs(2);
/// Enough for a few requests of one token.
const TEST_HEAD_START: Duration = Duration::from_millis(500);
const PROOF_READ_EVERY: Duration = Duration::from_millis(10);
