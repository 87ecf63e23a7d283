//! The engine's load: updated by the step loop, reported to the agent.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};
use types::{LoadFrame, LoadState};

/// The values are read one by one, so a frame may mix two neighbouring steps. That does not matter for routing.
#[derive(Debug)]
pub struct Load {
    boot: u64,
    slots: usize,
    sequence: AtomicU64,
    running: AtomicUsize,
    uncomputed_tokens: AtomicUsize,
    kv_free_tokens: AtomicUsize,
    step_us: Mean,
    prefill_rate: Mean,
    decode_rate: Mean,
    epoch: Instant,
    /// When the current step last made progress, in microseconds since `epoch` plus one; 0 between steps.
    progress: AtomicU64,
}

/// The scheduler's state after a step.
#[derive(Debug, Clone, Copy)]
pub struct SchedulerState {
    pub running: usize,
    pub uncomputed_tokens: usize,
    pub kv_free_tokens: usize,
}

/// A moving mean; 0 before the first value. Only one thread may write it.
#[derive(Debug, Default)]
struct Mean(AtomicU64);

impl Load {
    /// `boot` is random, so that readers notice a restart.
    pub fn new(boot: u64, slots: usize, kv_tokens: usize) -> Self {
        Self {
            boot,
            slots,
            sequence: AtomicU64::new(0),
            running: AtomicUsize::new(0),
            uncomputed_tokens: AtomicUsize::new(0),
            kv_free_tokens: AtomicUsize::new(kv_tokens),
            step_us: Mean::default(),
            prefill_rate: Mean::default(),
            decode_rate: Mean::default(),
            epoch: Instant::now(),
            progress: AtomicU64::new(0),
        }
    }

    /// A step has begun, or has finished a layer.
    pub fn progressed(&self) {
        self.progress.store(self.epoch.elapsed().as_micros() as u64 + 1, Relaxed);
    }

    /// How long the current step has made no progress.
    pub fn stalled_for(&self) -> Option<Duration> {
        let last = self.progress.load(Relaxed).checked_sub(1)?;
        Some(self.epoch.elapsed().saturating_sub(Duration::from_micros(last)))
    }

    pub fn update(&self, state: SchedulerState) {
        self.running.store(state.running, Relaxed);
        self.uncomputed_tokens.store(state.uncomputed_tokens, Relaxed);
        self.kv_free_tokens.store(state.kv_free_tokens, Relaxed);
    }

    /// A step without any response has ended. Its duration is not reported, because edges expect a slot to be taken
    /// for dozens of steps.
    pub fn rested(&self) {
        self.progress.store(0, Relaxed);
    }

    /// `took` includes the wait for the minimum duration of a step.
    pub fn stepped(&self, took: Duration, decoded: usize) {
        self.rested();
        let seconds = took.as_secs_f64().max(1e-6);
        self.step_us.add(seconds * 1e6);
        if decoded > 0 {
            self.decode_rate.add(decoded as f64 / seconds);
        }
    }

    /// `is_full` says that the step had no room for more prompt tokens.
    pub fn prefilled(&self, took: Duration, tokens: usize, is_full: bool) {
        // A short prompt takes a whole step too, which says nothing about the speed of long ones.
        if is_full || tokens >= PREFILL_MEASURED_MIN {
            self.prefill_rate.add(tokens as f64 / took.as_secs_f64().max(1e-6));
        }
    }

    pub fn running(&self) -> usize {
        self.running.load(Relaxed)
    }

    pub fn kv_free_tokens(&self) -> usize {
        self.kv_free_tokens.load(Relaxed)
    }

    /// The estimated time to compute the prompts that wait now; zero if nothing was measured.
    pub fn queue_wait(&self) -> Duration {
        let rate = self.prefill_rate.get();
        let seconds = if rate > 0.0 { self.uncomputed_tokens.load(Relaxed) as f64 / rate } else { 0.0 };
        Duration::from_secs_f64(seconds.min(QUEUE_WAIT_SECONDS_MAX))
    }

    /// A new frame, for `accepted` requests that were admitted and have not ended.
    pub fn frame(&self, state: LoadState, accepted: usize) -> LoadFrame {
        // One request can run several inputs.
        let running = self.running().min(accepted);
        LoadFrame {
            boot: self.boot,
            sequence: self.sequence.fetch_add(1, Relaxed) + 1,
            state,
            replicas: u32::from(state == LoadState::Serving),
            slots: self.slots as u32,
            running: running as u32,
            queued: accepted.saturating_sub(running) as u32,
            queued_prefill_tokens: self.uncomputed_tokens.load(Relaxed) as u64,
            kv_free_tokens: self.kv_free_tokens() as u64,
            gpu_free_mib: 0,
            step_us: self.step_us.get() as u32,
            prefill_tokens_per_s: self.prefill_rate.get() as u32,
            decode_tokens_per_s: self.decode_rate.get() as u32,
        }
    }
}

impl Mean {
    fn add(&self, value: f64) {
        let mean = self.get();
        let next = if mean == 0.0 { value } else { mean + WEIGHT * (value - mean) };
        self.0.store(next.to_bits(), Relaxed);
    }

    fn get(&self) -> f64 {
        f64::from_bits(self.0.load(Relaxed))
    }
}

/// The weight of the newest value, so that the mean covers about ten steps.
const WEIGHT: f64 = 0.1;
/// Steps with fewer prompt tokens do not count for the speed of prompts.
const PREFILL_MEASURED_MIN: usize = 128;
/// Longer estimates are too uncertain.
const QUEUE_WAIT_SECONDS_MAX: f64 = 60.0;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_follow_the_steps_that_did_the_work() {
        let load = Load::new(7, 8, 1024);
        load.progressed();
        assert!(load.stalled_for().is_some());
        load.prefilled(Duration::from_millis(10), 200, false);
        load.stepped(Duration::from_millis(10), 0);
        assert_eq!(load.stalled_for(), None);
        // The prompt is too short to count.
        load.prefilled(Duration::from_millis(20), 6, false);
        load.stepped(Duration::from_millis(20), 4);
        load.update(SchedulerState { running: 3, uncomputed_tokens: 50_000, kv_free_tokens: 64 });
        let frame = load.frame(LoadState::Serving, 5);
        assert_eq!((frame.prefill_tokens_per_s, frame.decode_tokens_per_s), (20_000, 200));
        assert_eq!((frame.step_us, frame.running, frame.queued), (11_000, 3, 2));
        assert_eq!((frame.boot, frame.sequence, load.frame(LoadState::Serving, 0).sequence), (7, 1, 2));
        assert_eq!(load.queue_wait(), Duration::from_millis(2_500));
    }
}
