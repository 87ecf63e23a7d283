//! Requests, as edges see them: the attempts for each, by the rules of [`Round`].

use super::{Attempt, Event, Request, World, clock, version};
use crate::simulate::arrivals::Arrival;
use crate::simulate::tally::Failure;
use routing::round::{GaveUp, PaidBy, RESUMES_MAX, Round, SECOND_AGAIN_AFTER, Stage};
use routing::{
    Budgets, Cut, NoRoute, Outcome, Prediction, Prefix, Purpose, RouteRequest, Turn, Waits, is_elsewhere,
    route,
};
use std::time::Duration;
use types::{LoadFrame, NodeKey};

impl World<'_> {
    pub(super) fn arrives(&mut self, arrival: Arrival) {
        let Arrival { edge, class, prompt_tokens, output_tokens, blocks } = arrival;
        let prefix = prefix_of(if self.plan.settings.affinity { &blocks } else { &[] });
        let (number, now) = (self.requests.len(), clock(self.now));
        self.requests.push(Request {
            edge,
            class,
            prompt_tokens,
            output_tokens,
            blocks,
            prefix,
            arrived: self.now,
            has_begun: false,
            is_over: false,
            produced: 0,
            broken_at: None,
            resumes: 0,
            round: Round::first(prompt_tokens, Waits::default(), now),
            running: Vec::new(),
            ticket: None,
        });
        self.open += 1;
        self.tally.second(self.now).arrived[class as usize] += 1;
        self.edges[edge].budgets.request_sent(prompt_tokens, now);
        self.schedule_deadline(number);
        self.schedule_next_arrival();
        self.try_next(number);
    }

    fn schedule_deadline(&mut self, number: usize) {
        let left = self.requests[number].round.deadline().since(clock(self.now));
        self.after(left, Event::Deadline(number));
    }

    /// Makes the next attempt of a round.
    fn try_next(&mut self, number: usize) {
        let round = &self.requests[number].round;
        let (tried, purpose) = (round.tried().to_vec(), round.purpose());
        let predicted = match self.send(number, &tried, purpose) {
            Ok(predicted) => Duration::from_micros(predicted.total_us()),
            Err(refusal) => return self.no_route(number, &refusal),
        };
        let attempt = self.attempts.len() - 1;
        let region = &self.nodes[self.attempts[attempt].node].key.region;
        let (request, now) = (&self.requests[number], clock(self.now));
        let budgets = &self.edges[request.edge].budgets;
        let second = request.round.second_after(predicted, region, version(), budgets, now);
        if let Some((after, paid_by)) = second {
            self.after(after, Event::Late { attempt, paid_by });
        }
    }

    fn send(&mut self, number: usize, tried: &[NodeKey], purpose: Purpose) -> Result<Prediction, NoRoute> {
        let (random, now) = (self.rng.u64(..), clock(self.now));
        let request = &mut self.requests[number];
        let edge = &mut self.edges[request.edge];
        let wanted = request.to_route(tried, purpose);
        let choice = route(&self.table, &mut edge.health, &edge.here, wanted, now, random)?;
        let held = edge.health.begin(&choice.node, choice.cost, now);
        let node = self.numbers[&choice.node];
        request.round.sent(choice.node);
        request.running.push(self.attempts.len());
        let edge = request.edge;
        self.tally.attempts += 1;
        self.tally.retries += u64::from(purpose == Purpose::Retry);
        self.tally.second(self.now).sent[self.nodes[node].region] += 1;
        let wait = self.one_way(edge, node);
        self.after(wait, Event::Reaches(self.attempts.len()));
        self.attempts.push(Attempt {
            request: number,
            node,
            sent: self.now,
            held: Some(held),
            has_begun: false,
            produced: 0,
        });
        Ok(choice.predicted)
    }

    /// Makes a second attempt beside one that is late.
    pub(super) fn late(&mut self, attempt: usize, paid_by: PaidBy) {
        let Attempt { request: number, has_begun, ref held, .. } = self.attempts[attempt];
        let (request, now) = (&self.requests[number], clock(self.now));
        if held.is_none() || has_begun || !request.round.is_in_time(now) {
            return;
        }
        let (tried, random) = (request.round.avoid_in_second_attempt(), self.rng.u64(..));
        let wanted = request.to_route(&tried, request.round.purpose());
        let edge = &mut self.edges[request.edge];
        if !is_elsewhere(&self.table, &mut edge.health, &edge.here, wanted, now, random) {
            return self.after(SECOND_AGAIN_AFTER, Event::Late { attempt, paid_by });
        }
        let (budgets, tokens) = (&mut edge.budgets, request.round.tokens());
        let is_paid = match paid_by {
            PaidBy::Hedges => budgets.take_hedge(now),
            PaidBy::Retries => budgets.take_retry(tokens, now),
            PaidBy::Resumes => budgets.queue_resume(request.class, tokens, now).is_some_and(|ticket| {
                let turn = budgets.turn(&ticket, now);
                budgets.leave_queue(&ticket);
                turn == Some(Turn::Now)
            }),
        };
        if is_paid && self.send(number, &tried, paid_by.purpose()).is_ok() {
            self.tally.hedges += 1;
        }
    }

    fn no_route(&mut self, number: usize, refusal: &NoRoute) {
        match refusal {
            NoRoute::NoNodes | NoRoute::Residency | NoRoute::Drained => self.fail(number, "no node"),
            _ if self.requests[number].has_begun => self.fail(number, "no node to resume on"),
            NoRoute::Shed { .. } => self.shed(number),
            _ => self.fail(number, "no healthy node"),
        }
    }

    pub(super) fn began(&mut self, attempt: usize, frame: LoadFrame) {
        if !self.reaches_edge(attempt) {
            return;
        }
        self.receive_load(attempt, frame);
        let Attempt { request: number, node, sent, .. } = self.attempts[attempt];
        self.attempts[attempt].has_begun = true;
        let (request, now) = (&mut self.requests[number], clock(self.now));
        let edge = &mut self.edges[request.edge];
        if let Some(held) = &mut self.attempts[attempt].held {
            edge.health.answer_begun(&self.nodes[node].key, held, self.now - sent, now);
        }
        if let Some(broken) = request.broken_at.take() {
            request.resumes += 1;
            self.tally.resumes += 1;
            self.tally.gap_max = self.tally.gap_max.max(self.now - broken);
        }
        if !request.has_begun {
            request.has_begun = true;
            let first = &self.attempts[request.running[0]];
            let region = &self.nodes[first.node].key.region;
            edge.budgets.first_token(region, version(), self.now - first.sent, now);
            self.tally.second(self.now).goodput_tokens += request.prompt_tokens;
            self.tally.second(request.arrived).first_tokens.push(self.now - request.arrived);
        }
        let losers = request.running.iter().copied().filter(|other| *other != attempt);
        for loser in losers.collect::<Vec<_>>() {
            self.close(loser, Outcome::Unknown);
        }
    }

    pub(super) fn ended(&mut self, attempt: usize, frame: LoadFrame) {
        if !self.reaches_edge(attempt) {
            return;
        }
        self.receive_load(attempt, frame);
        self.close(attempt, Outcome::Served);
        let number = self.attempts[attempt].request;
        self.end(number);
        let Request { arrived, class, .. } = self.requests[number];
        self.tally.second(arrived).served[class as usize] += 1;
    }

    pub(super) fn refused(&mut self, attempt: usize, frame: LoadFrame) {
        if !self.reaches_edge(attempt) {
            return;
        }
        self.receive_load(attempt, frame);
        self.close(attempt, Outcome::Unknown);
        self.failed(self.attempts[attempt].request, Stage::NoHead);
    }

    pub(super) fn lost(&mut self, attempt: usize, stage: Stage) {
        if self.attempts[attempt].held.is_none() {
            return;
        }
        let Attempt { request: number, has_begun, node, produced, .. } = self.attempts[attempt];
        // If the stream only fell silent, the node still knows its length. If it broke, the length was saved then.
        let produced = produced.max(self.nodes[node].produced(attempt, self.now));
        let outcome = if self.plan.settings.breakers { Outcome::Failed } else { Outcome::Unknown };
        self.close(attempt, outcome);
        if !has_begun {
            return self.failed(number, stage);
        }
        let request = &mut self.requests[number];
        request.produced = (request.produced + produced).min(request.output_tokens - 1);
        request.broken_at = Some(self.now);
        self.resume(number, node);
    }

    /// Makes another attempt if the rules allow one.
    fn failed(&mut self, number: usize, stage: Stage) {
        let (request, now) = (&mut self.requests[number], clock(self.now));
        if !request.running.is_empty() {
            return request.round.record_failure(stage, None);
        }
        let mut unlimited = Budgets::default();
        let budgets = match self.plan.settings.retry_budget {
            true => &mut self.edges[request.edge].budgets,
            false => &mut unlimited,
        };
        match request.round.failed(stage, None, budgets, now) {
            Ok(()) => self.try_next(number),
            Err(_) if request.has_begun => self.fail(number, "resume failed"),
            Err(GaveUp::Budget) => self.fail(number, "retry budget spent"),
            // All nodes that were asked are full.
            Err(GaveUp::Exhausted) if stage == Stage::NoHead => self.shed(number),
            Err(GaveUp::Exhausted) => self.fail(number, "attempts used up"),
        }
    }

    fn resume(&mut self, number: usize, lost_by: usize) {
        let (request, now) = (&mut self.requests[number], clock(self.now));
        let (waits, lost_by) = (Waits::default(), Some(&self.nodes[lost_by].key));
        let tokens = request.prompt_tokens + request.produced;
        request.round = Round::resume(tokens, waits, lost_by, None, now);
        if !self.plan.settings.resume {
            return self.fail(number, "stream interrupted");
        }
        if request.resumes >= RESUMES_MAX {
            return self.fail(number, "resumed too often");
        }
        let edge = &mut self.edges[request.edge];
        // Without a rate, the queue lets all streams go at once.
        if self.plan.settings.pace && edge.budgets.needs_resume_rate(now) {
            edge.budgets.set_resume_rate(edge.health.prefill_tokens_per_s(now), now);
        }
        let Some(ticket) = edge.budgets.queue_resume(request.class, tokens, now) else {
            return self.fail(number, "resume budget spent");
        };
        if edge.budgets.expected_wait(&ticket, now) > waits.stall {
            edge.budgets.leave_queue(&ticket);
            return self.fail(number, "queue for resumes too long");
        }
        request.ticket = Some(ticket);
        self.asks(number);
    }

    pub(super) fn asks(&mut self, number: usize) {
        let (request, now) = (&mut self.requests[number], clock(self.now));
        let Some(ticket) = &request.ticket else { return };
        match self.edges[request.edge].budgets.turn(ticket, now) {
            Some(Turn::In(wait)) => self.after(wait, Event::Asks(number)),
            Some(Turn::Now) => {
                request.ticket = None;
                request.round.start_timer(now);
                self.schedule_deadline(number);
                self.try_next(number);
            }
            None => {
                request.ticket = None;
                self.fail(number, "resume budget spent");
            }
        }
    }

    /// Ends a request that is still waiting when its round is over. Earlier rounds have left their own deadlines behind.
    pub(super) fn deadline(&mut self, number: usize) {
        let request = &self.requests[number];
        let is_waiting = !request.has_begun || request.broken_at.is_some() && request.ticket.is_none();
        if request.is_over || !is_waiting || clock(self.now) < request.round.deadline() {
            return;
        }
        for attempt in request.running.clone() {
            self.close(attempt, Outcome::Unknown);
        }
        self.fail(number, "no token in time");
    }

    fn fail(&mut self, number: usize, why: &'static str) {
        self.end(number);
        let Request { arrived, class, .. } = self.requests[number];
        self.tally.second(arrived).failed[class as usize] += 1;
        self.tally.failures.push(Failure { at: self.now, class, why });
    }

    fn shed(&mut self, number: usize) {
        self.end(number);
        let Request { arrived, class, .. } = self.requests[number];
        self.tally.second(arrived).shed[class as usize] += 1;
    }

    fn end(&mut self, number: usize) {
        self.requests[number].is_over = true;
        self.open -= 1;
    }

    /// Ends an attempt for its edge. The node stops working on it.
    fn close(&mut self, attempt: usize, outcome: Outcome) {
        let Attempt { request, node, .. } = self.attempts[attempt];
        let Some(held) = self.attempts[attempt].held.take() else { return };
        let request = &mut self.requests[request];
        request.running.retain(|running| *running != attempt);
        self.edges[request.edge].health.end(&self.nodes[node].key, held, outcome, clock(self.now));
        self.in_hand[node].remove(&attempt);
        self.nodes[node].cancel(attempt);
        self.begin_next(node);
    }

    fn receive_load(&mut self, attempt: usize, frame: LoadFrame) {
        if self.signals_stopped {
            return;
        }
        let Attempt { request, node, .. } = self.attempts[attempt];
        let health = &mut self.edges[self.requests[request].edge].health;
        health.load_received(&self.nodes[node].key, version(), frame, clock(self.now));
    }

    fn reaches_edge(&self, attempt: usize) -> bool {
        let Attempt { request, node, ref held, .. } = self.attempts[attempt];
        held.is_some() && !self.silent.contains(&(self.requests[request].edge, self.nodes[node].region))
    }
}

impl Request {
    fn to_route<'a>(&'a self, tried: &'a [NodeKey], purpose: Purpose) -> RouteRequest<'a> {
        RouteRequest {
            version: version(),
            regions: None,
            priority: self.class,
            prompt_tokens: self.round.tokens(),
            prefix: &self.prefix,
            tried,
            purpose,
            family: routing::Family::Agents,
        }
    }
}

/// Traces do not show where turns end, so each prompt is cut like one text. A block of a trace is two of an edge. Its first
/// block is the system prompt, and the second tells the conversation.
fn prefix_of(blocks: &[u64]) -> Prefix {
    let halves = 2 * blocks.len();
    let cut = |half: usize| Cut {
        key: 2 * blocks[(half - 1) / 2] + half as u64 % 2,
        permille: (half * 1000 / halves) as u64,
        ends_turn: false,
    };
    let cuts = Prefix::blocks_to_cut(halves).into_iter().map(cut).collect();
    Prefix { opening: blocks.get(1).copied().unwrap_or(0), cuts, ..Prefix::default() }
}
