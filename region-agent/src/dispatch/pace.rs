//! Measures how long requests use their slots, to estimate how long a new request would wait.

use std::time::Duration;

/// Means over the requests of one queue that have ended.
#[derive(Debug, Default)]
pub(super) struct Pace {
    slot_us: Mean,
    /// What a request costs its tenant.
    charge: Mean,
    output_tokens: Mean,
}

/// A moving mean of integers: of all values at first, then of about the latest [`Mean::WINDOW`].
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Mean {
    /// In 1/256, so that small steps are not lost.
    scaled: u64,
    count: u64,
}

impl Pace {
    pub(super) fn ended(&mut self, held: Duration, charge: u64, output_tokens: u64) {
        self.slot_us.add(micros(held));
        self.charge.add(charge);
        self.output_tokens.add(output_tokens);
    }

    /// How long a request waits that has `ahead` others before it at `slots` slots. `None` until enough was measured.
    pub(super) fn wait(&self, ahead: u64, slots: u64) -> Option<Duration> {
        let each = self.slot_us.get().filter(|_| self.slot_us.count >= SAMPLES_MIN)?;
        Some(Duration::from_micros(each.saturating_mul(ahead + 1) / slots.max(1)))
    }

    /// What a request costs a tenant.
    pub(super) fn charge(&self) -> u64 {
        self.charge.get().unwrap_or(1).max(1)
    }

    /// How long a response will be.
    pub(super) fn output_tokens(&self) -> u64 {
        self.output_tokens.get().unwrap_or(OUTPUT_TOKENS)
    }
}

impl Mean {
    const WINDOW: u64 = 32;

    pub(super) fn add(&mut self, value: u64) {
        self.count = self.count.saturating_add(1);
        let weight = self.count.min(Self::WINDOW);
        let value = value.min(VALUE_MAX) * 256;
        self.scaled = (self.scaled * (weight - 1) + value) / weight;
    }

    /// `None` before the first value.
    pub(super) fn get(&self) -> Option<u64> {
        (self.count > 0).then_some(self.scaled / 256)
    }

    pub(super) fn count(&self) -> u64 {
        self.count
    }
}

pub(super) fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// Minimum number of samples before the pace may reject a request.
pub(super) const SAMPLES_MIN: u64 = 8;
/// Assumed until a response has ended.
const OUTPUT_TOKENS: u64 = 256;
/// A week in microseconds; 32 of them in 1/256 fit.
const VALUE_MAX: u64 = 604_800_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mean_follows_and_never_overflows() {
        let mut mean = Mean::default();
        assert_eq!(mean.get(), None);
        [10, 20, 30].into_iter().for_each(|value| mean.add(value));
        assert_eq!(mean.get(), Some(20));
        (0..500).for_each(|_| mean.add(1000));
        assert!((999..=1000).contains(&mean.get().unwrap()));
        (0..500).for_each(|_| mean.add(u64::MAX));
        assert!(mean.get().unwrap() <= VALUE_MAX);
    }

    #[test]
    fn no_wait_is_estimated_before_enough_was_measured() {
        let mut pace = Pace::default();
        for _ in 0..SAMPLES_MIN {
            assert_eq!(pace.wait(0, 4), None);
            pace.ended(Duration::from_secs(2), 10, 5);
        }
        assert_eq!(pace.wait(0, 4), Some(Duration::from_millis(500)));
        assert_eq!(pace.wait(7, 4), Some(Duration::from_secs(4)));
    }
}
