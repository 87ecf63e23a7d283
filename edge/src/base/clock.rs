//! The clock that the edge's decisions use. Nothing else reads the time for them.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use time::OffsetDateTime;
use types::{Monotonic, UnixMs};

#[derive(Debug, Clone, Copy)]
pub(crate) struct Clock {
    start: Instant,
}

impl Clock {
    pub(crate) fn start() -> Self {
        Self { start: Instant::now() }
    }

    pub(crate) fn now(&self) -> Monotonic {
        self.at(Instant::now())
    }

    pub(crate) fn at(&self, instant: Instant) -> Monotonic {
        Monotonic::default() + instant.saturating_duration_since(self.start)
    }

    pub(crate) fn uptime(&self) -> Duration {
        self.now().since(Monotonic::default())
    }

    /// The time of day, for records, for operators and for the expiry of keys.
    pub(crate) fn wall(&self) -> UnixMs {
        let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        UnixMs(u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX))
    }
}

/// A time as Anthropic's API writes it.
pub(crate) fn rfc3339(at: UnixMs) -> String {
    let at = OffsetDateTime::from_unix_timestamp((at.0 / 1000) as i64).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    let (hour, minute, second) = at.to_hms();
    format!("{}T{hour:02}:{minute:02}:{second:02}Z", at.date())
}
