//! A voter's copy of the levels that small limits per minute have at the leader.
//!
//! A level is expressed as the time for which an empty bucket would have been refilled. So a copy needs no knowledge of
//! the limits, and follows their refills without messages.

use crate::limit::{LimitId, LimitSpec};
use std::collections::BTreeMap;
use std::time::Duration;
use types::UnixMs;

/// Levels, as a message carries them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Levels {
    /// Counts the changes of one leader.
    pub number: u64,
    /// For how long each bucket has been refilled.
    pub limits: Vec<(LimitId, Duration)>,
    /// `None` if `limits` has only what changed.
    pub unlisted: Option<Unlisted>,
}

/// The level of all limits that are not listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unlisted {
    pub refilled: Duration,
    /// The buckets of tenants and keys that were created later are full.
    pub new_after: UnixMs,
}

/// For each bucket, the time at which any bucket of that level is full.
#[derive(Debug, Clone)]
pub(crate) struct Mirror {
    limits: BTreeMap<LimitId, Duration>,
    unlisted: Duration,
    new_after: UnixMs,
}

impl Mirror {
    pub(crate) fn new(Unlisted { refilled, new_after }: Unlisted, now: Duration) -> Self {
        Self { limits: BTreeMap::new(), unlisted: full_at(refilled, now), new_after }
    }

    /// `None` if `levels` has only changes.
    pub(crate) fn from_levels(levels: &Levels, now: Duration) -> Option<Self> {
        let mut mirror = Self::new(levels.unlisted?, now);
        mirror.update(&levels.limits, now);
        Some(mirror)
    }

    pub(crate) fn update(&mut self, limits: &[(LimitId, Duration)], now: Duration) {
        self.limits.extend(limits.iter().map(|(limit, refilled)| (limit.clone(), full_at(*refilled, now))));
    }

    /// Keeps the lower level of each limit.
    #[must_use]
    pub(crate) fn merge(mut self, other: Self) -> Self {
        for (limit, full_at) in &mut self.limits {
            *full_at = other.limits.get(limit).copied().unwrap_or(other.unlisted).max(*full_at);
        }
        for (limit, full_at) in other.limits {
            self.limits.entry(limit).or_insert(full_at.max(self.unlisted));
        }
        let (unlisted, new_after) = (self.unlisted.max(other.unlisted), self.new_after.max(other.new_after));
        Self { unlisted, new_after, ..self }
    }

    /// For how long a bucket has been refilled at `now`.
    pub(crate) fn refilled(&self, limit: &LimitId, spec: &LimitSpec, now: Duration) -> Duration {
        match self.limits.get(limit) {
            Some(full_at) => refilled(*full_at, now),
            None if spec.created.is_some_and(|created| created > self.new_after) => FULL_AFTER,
            None => refilled(self.unlisted, now),
        }
    }

    /// All levels; `None` if they do not fit in a message.
    pub(crate) fn levels(&self, now: Duration) -> Option<Levels> {
        (self.limits.len() <= LIMITS_MAX).then(|| Levels {
            number: 0,
            limits: self.limits.iter().map(|(limit, at)| (limit.clone(), refilled(*at, now))).collect(),
            unlisted: Some(Unlisted { refilled: refilled(self.unlisted, now), new_after: self.new_after }),
        })
    }

    /// Drops the buckets that are full again.
    pub(crate) fn forget(&mut self, now: Duration) {
        self.limits.retain(|_, full_at| *full_at > now);
    }
}

fn full_at(refilled: Duration, now: Duration) -> Duration {
    now + FULL_AFTER.saturating_sub(refilled)
}

fn refilled(full_at: Duration, now: Duration) -> Duration {
    FULL_AFTER.saturating_sub(full_at.saturating_sub(now))
}

/// The longest burst.
const FULL_AFTER: Duration = Duration::from_secs(600);
/// With the longest names, these take most of a message of 16 MiB.
const LIMITS_MAX: usize = 40_000;
