//! Points in time as values. Pure code never reads a clock: its caller passes the time.
//!
//! [`UnixMs`] is for records, for people, and for deadlines that operators set. Durations are measured with [`Monotonic`].

use schemars::JsonSchema;
use std::ops::Add;
use std::time::Duration;

/// Microseconds since an arbitrary start, which each process chooses. Never goes back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Monotonic(u64);

impl Monotonic {
    pub fn from_micros(micros: u64) -> Self {
        Self(micros)
    }

    /// The time since `earlier`; zero if that is in the future.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Monotonic {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)))
    }
}

/// Wall time in milliseconds since 1970.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Hash,
    Ord,
    serde::Serialize,
    serde::Deserialize,
    JsonSchema,
)]
pub struct UnixMs(pub u64);

impl Add<Duration> for UnixMs {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)))
    }
}
