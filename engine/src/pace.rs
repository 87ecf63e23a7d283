//! Sizes the prompt chunks of a step by the time that they will take. Pure: it is told how long steps took.
//!
//! Work is counted in multiplications. A token costs a fixed number for the weights, and more for each position that
//! it attends to. So a chunk gets shorter as its prompt goes on. The size of a chunk changes no bits.

use crate::model::Config;
use std::time::Duration;

/// The multiplications of a model.
#[derive(Debug, Clone, Copy)]
pub struct Cost {
    pub per_token: u64,
    pub per_position: u64,
}

#[derive(Debug)]
pub struct Pace {
    cost: Cost,
    /// Multiplications per second.
    speed: f64,
}

/// What is left of one step for prompts.
#[derive(Debug, Clone, Copy)]
pub struct Budget {
    cost: Cost,
    work: u64,
    /// No prompt has had a token yet.
    is_whole: bool,
}

impl Cost {
    pub fn from_config(config: &Config) -> Self {
        let attention = 2 * (config.heads + config.kv_heads) * config.head_dim;
        Self {
            per_token: (config.layers * config.hidden * (attention + 3 * config.intermediate)) as u64,
            per_position: (config.layers * 2 * config.heads * config.head_dim) as u64,
        }
    }

    /// The work for `count` tokens from the position `from` on.
    pub fn work(self, from: usize, count: usize) -> u64 {
        let (from, count) = (from as u64, count as u64);
        count * self.per_token + self.per_position * (count * from + count * count.saturating_sub(1) / 2)
    }
}

impl Pace {
    pub fn new(cost: Cost) -> Self {
        Self { cost, speed: FIRST_SPEED }
    }

    pub fn cost(&self) -> Cost {
        self.cost
    }

    /// The budget of a step in which streams decode one token at each of these positions.
    pub fn budget(&self, decoding: impl Iterator<Item = usize>) -> Budget {
        let decoding: u64 = decoding.map(|position| self.cost.work(position, 1)).sum();
        let time = if decoding == 0 { STEP_ALONE } else { STEP_BESIDE_STREAMS };
        let work = ((self.speed * time.as_secs_f64()) as u64).saturating_sub(decoding);
        Budget { cost: self.cost, work: work.max(self.least()), is_whole: true }
    }

    /// Learns from a step with prompt tokens. A slower step counts at once, and a faster one by half.
    pub fn measured(&mut self, work: u64, took: Duration) {
        // A small step mostly waits for the weights, which says nothing about a large one.
        if work >= self.least() / 2 {
            let speed = work as f64 / took.as_secs_f64().max(1e-6);
            self.speed = speed.min(f64::midpoint(speed, self.speed));
        }
    }

    fn least(&self) -> u64 {
        CHUNK_TOKENS_MIN * self.cost.per_token
    }
}

impl Budget {
    /// Takes up to `wanted` tokens from the position `from` on. The first prompt gets at least one.
    pub fn take(&mut self, from: usize, wanted: usize) -> usize {
        let fitting = (1..=wanted).take_while(|count| self.cost.work(from, *count) <= self.work).count();
        let count = fitting.max(usize::from(self.is_whole)).min(wanted);
        // The rest is not for a later prompt, which would overtake this one.
        self.work = if count < wanted { 0 } else { self.work.saturating_sub(self.cost.work(from, count)) };
        self.is_whole &= count == 0;
        count
    }

    pub fn is_spent(&self) -> bool {
        self.work < self.cost.per_token
    }
}

/// Leaves room for an estimate that is wrong by half, before a stream pauses for 300 ms.
const STEP_BESIDE_STREAMS: Duration = Duration::from_millis(120);
/// No stream waits for such a step, but new requests do.
const STEP_ALONE: Duration = Duration::from_secs(1);
/// Reading the weights takes as long as computing several tokens. With smaller chunks, a model that needs the whole
/// time for one token would hardly get on with its prompts.
const CHUNK_TOKENS_MIN: u64 = 16;
/// One slow core.
const FIRST_SPEED: f64 = 4e9;

#[cfg(test)]
mod tests {
    use super::*;

    /// SmolLM2-135M.
    const COST: Cost = Cost { per_token: 106_000_000, per_position: 34_560 };

    /// The durations of the steps for a prompt, on a host where attention is half as fast as the estimate.
    fn steps(pace: &mut Pace, mut from: usize, streams: usize) -> Vec<f64> {
        let real = Cost { per_position: 2 * COST.per_position, ..COST };
        let mut all = Vec::new();
        while from < 8000 {
            let count = pace.budget(std::iter::repeat_n(100, streams)).take(from, 8000 - from);
            let work = |cost: Cost| cost.work(from, count) + streams as u64 * cost.work(100, 1);
            let took = 0.015 + work(real) as f64 / 40e9;
            pace.measured(work(COST), Duration::from_secs_f64(took));
            all.push(took);
            from += count;
        }
        all
    }

    #[test]
    fn steps_keep_their_time_at_any_depth() {
        let mut pace = Pace::new(COST);
        // The second prompt begins deep in the cache, after the first has left a speed.
        for (from, streams, wanted) in [(0, 4, 0.12), (7000, 1, 0.12), (0, 0, 1.0)] {
            let steps = steps(&mut pace, from, streams);
            let mean = steps.iter().sum::<f64>() / steps.len() as f64;
            assert!(steps.iter().all(|took| *took < 2.0 * wanted) && mean > 0.8 * wanted, "{steps:?}");
        }
    }

    #[test]
    fn a_prompt_goes_on_however_slow_the_host_is() {
        let mut pace = Pace::new(COST);
        pace.measured(COST.work(0, 100), Duration::from_secs(1000));
        assert_eq!(pace.budget([5].into_iter()).take(0, 100), 15);
        let mut budget = pace.budget([5].into_iter());
        assert_eq!((budget.take(1_000_000, 100), budget.take(0, 100)), (1, 0));
    }
}
