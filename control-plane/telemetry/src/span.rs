//! A number of failures, with the times of the first and the last.

use std::time::Duration;
use types::Monotonic;

#[derive(Clone, Copy)]
pub(crate) struct Span {
    pub(crate) first: Monotonic,
    pub(crate) last: Monotonic,
    pub(crate) count: u64,
}

impl Span {
    pub(crate) fn new(now: Monotonic) -> Self {
        Self { first: now, last: now, count: 0 }
    }

    pub(crate) fn add(&mut self, count: u64, now: Monotonic) {
        self.last = now;
        self.count = self.count.saturating_add(count);
    }

    /// The silence after which the failures count as ended. Without requests, nobody knows whether they have.
    pub(crate) fn overdue_after(&self) -> Duration {
        self.last.since(self.first).mul_f64(5.0 / self.count.max(1) as f64).clamp(QUIET_MIN, QUIET_MAX)
    }
}

pub(crate) const QUIET_MIN: Duration = Duration::from_secs(10);
pub(crate) const QUIET_MAX: Duration = Duration::from_secs(300);
