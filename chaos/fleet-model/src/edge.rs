//! The edge of all simulations. It joins the decisions of [`routing`] as `edge/src/steps/attempts.rs` does, and sends nothing.
//!
//! A simulation has the clock, the network and the engines. It lets the edge [admit](SimulatedEdge::admit) a request,
//! [choose](SimulatedEdge::choose) a node and [send](SimulatedEdge::send) an attempt, and tells it what has come of that.

use crate::demand::DemandCounter;
use routing::round::{GaveUp, PaidBy, Round, Stage};
use routing::{
    Budgets, Choice, Health, InFlight, NoRoute, Prefix, Purpose, RouteRequest, RoutingTable, Turn, Waits,
    is_elsewhere, route, waiting,
};
use std::time::Duration;
use types::{ModelVersion, Monotonic, NodeKey, Priority, RegionName};

pub struct SimulatedEdge {
    pub key: NodeKey,
    pub health: Health,
    pub budgets: Budgets,
    pub demand: DemandCounter,
}

/// What routing needs to know about a request, beside its [`Round`].
#[derive(Clone, Copy)]
pub struct SimulatedRequest<'a> {
    /// The routing table that the edge has now.
    pub table: &'a RoutingTable,
    pub version: ModelVersion,
    /// `None` for all.
    pub regions: Option<&'a [RegionName]>,
    pub priority: Priority,
    pub prefix: &'a Prefix,
    /// How long it may wait for a replica. `None` unless its model is scaled.
    pub hold: Option<Duration>,
}

/// Whether an attempt that is late gets a second one beside it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SecondAttempt {
    /// A budget has paid for it.
    Now,
    /// No other node is available yet.
    Later,
    /// The time or the budget is used up.
    Never,
}

impl SimulatedEdge {
    pub fn new(key: NodeKey, health: Health, started_ms: u64) -> Self {
        Self { key, health, budgets: Budgets::default(), demand: DemandCounter::new(started_ms) }
    }

    /// Begins the search for a first token.
    pub fn admit(&mut self, prompt_tokens: u64, now: Monotonic) -> Round {
        self.budgets.request_sent(prompt_tokens, now);
        Round::first(prompt_tokens, Waits::default(), now)
    }

    /// Chooses the node for the next attempt of a round.
    pub fn choose(
        &mut self,
        request: SimulatedRequest<'_>,
        round: &Round,
        now: Monotonic,
        random: u64,
    ) -> Result<Choice, NoRoute> {
        let wanted = request.to_route(round, round.tried(), round.purpose());
        let choice = route(request.table, &mut self.health, &self.key.region, wanted, now, random)?;
        let may_wait_instead = request.hold.is_some() && !round.tried().is_empty();
        if may_wait_instead && waiting::is_dead_last_resort(&choice, &self.health) {
            return Err(NoRoute::NotReady);
        }
        Ok(choice)
    }

    /// Counts an attempt in its round and at its node. [`Health::end`] takes the result back.
    pub fn send(&mut self, round: &mut Round, choice: &Choice, now: Monotonic) -> InFlight {
        round.sent(choice.node.clone());
        self.health.begin(&choice.node, choice.cost, now)
    }

    /// Records a failed attempt, and decides whether there may be another one.
    pub fn failed(&mut self, round: &mut Round, stage: Stage, now: Monotonic) -> Result<(), GaveUp> {
        round.failed(stage, None, &mut self.budgets, now)
    }

    /// Whether another healthy node than that of the last attempt could take the request.
    pub fn is_elsewhere(
        &mut self,
        request: SimulatedRequest<'_>,
        round: &Round,
        tried: &[NodeKey],
        now: Monotonic,
        random: u64,
    ) -> bool {
        let wanted = request.to_route(round, tried, round.purpose());
        is_elsewhere(request.table, &mut self.health, &self.key.region, wanted, now, random)
    }

    /// When the attempt that was just sent is late, and which budget then pays for a second one.
    pub fn late_after(
        &self,
        version: ModelVersion,
        round: &Round,
        choice: &Choice,
        now: Monotonic,
    ) -> Option<(Duration, PaidBy)> {
        let predicted = Duration::from_micros(choice.predicted.total_us());
        round.second_after(predicted, &choice.node.region, version, &self.budgets, now)
    }

    /// Decides about a second attempt, as `edge/src/steps/attempts/race.rs` does, and pays for it.
    pub fn pay_for_second(
        &mut self,
        request: SimulatedRequest<'_>,
        round: &Round,
        paid_by: PaidBy,
        now: Monotonic,
        random: impl FnOnce() -> u64,
    ) -> SecondAttempt {
        if !round.is_in_time(now) {
            return SecondAttempt::Never;
        }
        if !self.is_elsewhere(request, round, &round.avoid_in_second_attempt(), now, random()) {
            return SecondAttempt::Later;
        }
        let budgets = &mut self.budgets;
        let is_paid = match paid_by {
            PaidBy::Hedges => budgets.take_hedge(now),
            PaidBy::Retries => budgets.take_retry(round.tokens(), now),
            PaidBy::Resumes => {
                budgets.queue_resume(request.priority, round.tokens(), now).is_some_and(|ticket| {
                    let turn = budgets.turn(&ticket, now);
                    budgets.leave_queue(&ticket);
                    turn == Some(Turn::Now)
                })
            }
        };
        if is_paid { SecondAttempt::Now } else { SecondAttempt::Never }
    }

    /// Chooses the node for a second attempt that has been paid for.
    pub fn choose_second(
        &mut self,
        request: SimulatedRequest<'_>,
        round: &Round,
        paid_by: PaidBy,
        now: Monotonic,
        random: u64,
    ) -> Result<Choice, NoRoute> {
        let tried = round.avoid_in_second_attempt();
        let wanted = request.to_route(round, &tried, paid_by.purpose());
        route(request.table, &mut self.health, &self.key.region, wanted, now, random)
    }
}

impl<'a> SimulatedRequest<'a> {
    /// How long the request may wait at the edge after this refusal, as in `edge/src/steps/attempts/cold.rs`.
    pub fn hold_after(&self, refused: &NoRoute, round: &Round) -> Option<Duration> {
        let hold = self.hold?;
        if !waiting::may_scale_away(refused) {
            return None;
        }
        // A client that is reading a response expects it to go on.
        Some(if round.purpose() == Purpose::Resume { hold.min(Waits::default().stall) } else { hold })
    }

    fn to_route(self, round: &Round, tried: &'a [NodeKey], purpose: Purpose) -> RouteRequest<'a> {
        RouteRequest {
            version: self.version,
            regions: self.regions,
            priority: self.priority,
            prompt_tokens: round.tokens(),
            prefix: self.prefix,
            tried,
            purpose,
            family: round.family(),
            hardware: None,
            reserved: routing::ReservedAccess::Denied,
        }
    }
}
