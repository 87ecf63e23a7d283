//! Exponential backoff.

use std::time::Duration;

/// Delays that double from `first` up to `max`.
#[derive(Debug, Clone, Copy)]
pub struct Backoff {
    pub first: Duration,
    pub max: Duration,
}

impl Backoff {
    /// The delay before retry number `retry`, counted from 0.
    pub fn delay(self, retry: u32) -> Duration {
        self.first.saturating_mul(2_u32.saturating_pow(retry)).min(self.max)
    }

    /// The same with [`jitter`].
    pub fn jittered(self, retry: u32, random: u32) -> Duration {
        jitter(self.delay(retry), random)
    }
}

/// Between half of `delay` and all of it, so that clients that failed together do not retry together.
pub fn jitter(delay: Duration, random: u32) -> Duration {
    delay / 2 + (delay / 2).mul_f64(f64::from(random) / f64::from(u32::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_maximum_and_jitter_takes_off_at_most_half() {
        let backoff = Backoff { first: Duration::from_millis(200), max: Duration::from_secs(1) };
        let delays = [0, 1, 2, 3, u32::MAX].map(|retry| backoff.delay(retry).as_millis());
        assert_eq!(delays, [200, 400, 800, 1000, 1000]);
        assert_eq!([0, u32::MAX].map(|random| backoff.jittered(1, random).as_millis()), [200, 400]);
    }
}
