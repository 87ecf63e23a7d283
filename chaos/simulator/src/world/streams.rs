//! Responses that have begun, and their resumes when they break or fall silent. It follows
//! `edge/src/steps/relay/delivery.rs`.

use super::attempts::Attempt;
use super::{Event, Request, World, version};
use routing::round::{RESUMES_MAX, Round};
use routing::{Outcome, Turn, Waits};
use scenario::observation::End;
use std::time::Duration;
use types::LoadFrame;

impl World<'_> {
    pub(super) fn tokens(&mut self, attempt: usize, position: u64, frame: Option<LoadFrame>) {
        let Attempt { request: number, node, held: Some(_), .. } = self.attempts[attempt] else { return };
        frame.into_iter().for_each(|frame| self.receive_load(attempt, frame));
        let request = &mut self.requests[number];
        if request.first_token.is_some() {
            // The tokens of one chunk would have come one by one.
            let spread = self.nodes[node].step() * (position - request.produced - 1) as u32;
            let pause = (self.now - request.last_event).saturating_sub(spread);
            (request.pause, request.pause_ended) =
                (request.pause, request.pause_ended).max((pause, request.last_event + pause));
        }
        (request.produced, request.last_event) = (position, self.now);
        if request.stream != Some(attempt) {
            self.take_over(attempt);
        } else if request.round.is_some() {
            request.false_alarms += 1;
            self.end_round(number);
        }
        if position == self.requests[number].output_tokens {
            self.end(number, End::Served);
        }
    }

    /// An attempt has won its round.
    fn take_over(&mut self, attempt: usize) {
        let (Attempt { request: number, edge, node, sent, .. }, now) =
            (&self.attempts[attempt], self.clock());
        let (number, edge, key, after) =
            (*number, &mut self.edges[*edge], &self.nodes[*node].key, self.now - *sent);
        if let Some(held) = &mut self.attempts[attempt].held {
            edge.model.health.response_begun(key, held, after, now);
        }
        let request = &mut self.requests[number];
        let first = &self.attempts[request.running[0]];
        request.running.retain(|running| *running != attempt);
        let silent = request.stream.replace(attempt);
        if request.first_token.is_some() {
            request.resumes += 1;
            self.tally.resumes += 1;
        } else {
            request.first_token = Some(self.now);
            edge.model.budgets.first_token(
                &self.nodes[first.node].key.region,
                version(),
                self.now - first.sent,
                now,
            );
            self.tally.second(self.now).goodput_tokens += request.prompt_tokens;
            self.after(SILENCE_EXTRA_MIN, Event::Watches(number));
        }
        silent.into_iter().for_each(|silent| self.close(silent, Outcome::Unknown));
        self.end_round(number);
    }

    /// Asks another node to continue a stream that is silent. The first of the two to send a token carries on.
    pub(super) fn watch(&mut self, number: usize) {
        let Request { end: None, stream, ref round, last_event, false_alarms, .. } = self.requests[number]
        else {
            return;
        };
        let Some(node) = stream.filter(|_| round.is_none()).map(|stream| self.attempts[stream].node) else {
            return self.after(WATCH_AGAIN_AFTER, Event::Watches(number));
        };
        let (step, stall) = (self.nodes[node].step(), Waits::default().stall);
        let rhythm = step * self.plan.node.chunk_tokens as u32 + (3 * step).max(SILENCE_EXTRA_MIN);
        let (silence, silence_max) =
            (self.now - last_event, (rhythm * (1 << false_alarms.min(6))).min(stall));
        if silence >= stall {
            return self.fail(number, "stream stalled");
        }
        if silence < silence_max {
            return self.after(silence_max - silence, Event::Watches(number));
        }
        self.after(WATCH_AGAIN_AFTER, Event::Watches(number));
        self.resume(number, node);
    }

    pub(super) fn resume(&mut self, number: usize, lost_by: usize) {
        let (now, request) = (self.clock(), &mut self.requests[number]);
        if !self.plan.settings.resume {
            return self.give_up(number, "stream interrupted");
        }
        if request.resumes >= RESUMES_MAX {
            return self.give_up(number, "resumed too often");
        }
        let (waits, tokens) = (Waits::default(), request.prompt_tokens + request.produced);
        request.round = Some(Round::resume(tokens, waits, Some(&self.nodes[lost_by].key), None, now));
        let edge = &mut self.edges[request.edge];
        // Without a rate, the queue lets all streams go at once.
        if self.plan.settings.pace && edge.model.budgets.needs_resume_rate(now) {
            edge.model.budgets.set_resume_rate(edge.model.health.prefill_tokens_per_s(now), now);
        }
        request.ticket = edge.model.budgets.queue_resume(request.class, tokens, now);
        match request.ticket.as_ref().map(|ticket| edge.model.budgets.expected_wait(ticket, now)) {
            None => self.give_up(number, "resume budget spent"),
            Some(wait) if wait > waits.stall => self.give_up(number, "queue for resumes too long"),
            Some(_) => self.ask_for_turn(number),
        }
    }

    pub(super) fn ask_for_turn(&mut self, number: usize) {
        let (now, request) = (self.clock(), &mut self.requests[number]);
        let Request { ticket: Some(ticket), round: Some(round), .. } = request else { return };
        match self.edges[request.edge].model.budgets.turn(ticket, now) {
            Some(Turn::In(wait)) => self.after(wait, Event::AsksForTurn(number)),
            Some(Turn::Now) => {
                round.start_timer(now);
                request.ticket = None;
                self.schedule_deadline(number);
                self.try_next(number);
            }
            None => self.give_up(number, "resume budget spent"),
        }
    }

    /// Ends a round that has found no node. A stream that is only silent may still continue.
    pub(super) fn give_up(&mut self, number: usize, why: &'static str) {
        if self.requests[number].stream.is_none() {
            return self.fail(number, why);
        }
        self.requests[number].false_alarms += 1;
        self.end_round(number);
    }
}

/// As in `edge/src/steps/attempts/stall_timeout.rs`: the least time beyond a stream's rhythm before another node is asked.
const SILENCE_EXTRA_MIN: Duration = Duration::from_millis(700);
const WATCH_AGAIN_AFTER: Duration = Duration::from_millis(250);
