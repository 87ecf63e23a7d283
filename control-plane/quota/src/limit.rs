//! What a limit is: how much it allows, and how its credit is issued.

use crate::{CREDIT_MAX, Credit, UNIT, units};
use types::intent::{Limit, Limits};
pub use types::{LimitId, Subject};
use types::{Month, UnixMs};

/// How much a limit allows, and how its credit is issued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LimitSpec {
    pub kind: Kind,
    /// What is issued each minute. For a day or month, the rate that would use it up evenly, which can be less than a
    /// unit.
    pub per_minute: Credit,
    /// The most credit that can exist at once.
    pub capacity: Credit,
    /// False for a small limit, whose credit is issued and kept in one place only.
    pub is_split: bool,
    /// When its tenant or key was created. Only allocators need to know.
    pub created: Option<UnixMs>,
}

/// How a limit's credit is issued and given back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Requests or tokens per minute: a bucket that is refilled as time passes.
    Rate,
    /// Concurrent requests: slots, which requests give back when they end.
    Concurrency,
    /// An amount for one day or month, drawn from the ledger. Credit of another window is worth nothing.
    Period { window: u32 },
}

impl LimitSpec {
    /// The limit as configured, on the day of `now`; `None` if there is none.
    pub fn from_limits(limits: &Limits, limit: Limit, now: UnixMs) -> Option<Self> {
        let amount = limits.get(limit)?;
        Some(match limit {
            Limit::RequestsPerMinute | Limit::TokensPerMinute => {
                Self::new(limit, amount, limits.burst_seconds.unwrap_or(Limits::BURST_SECONDS))
            }
            Limit::ConcurrentRequests => Self::concurrency(amount),
            Limit::TokensPerDay => Self::period(units(amount), Window::day(now), DAY_SPLIT_MIN),
            Limit::BudgetPerMonth => {
                let nanos = Credit::try_from(limits.budget_at(now)?.0).unwrap_or(CREDIT_MAX).min(CREDIT_MAX);
                Self::period(nanos, Window::month(now), MONTH_SPLIT_MIN)
            }
        })
    }

    /// The bucket holds `burst_seconds` of the rate, and at least one request.
    pub fn new(limit: Limit, per_minute: u64, burst_seconds: u32) -> Self {
        let capacity = i128::from(per_minute) * i128::from(burst_seconds) * i128::from(UNIT) / 60;
        let capacity = Credit::try_from(capacity).unwrap_or(CREDIT_MAX).clamp(UNIT, CREDIT_MAX);
        let is_split = capacity >= split_min(limit);
        Self { kind: Kind::Rate, per_minute: units(per_minute), capacity, is_split, created: None }
    }

    /// A limit of `count` requests at once.
    pub fn concurrency(count: u64) -> Self {
        let capacity = units(count);
        let is_split = capacity >= split_min(Limit::ConcurrentRequests);
        Self { kind: Kind::Concurrency, per_minute: 0, capacity, is_split, created: None }
    }

    fn period(capacity: Credit, window: Window, split_min: Credit) -> Self {
        let per_minute = capacity / Credit::from(window.minutes.max(1));
        Self { kind: window.kind(), per_minute, capacity, is_split: capacity >= split_min, created: None }
    }

    pub fn is_concurrency(&self) -> bool {
        self.kind == Kind::Concurrency
    }

    /// Whether the edges of a region may keep its credit in a shared bucket.
    pub fn can_be_shared(&self) -> bool {
        self.is_split && self.kind == Kind::Rate
    }

    pub fn is_rate(&self) -> bool {
        self.kind == Kind::Rate
    }

    /// Whether it is a limit per minute whose whole bucket is at the leader.
    pub fn is_small_rate(&self) -> bool {
        self.is_rate() && !self.is_split
    }

    pub fn is_period(&self) -> bool {
        matches!(self.kind, Kind::Period { .. })
    }
}

/// A day or a month in UTC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Window {
    /// Days since 1970, or months since the year 0.
    pub number: u32,
    pub minutes: u32,
    pub ends: UnixMs,
}

impl Window {
    /// The kind of its limits.
    pub fn kind(self) -> Kind {
        Kind::Period { window: self.number }
    }

    /// The window of a daily or monthly limit.
    pub fn for_limit(limit: Limit, now: UnixMs) -> Option<Self> {
        match limit {
            Limit::TokensPerDay => Some(Self::day(now)),
            Limit::BudgetPerMonth => Some(Self::month(now)),
            Limit::RequestsPerMinute | Limit::TokensPerMinute | Limit::ConcurrentRequests => None,
        }
    }

    /// Its first hour, counted from 1970.
    pub fn since_hour(&self) -> u32 {
        let ends = u32::try_from(self.ends.0 / HOUR_MS).unwrap_or(u32::MAX);
        ends.saturating_sub(self.minutes / 60)
    }

    pub fn day(now: UnixMs) -> Self {
        let number = now.0 / DAY_MS;
        Self {
            number: u32::try_from(number).unwrap_or(u32::MAX),
            minutes: 24 * 60,
            ends: UnixMs((number + 1).saturating_mul(DAY_MS)),
        }
    }

    pub fn month(now: UnixMs) -> Self {
        let month = Month::at(now);
        let (begins, ends) = (month.first_day(), month.next().first_day());
        Self {
            number: month.0,
            minutes: u32::try_from((ends - begins) * 24 * 60).unwrap_or(u32::MAX),
            ends: UnixMs(ends.saturating_mul(DAY_MS)),
        }
    }
}

/// 100,000 tokens are some hundreds of usual requests. Credit of a smaller limit is not taken ahead of its use.
const DAY_SPLIT_MIN: Credit = 100_000 * UNIT;
/// One unit of the currency also pays for some hundreds of usual requests.
const MONTH_SPLIT_MIN: Credit = 1_000_000_000;
const HOUR_MS: u64 = 60 * 60 * 1_000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// The smallest bucket whose credit is issued in several places. Parts of a smaller one would be too small for a
/// request.
fn split_min(limit: Limit) -> Credit {
    match limit {
        // Some ten usual requests.
        Limit::TokensPerMinute => units(20_000),
        _ => units(60),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn days_and_months_follow_the_calendar() {
        let at = |seconds: u64| UnixMs(seconds * 1_000);
        // As `date -u -d @…` prints them: 2024-02-29T23:59:59, 2024-03-01, 2026-11-21T05:00, 2100-02-28, 1970-01-01.
        for (seconds, year, month, days) in [
            (1_709_251_199, 2024, 2, 29),
            (1_709_251_200, 2024, 3, 31),
            (1_795_237_200, 2026, 11, 30),
            (4_107_456_000, 2100, 2, 28),
            (0, 1970, 1, 31),
        ] {
            let window = Window::month(at(seconds));
            assert_eq!((window.number, window.minutes), (year * 12 + month - 1, days * 24 * 60), "{seconds}");
            assert_eq!(Window::month(window.ends).number, window.number + 1);
            assert_eq!(Window::month(UnixMs(window.ends.0 - 1)).number, window.number);
        }
        assert_eq!(Window::day(at(1_709_251_199)).number + 1, Window::day(at(1_709_251_200)).number);
        // 1 November 2026.
        assert_eq!(Window::month(at(1_795_237_200)).since_hour(), 1_793_491_200 / 3_600);
        assert_eq!(Window::day(at(1_709_251_200)).since_hour(), 1_709_251_200 / 3_600);
        let never = Window::month(UnixMs(u64::MAX));
        assert!(never.number > 0 && Window::day(UnixMs(u64::MAX)).number > 0);
    }

    #[test]
    fn the_smallest_and_the_largest_limit_have_a_bucket() {
        let one = LimitSpec::new(Limit::RequestsPerMinute, 1, 1);
        assert_eq!((one.capacity, one.is_split), (UNIT, false));
        assert_eq!(LimitSpec::new(Limit::TokensPerMinute, u64::MAX, u32::MAX).capacity, CREDIT_MAX);
        assert_eq!(LimitSpec::new(Limit::RequestsPerMinute, 600, 10).capacity, units(100));
    }
}
