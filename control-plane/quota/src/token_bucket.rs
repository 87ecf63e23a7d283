//! A token bucket: credit that is issued as time passes, up to a capacity.

use crate::{CREDIT_MAX, Credit};
use std::time::Duration;

/// A level that rises at a fraction of a limit's rate. It is exact: what does not make a whole millionth is carried
/// over.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TokenBucket {
    pub level: Credit,
    at: Duration,
    carried: u64,
}

/// A part of a limit's rate and capacity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fraction {
    pub numerator: u32,
    pub denominator: u32,
}

impl Fraction {
    pub const NONE: Self = Self { numerator: 0, denominator: 1 };
    pub const ALL: Self = Self { numerator: 1, denominator: 1 };

    pub fn apply_to(self, amount: Credit) -> Credit {
        let amount = i128::from(amount) * i128::from(self.numerator) / i128::from(self.denominator.max(1));
        Credit::try_from(amount).unwrap_or(CREDIT_MAX)
    }
}

impl TokenBucket {
    pub fn with_level(level: Credit) -> Self {
        Self { level, ..Self::default() }
    }

    /// A bucket that started empty at time zero and was not used until `now`.
    pub fn refilled(per_minute: Credit, fraction: Fraction, ceiling: Credit, now: Duration) -> Self {
        let mut bucket = Self::default();
        bucket.refill(per_minute, fraction, ceiling, now);
        bucket
    }

    /// Refills from `at` on, and forgets what was due before.
    pub fn start_at(&mut self, at: Duration) {
        (self.at, self.carried) = (at, 0);
    }

    /// Adds what is due at `now`, but not above `ceiling`.
    pub fn refill(&mut self, per_minute: Credit, fraction: Fraction, ceiling: Credit, now: Duration) {
        let elapsed = now.saturating_sub(self.at).as_micros();
        self.at = self.at.max(now);
        let divisor = u128::from(fraction.denominator.max(1)) * MICROS_PER_MINUTE;
        let due = u128::from(per_minute.unsigned_abs())
            .saturating_mul(u128::from(fraction.numerator))
            .saturating_mul(elapsed)
            .saturating_add(self.carried.into());
        self.carried = u64::try_from(due % divisor).expect("the divisor is below 2^58");
        let issued = Credit::try_from(due / divisor).unwrap_or(CREDIT_MAX).min(CREDIT_MAX);
        if self.level.saturating_add(issued) >= ceiling {
            // A full bucket gains nothing, not even fractions.
            self.carried = 0;
        }
        self.level = self.level.saturating_add(issued).min(ceiling.max(self.level));
    }
}

/// How long it takes to issue `missing`; `None` if it never comes.
pub fn wait(missing: Credit, per_minute: Credit, fraction: Fraction) -> Option<Duration> {
    let rate = u128::from(per_minute.unsigned_abs()) * u128::from(fraction.numerator);
    if rate == 0 {
        return None;
    }
    let missing = u128::from(missing.max(0).unsigned_abs());
    let micros = missing * u128::from(fraction.denominator.max(1)) * MICROS_PER_MINUTE / rate;
    Some(Duration::from_micros(u64::try_from(micros).unwrap_or(u64::MAX).saturating_add(1)))
}

const MICROS_PER_MINUTE: u128 = 60_000_000;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{UNIT, units};

    #[test]
    fn refilling_in_steps_adds_as_much_as_refilling_once() {
        for seed in 0..200 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let (per_minute, fraction) = (
                rng.i64(1..100_000_000_000),
                Fraction { numerator: rng.u32(1..5), denominator: rng.u32(5..50) },
            );
            let (mut steps, mut now) = (TokenBucket::default(), Duration::ZERO);
            for _ in 0..1_000 {
                now += Duration::from_micros(rng.u64(0..200_000));
                steps.refill(per_minute, fraction, CREDIT_MAX, now);
            }
            assert_eq!(steps, TokenBucket::refilled(per_minute, fraction, CREDIT_MAX, now), "seed {seed}");
            let exact =
                u128::from(per_minute.unsigned_abs()) * now.as_micros() * u128::from(fraction.numerator)
                    / (MICROS_PER_MINUTE * u128::from(fraction.denominator));
            assert_eq!(steps.level.unsigned_abs(), u64::try_from(exact).unwrap(), "seed {seed}");
        }
    }

    #[test]
    fn a_full_bucket_gains_nothing_and_a_clock_that_goes_back_takes_nothing() {
        let second = Duration::from_secs(1);
        let mut bucket = TokenBucket::refilled(units(60), Fraction::ALL, units(5), second * 100);
        assert_eq!(bucket.level, units(5));
        bucket.level -= units(1);
        bucket.refill(units(60), Fraction::ALL, units(5), second * 50);
        assert_eq!(bucket.level, units(4));
        bucket.refill(units(60), Fraction::ALL, units(5), second * 101);
        assert_eq!(bucket.level, units(5));
        // Credit from elsewhere may raise the level above the ceiling.
        bucket.level = units(9);
        bucket.refill(units(60), Fraction::ALL, units(5), second * 200);
        assert_eq!(bucket.level, units(9));
    }

    #[test]
    fn waiting_takes_as_long_as_refilling() {
        let wait_of = wait(units(1), UNIT, Fraction { numerator: 1, denominator: 2 }).unwrap();
        let bucket =
            TokenBucket::refilled(UNIT, Fraction { numerator: 1, denominator: 2 }, CREDIT_MAX, wait_of);
        assert_eq!(bucket.level, units(1));
        assert_eq!(wait(units(1), UNIT, Fraction::NONE), None);
        assert!(wait(CREDIT_MAX, 1, Fraction::ALL).is_some());
    }
}
