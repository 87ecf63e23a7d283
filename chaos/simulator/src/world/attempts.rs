//! The attempts that an edge makes for a request, by the rules of [`Round`]. It follows `edge/src/attempts.rs`.

use super::network::Message;
use super::{Event, Request, World, version};
use crate::plan::{Plan, Process};
use routing::round::{GaveUp, PaidBy, Round, SECOND_AGAIN_AFTER, Stage};
use routing::{
    Budgets, Choice, Family, InFlight, NoRoute, Outcome, Purpose, Reason, RouteRequest, Turn, Waits,
    is_elsewhere, route,
};
use scenario::fault::Misbehaviour;
use std::time::Duration;
use types::{LoadFrame, NodeKey};

pub(super) struct Attempt {
    pub(super) request: usize,
    pub(super) edge: usize,
    pub(super) node: usize,
    pub(super) sent: Duration,
    /// `None` once the edge has ended it.
    pub(super) held: Option<InFlight>,
    pub(super) has_reached: bool,
    /// The tokens of the response before it, and with those that its node has computed.
    pub(super) from: u64,
    pub(super) position: u64,
    pub(super) misbehaves: Option<Misbehaviour>,
}

pub(super) enum Failure {
    /// The node is full, drains or has no replica. That is not its fault.
    Refused(LoadFrame),
    Broken(Stage),
}

impl Attempt {
    pub(super) fn broken(&self) -> Failure {
        Failure::Broken(if self.has_reached { Stage::Head } else { Stage::NotReached })
    }
}

impl World<'_> {
    pub(super) fn schedule_deadline(&mut self, number: usize) {
        if let Some(round) = &self.requests[number].round {
            self.after(round.deadline().since(self.clock()), Event::Deadline(number));
        }
    }

    /// Makes the next attempt of a round.
    pub(super) fn try_next(&mut self, number: usize) {
        let Some(round) = &self.requests[number].round else { return };
        let (tried, purpose) = (round.tried().to_vec(), round.purpose());
        let choice = match self.choose(number, &tried, purpose) {
            // One dead node is worth a try. After that, a replica that starts is the better hope.
            Ok(choice) if self.is_futile(number, &choice, &tried) => {
                return self.no_route(number, &NoRoute::NotReady);
            }
            Ok(choice) => choice,
            Err(refusal) => return self.no_route(number, &refusal),
        };
        if self.requests[number].held_since.take().is_some() {
            self.schedule_deadline(number);
        }
        let attempt = self.make_attempt(number, &choice, purpose);
        let (request, predicted) =
            (&self.requests[number], Duration::from_micros(choice.predicted.total_us()));
        let budgets = &self.edges[request.edge].budgets;
        let second = |round: &Round| {
            round.second_after(predicted, &choice.node.region, version(), budgets, self.clock())
        };
        if let Some((after, paid_by)) = request.round.as_ref().and_then(second) {
            self.after(after, Event::Late { attempt, paid_by });
        }
    }

    fn choose(&mut self, number: usize, tried: &[NodeKey], purpose: Purpose) -> Result<Choice, NoRoute> {
        let (random, now, stopwatch) = (self.rng.u64(..), self.clock(), self.stopwatch());
        let request = &self.requests[number];
        let edge = &mut self.edges[request.edge];
        let (here, wanted) =
            (&self.plan.regions[edge.region].name, request.to_route(self.plan, tried, purpose));
        let choice = route(&edge.table, &mut edge.health, here, wanted, now, random);
        self.tally.work.routes.extend(stopwatch.map(|began| began.elapsed()));
        self.follow_watch(self.requests[number].edge, Duration::ZERO);
        choice
    }

    /// Whether another healthy node than the last of `tried` could take a request.
    fn is_elsewhere(&mut self, number: usize, tried: &[NodeKey], purpose: Purpose) -> bool {
        let (random, now, request) = (self.rng.u64(..), self.clock(), &self.requests[number]);
        let edge = &mut self.edges[request.edge];
        let (here, wanted) =
            (&self.plan.regions[edge.region].name, request.to_route(self.plan, tried, purpose));
        is_elsewhere(&edge.table, &mut edge.health, here, wanted, now, random)
    }

    fn is_futile(&self, number: usize, choice: &Choice, tried: &[NodeKey]) -> bool {
        let health = &self.edges[self.requests[number].edge].health;
        self.plan.scaling.is_some()
            && !tried.is_empty()
            && choice.reason == Reason::LastResort
            && health.node(&choice.node).is_some_and(routing::NodeHealth::is_down)
    }

    fn make_attempt(&mut self, number: usize, choice: &Choice, purpose: Purpose) -> usize {
        let (attempt, node, now) = (self.attempts.len(), self.numbers[&choice.node], self.clock());
        let (request, region) = (&mut self.requests[number], self.nodes[node].region);
        let edge = &mut self.edges[request.edge];
        let held = Some(edge.health.begin(&choice.node, choice.cost, now));
        edge.attempts.insert((node, attempt));
        request.round.iter_mut().for_each(|round| round.sent(choice.node.clone()));
        request.running.push(attempt);
        self.used.insert((request.tenant, region));
        self.sent_to_drained += u64::from(self.control.is_known_drained(region, &edge.table));
        self.tally.attempts += 1;
        self.tally.retries += u64::from(purpose == Purpose::Retry);
        self.tally.second(self.now).sent[region] += 1;
        let Request { edge, produced, .. } = *request;
        self.attempts.push(Attempt {
            request: number,
            edge,
            node,
            sent: self.now,
            held,
            has_reached: false,
            from: produced,
            position: produced,
            misbehaves: None,
        });
        self.send(Process::Edge(edge), Process::Node(node), Message::Attempt(attempt));
        attempt
    }

    /// Makes a second attempt beside one that is late.
    pub(super) fn late(&mut self, attempt: usize, paid_by: PaidBy) {
        let (number, now) = (self.attempts[attempt].request, self.clock());
        let Request { round: Some(round), running, class, edge, .. } = &self.requests[number] else { return };
        if !running.contains(&attempt) || !round.is_in_time(now) {
            return;
        }
        let (tried, tokens, class, edge) = (round.avoid_in_second_attempt(), round.tokens(), *class, *edge);
        if !self.is_elsewhere(number, &tried, round.purpose()) {
            return self.after(SECOND_AGAIN_AFTER, Event::Late { attempt, paid_by });
        }
        let budgets = &mut self.edges[edge].budgets;
        let is_paid = match paid_by {
            PaidBy::Hedges => budgets.take_hedge(now),
            PaidBy::Retries => budgets.take_retry(tokens, now),
            PaidBy::Resumes => budgets.queue_resume(class, tokens, now).is_some_and(|ticket| {
                let turn = budgets.turn(&ticket, now);
                budgets.leave_queue(&ticket);
                turn == Some(Turn::Now)
            }),
        };
        if is_paid && let Ok(choice) = self.choose(number, &tried, paid_by.purpose()) {
            self.make_attempt(number, &choice, paid_by.purpose());
        }
    }

    fn no_route(&mut self, number: usize, refusal: &NoRoute) {
        use NoRoute::{Drained, Draining, NoNodes, NotReady, Residency};
        let request = &mut self.requests[number];
        let has_begun = request.first_token.is_some();
        if let (Some(scaling), NotReady | Draining | Drained | NoNodes | Residency) =
            (self.plan.scaling, refusal)
        {
            let hold = Duration::from_secs(scaling.hold_seconds.into());
            let hold = if has_begun { hold.min(Waits::default().stall) } else { hold };
            if self.now < *request.held_since.get_or_insert(self.now) + hold {
                request.round.iter_mut().for_each(|round| round.postpone(REPLICA_AGAIN_AFTER));
                return self.after(REPLICA_AGAIN_AFTER, Event::AsksForReplica(number));
            }
        }
        match refusal {
            _ if has_begun => self.give_up(number, "no node to resume on"),
            NoNodes | Residency | Drained => self.fail(number, "no node"),
            NoRoute::Shed { .. } => self.shed(number),
            _ => self.fail(number, "no healthy node"),
        }
    }

    pub(super) fn ask_for_replica(&mut self, number: usize) {
        if self.requests[number].held_since.is_some() {
            self.try_next(number);
        }
    }

    pub(super) fn attempt_failed(&mut self, attempt: usize, failure: Failure) {
        let Attempt { request: number, node, held: Some(_), .. } = self.attempts[attempt] else { return };
        let is_stream = self.requests[number].stream == Some(attempt);
        let (stage, outcome) = match failure {
            Failure::Broken(stage) if self.plan.settings.breakers => (stage, Outcome::Failed),
            Failure::Broken(stage) => (stage, Outcome::Unknown),
            Failure::Refused(frame) => {
                self.receive_load(attempt, frame);
                // A request that may wait for a replica loses no attempt by missing one.
                let is_miss = self.plan.scaling.is_some() && frame.replicas == 0 && !self.signals_stopped;
                self.requests[number].round.iter_mut().filter(|_| is_miss).for_each(Round::forgive);
                (if is_miss { Stage::NotReached } else { Stage::NoHead }, Outcome::Unknown)
            }
        };
        self.close(attempt, outcome);
        match is_stream {
            true if self.requests[number].round.is_some() => {}
            true => self.resume(number, node),
            false => self.retry(number, stage, matches!(failure, Failure::Refused(_))),
        }
    }

    /// Gives up the attempts that wait for a node which is down, if another one can take them.
    pub(super) fn leave(&mut self, edge: usize, node: usize) {
        for attempt in self.attempts_at(edge, node) {
            let Attempt { request: number, sent, .. } = self.attempts[attempt];
            let Request { round: Some(round), running, .. } = &self.requests[number] else { continue };
            if !running.contains(&attempt) || self.now < sent + DOWN_GRACE {
                continue;
            }
            let (tried, purpose) = (round.tried().to_vec(), round.purpose());
            if self.is_elsewhere(number, &tried, purpose) {
                self.close(attempt, Outcome::Unknown);
                self.retry(number, Stage::NotReached, false);
            }
        }
    }

    /// Makes another attempt if the rules allow one.
    fn retry(&mut self, number: usize, stage: Stage, is_refused: bool) {
        let (now, request) = (self.clock(), &mut self.requests[number]);
        let Some(round) = &mut request.round else { return };
        if !request.running.is_empty() {
            return round.record_failure(stage, None);
        }
        let mut unlimited = Budgets::default();
        let budgets = match self.plan.settings.retry_budget {
            true => &mut self.edges[request.edge].budgets,
            false => &mut unlimited,
        };
        match round.failed(stage, None, budgets, now) {
            Ok(()) if self.plan.settings.retries => self.try_next(number),
            _ if request.first_token.is_some() => self.give_up(number, "resume failed"),
            Err(GaveUp::Budget) => self.fail(number, "retry budget spent"),
            // All nodes that were asked are full.
            _ if is_refused => self.shed(number),
            _ => self.fail(number, "attempts used up"),
        }
    }

    /// Ends a round whose time is over. Earlier rounds have left their own deadlines behind.
    pub(super) fn deadline(&mut self, number: usize) {
        let Request { round: Some(round), ticket: None, .. } = &self.requests[number] else { return };
        if self.clock() >= round.deadline() {
            self.give_up(number, "no token in time");
        }
    }

    pub(super) fn end_round(&mut self, number: usize) {
        let request = &mut self.requests[number];
        (request.round, request.held_since) = (None, None);
        if let Some(ticket) = request.ticket.take() {
            self.edges[request.edge].budgets.leave_queue(&ticket);
        }
        for attempt in std::mem::take(&mut request.running) {
            self.close(attempt, Outcome::Unknown);
        }
    }

    /// Ends an attempt for its edge. The node stops working on it.
    pub(super) fn close(&mut self, attempt: usize, outcome: Outcome) {
        let (Attempt { request, edge, node, .. }, now) = (&self.attempts[attempt], self.clock());
        let (request, edge, node) = (&mut self.requests[*request], &mut self.edges[*edge], *node);
        let Some(held) = self.attempts[attempt].held.take() else { return };
        request.running.retain(|running| *running != attempt);
        request.stream.take_if(|stream| *stream == attempt);
        edge.attempts.remove(&(node, attempt));
        edge.health.end(&self.nodes[node].key, held, outcome, now);
        if outcome != Outcome::Served {
            self.release(attempt);
        }
    }

    pub(super) fn attempts_at(&self, edge: usize, node: usize) -> Vec<usize> {
        self.edges[edge].attempts.range((node, 0)..(node + 1, 0)).map(|(_, attempt)| *attempt).collect()
    }

    pub(super) fn receive_load(&mut self, attempt: usize, frame: LoadFrame) {
        let (Attempt { edge, node, .. }, now) = (&self.attempts[attempt], self.clock());
        if !self.signals_stopped {
            self.edges[*edge].health.load_received(&self.nodes[*node].key, version(), frame, now);
        }
    }
}

impl Request {
    fn to_route<'a>(&'a self, plan: &'a Plan, tried: &'a [NodeKey], purpose: Purpose) -> RouteRequest<'a> {
        let regions = plan.tenants[self.tenant].regions.as_slice();
        RouteRequest {
            version: version(),
            regions: (plan.settings.residency && !regions.is_empty()).then_some(regions),
            priority: self.class,
            prompt_tokens: self.prompt_tokens + self.produced,
            prefix: &self.prefix,
            tried,
            purpose,
            family: Family::Agents,
        }
    }
}

/// A response is worth more than the result of a probe, so it gets this time to arrive.
const DOWN_GRACE: Duration = Duration::from_millis(250);
const REPLICA_AGAIN_AFTER: Duration = Duration::from_millis(100);
