//! An engine with continuous batching: each step makes a token for all its requests, and takes longer the more it has.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use types::results::TimeCurve;

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct EngineSpeed {
    pub prompt_tokens_per_second: f64,
    /// Prompts are computed one after the other. Otherwise each takes its own time, however many there are.
    pub has_prompt_queue: bool,
    pub each_token: TimeCurve,
}

/// Requests are numbers here.
pub(super) struct Engine {
    speed: EngineSpeed,
    pub(super) slots: u32,
    /// Those that wait for a slot.
    pub(super) queue: VecDeque<usize>,
    pub(super) running: u32,
    /// When the prompts so far are computed.
    prompts_end_ms: f64,
    /// The steps until `counted_ms`, in millionths.
    steps: u64,
    counted_ms: u32,
    /// The requests after their first token, by the step with which they end.
    generating: BinaryHeap<Reverse<(u64, usize)>>,
}

impl EngineSpeed {
    /// How long a request takes on an idle replica.
    pub fn alone_ms(&self, prompt_tokens: u32, output_tokens: u32) -> u32 {
        let output_us = u64::from(output_tokens) * self.each_token.alone_us;
        (self.prompt_ms(prompt_tokens) as u32).saturating_add((output_us / 1_000) as u32)
    }

    fn prompt_ms(&self, tokens: u32) -> f64 {
        1_000.0 * f64::from(tokens) / self.prompt_tokens_per_second
    }
}

impl Engine {
    pub(super) fn new(speed: EngineSpeed, slots: u32) -> Self {
        Self {
            speed,
            slots,
            queue: VecDeque::new(),
            running: 0,
            prompts_end_ms: 0.0,
            steps: 0,
            counted_ms: 0,
            generating: BinaryHeap::new(),
        }
    }

    /// Gives a request a slot. Returns the time of its first token.
    pub(super) fn begin(&mut self, prompt_tokens: u32, now_ms: u32) -> u32 {
        self.advance(now_ms);
        self.running += 1;
        let earlier_ms = if self.speed.has_prompt_queue { self.prompts_end_ms } else { 0.0 };
        self.prompts_end_ms = earlier_ms.max(now_ms.into()) + self.speed.prompt_ms(prompt_tokens);
        self.prompts_end_ms as u32
    }

    pub(super) fn generate(&mut self, request: usize, tokens: u32, now_ms: u32) {
        self.advance(now_ms);
        self.generating.push(Reverse((self.steps + u64::from(tokens) * STEP, request)));
    }

    /// When the next request ends, unless the load changes before, and which.
    pub(super) fn next_end(&self) -> Option<(u32, usize)> {
        let Reverse((step, request)) = *self.generating.peek()?;
        let left_ms = step.saturating_sub(self.steps) as f64 / STEP as f64 * self.step_ms();
        Some((self.counted_ms.saturating_add(left_ms.round() as u32), request))
    }

    /// Ends the request of [`Self::next_end`].
    pub(super) fn end(&mut self, now_ms: u32) {
        self.advance(now_ms);
        self.generating.pop();
        self.running -= 1;
    }

    fn advance(&mut self, now_ms: u32) {
        self.steps += (f64::from(now_ms - self.counted_ms) / self.step_ms() * STEP as f64) as u64;
        self.counted_ms = now_ms;
    }

    fn step_ms(&self) -> f64 {
        self.speed.each_token.micros_at(self.running.max(1).into()).max(1.0) / 1_000.0
    }
}

const STEP: u64 = 1_000_000;
