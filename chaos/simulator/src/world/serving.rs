//! What nodes do with attempts.

use super::attempts::{Attempt, Failure};
use super::network::Message;
use super::{Event, Part, World};
use crate::arrivals::BLOCK_TOKENS;
use crate::node::Work;
use crate::plan::{Arrivals, Life, Process};
use routing::round::Stage;
use scenario::fault::Misbehaviour;
use std::time::Duration;

impl World<'_> {
    pub(super) fn reaches(&mut self, attempt: usize) {
        let Attempt { request, node, from, held: Some(_), .. } = self.attempts[attempt] else { return };
        match self.life(Process::Node(node)) {
            Life::Powerless => return,
            Life::Down => return self.respond_with(attempt, Failure::Broken(Stage::NotReached)),
            Life::Up if self.nodes[node].is_ready(self.now) => {}
            _ => return self.refuse(attempt),
        }
        let misbehaves = self.nodes[node].misbehaves.filter(|(_, percent)| self.rng.u8(0..100) < *percent);
        let misbehaves = misbehaves.map(|(how, _)| how);
        (self.attempts[attempt].has_reached, self.attempts[attempt].misbehaves) = (true, misbehaves);
        if misbehaves.is_some() || self.nodes[node].speed_percent < 100 || self.nodes[node].hangs {
            self.harmed(Part::Engine(node));
        }
        match misbehaves {
            Some(Misbehaviour::Reset | Misbehaviour::Error) => {
                self.respond_with(attempt, Failure::Broken(Stage::NoHead));
            }
            Some(Misbehaviour::HeadersOnly) => self.respond_with(attempt, Failure::Broken(Stage::Head)),
            _ => {
                let request = &self.requests[request];
                let work = Work {
                    attempt,
                    class: request.class,
                    is_resume: from > 0,
                    prefill_tokens: request.prompt_tokens + from,
                    blocks: request.blocks.clone(),
                };
                self.nodes[node].accept(work).into_iter().for_each(|refused| self.refuse(refused));
                self.begin_next(node);
            }
        }
    }

    fn begin_next(&mut self, node: usize) {
        let Some(prefill) = self.nodes[node].prefill() else { return };
        let (blocks, hit) = (prefill.blocks.len() as u64, prefill.blocks_hit as u64);
        (self.tally.blocks, self.tally.blocks_hit) =
            (self.tally.blocks + blocks, self.tally.blocks_hit + hit);
        if let Arrivals::Trace(_) = self.plan.arrivals {
            let anywhere = self.nodes.iter().map(|node| node.cached_blocks(&prefill.blocks)).max();
            self.tally.blocks_anywhere += anywhere.unwrap_or(0) as u64;
        }
        if let Some(held) = &mut self.attempts[prefill.attempt].held {
            held.counted(blocks * BLOCK_TOKENS, hit * BLOCK_TOKENS);
        }
        self.after(prefill.takes, Event::Prefilled(prefill.attempt));
    }

    pub(super) fn prefilled(&mut self, attempt: usize) {
        let node = self.attempts[attempt].node;
        if self.nodes[node].hangs || !self.nodes[node].prefilled(attempt) {
            return;
        }
        match self.attempts[attempt].held {
            Some(_) => self.computed(attempt, 1),
            None => self.nodes[node].release(attempt),
        }
        self.begin_next(node);
    }

    pub(super) fn computed(&mut self, attempt: usize, tokens: u64) {
        let Attempt { request, node, from, position, misbehaves, .. } = self.attempts[attempt];
        if self.nodes[node].hangs || !self.nodes[node].runs(attempt) {
            return;
        }
        let (position, complete) = (position + tokens, self.requests[request].output_tokens);
        self.attempts[attempt].position = position;
        if position == complete {
            self.release(attempt);
        }
        let frame = (position == from + 1 || position == complete).then(|| self.nodes[node].frame(self.now));
        self.respond(attempt, Message::Tokens { attempt, position, frame });
        let (last, slowness) = match misbehaves {
            None => (complete, 1),
            Some(Misbehaviour::SlowTokens) => (complete, 10),
            Some(_) => (complete.min(from + TOKENS_BEFORE_FAULT), 1),
        };
        if position < last {
            let tokens = (last - position).min((self.plan.node.chunk_tokens / slowness).max(1));
            self.after(
                self.nodes[node].step() * (tokens * slowness) as u32,
                Event::Computed { attempt, tokens },
            );
        } else if position < complete && misbehaves != Some(Misbehaviour::Hang) {
            self.release(attempt);
            self.respond_with(attempt, Failure::Broken(Stage::Head));
        }
    }

    pub(super) fn release(&mut self, attempt: usize) {
        let node = self.attempts[attempt].node;
        self.nodes[node].release(attempt);
        self.begin_next(node);
    }

    /// The engines of a node end, and its agent or its kernel tells the edges.
    pub(super) fn kill_engines(&mut self, node: usize) {
        for attempt in self.nodes[node].lose_work() {
            self.harmed(Part::Engine(node));
            self.respond_with(attempt, Failure::Broken(Stage::Head));
        }
        self.nodes[node].ready_at = self.now + ENGINE_START;
    }

    fn refuse(&mut self, attempt: usize) {
        let frame = self.nodes[self.attempts[attempt].node].frame(self.now);
        self.respond_with(attempt, Failure::Refused(frame));
    }

    fn respond_with(&mut self, attempt: usize, failure: Failure) {
        self.respond(attempt, Message::Failed { attempt, failure });
    }

    fn respond(&mut self, attempt: usize, message: Message) {
        let Attempt { edge, node, .. } = self.attempts[attempt];
        self.send(Process::Node(node), Process::Edge(edge), message);
    }
}

/// About what the built-in engine needs, with its agent's first backoff.
pub(crate) const ENGINE_START: Duration = Duration::from_millis(500);
/// As [`Misbehaviour`] describes them.
const TOKENS_BEFORE_FAULT: u64 = 5;
