//! The attempts of a request, as events and messages. [`fleet_model::SimulatedEdge`] decides about them.

use super::network::Message;
use super::{Edge, Event, Request, World, version};
use crate::plan::Process;
use fleet_model::{SecondAttempt, SimulatedEdge, SimulatedRequest};
use routing::round::{GaveUp, PaidBy, Round, SECOND_AGAIN_AFTER, Stage};
use routing::waiting::DOWN_GRACE;
use routing::{Budgets, Choice, InFlight, NoRoute, Outcome, Purpose};
use scenario::fault::Misbehaviour;
use std::time::{Duration, Instant};
use types::LoadFrame;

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

/// A request that looks for a node, with what a decision about it needs.
struct Search<'a> {
    edge: &'a mut SimulatedEdge,
    request: SimulatedRequest<'a>,
    round: &'a mut Round,
    rng: &'a mut fastrand::Rng,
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

    /// `None` unless the request is in a round.
    fn search(&mut self, number: usize) -> Option<Search<'_>> {
        let Request { edge, tenant, class, prefix, round, .. } = &mut self.requests[number];
        let Edge { model, table, .. } = &mut self.edges[*edge];
        let regions = self.plan.tenants[*tenant].regions.as_slice();
        let request = SimulatedRequest {
            table,
            version: version(),
            regions: (self.plan.settings.residency && !regions.is_empty()).then_some(regions),
            priority: *class,
            prefix,
            hold: self.plan.scaling.map(|scaling| Duration::from_secs(scaling.hold_seconds.into())),
        };
        Some(Search { edge: model, request, round: round.as_mut()?, rng: &mut self.rng })
    }

    /// Makes the next attempt of a round.
    pub(super) fn try_next(&mut self, number: usize) {
        let now = self.clock();
        let stopwatch = self.stopwatch();
        let Some(Search { edge, request, round, rng }) = self.search(number) else { return };
        let purpose = round.purpose();
        let chosen = edge.choose(request, round, now, rng.u64(..));
        let hold = chosen.as_ref().err().and_then(|refused| request.hold_after(refused, round));
        self.routed(number, stopwatch);
        let choice = match chosen {
            Ok(choice) => choice,
            Err(refused) => return self.no_route(number, &refused, hold),
        };
        if self.requests[number].held_since.take().is_some() {
            self.schedule_deadline(number);
        }
        let attempt = self.make_attempt(number, &choice, purpose);
        if let Some(Search { edge, round, .. }) = self.search(number)
            && let Some((after, paid_by)) = edge.late_after(version(), round, &choice, now)
        {
            self.after(after, Event::Late { attempt, paid_by });
        }
    }

    /// Records the time of a routing decision, which may also have changed the nodes that the edge watches.
    fn routed(&mut self, number: usize, stopwatch: Option<Instant>) {
        self.tally.work.routes.extend(stopwatch.map(|began| began.elapsed()));
        self.follow_watch(self.requests[number].edge, Duration::ZERO);
    }

    fn make_attempt(&mut self, number: usize, choice: &Choice, purpose: Purpose) -> usize {
        let (attempt, node, now) = (self.attempts.len(), self.numbers[&choice.node], self.clock());
        let (request, region) = (&mut self.requests[number], self.nodes[node].region);
        let edge = &mut self.edges[request.edge];
        let round = request.round.as_mut().expect("each attempt is made in a round");
        let held = Some(edge.model.send(round, choice, now));
        edge.attempts.insert((node, attempt));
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
        let number = self.attempts[attempt].request;
        if !self.requests[number].running.contains(&attempt) {
            return;
        }
        let now = self.clock();
        let stopwatch = self.stopwatch();
        let Some(Search { edge, request, round, rng }) = self.search(number) else { return };
        match edge.pay_for_second(request, round, paid_by, now, || rng.u64(..)) {
            SecondAttempt::Never => {}
            SecondAttempt::Later => self.after(SECOND_AGAIN_AFTER, Event::Late { attempt, paid_by }),
            SecondAttempt::Now => {
                let chosen = edge.choose_second(request, round, paid_by, now, rng.u64(..));
                self.routed(number, stopwatch);
                if let Ok(choice) = chosen {
                    self.make_attempt(number, &choice, paid_by.purpose());
                }
            }
        }
    }

    /// `hold` is how long the request may wait for a replica after this refusal.
    fn no_route(&mut self, number: usize, refusal: &NoRoute, hold: Option<Duration>) {
        use NoRoute::{Drained, NoNodes, Residency};
        let request = &mut self.requests[number];
        let has_begun = request.first_token.is_some();
        if let Some(hold) = hold
            && self.now < *request.held_since.get_or_insert(self.now) + hold
        {
            request.round.iter_mut().for_each(|round| round.postpone(REPLICA_AGAIN_AFTER));
            return self.after(REPLICA_AGAIN_AFTER, Event::AsksForReplica(number));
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
            if !self.requests[number].running.contains(&attempt) || self.now < sent + DOWN_GRACE {
                continue;
            }
            let now = self.clock();
            let Some(Search { edge, request, round, rng }) = self.search(number) else { continue };
            if edge.is_elsewhere(request, round, round.tried(), now, rng.u64(..)) {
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
        let next = if self.plan.settings.retry_budget {
            self.edges[request.edge].model.failed(round, stage, now)
        } else {
            round.failed(stage, None, &mut Budgets::default(), now)
        };
        match next {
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
            self.edges[request.edge].model.budgets.leave_queue(&ticket);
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
        edge.model.health.end(&self.nodes[node].key, held, outcome, now);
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
            self.edges[*edge].model.health.load_received(&self.nodes[*node].key, version(), frame, now);
        }
    }
}

const REPLICA_AGAIN_AFTER: Duration = Duration::from_millis(100);
