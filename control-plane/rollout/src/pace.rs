//! Knows how long the old version takes, so that both versions are measured against the same line.

use std::collections::VecDeque;
use std::time::Duration;

/// The latest times of the old version, for requests of one kind and size.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    times: VecDeque<Duration>,
    added: usize,
    usual_max: Option<Duration>,
}

impl Pace {
    /// `None` until enough is known.
    pub(crate) fn is_slow(&self, time: Duration, slowdown_percent: u32) -> Option<bool> {
        self.usual_max.map(|usual| time > beyond(usual, slowdown_percent))
    }

    pub(crate) fn beyond_all(&self, slowdown_percent: u32) -> Option<Duration> {
        self.times.iter().max().map(|longest| beyond(*longest, slowdown_percent))
    }

    pub(crate) fn is_full(&self) -> bool {
        self.added >= TIMES_MAX
    }

    pub(crate) fn add(&mut self, time: Duration) {
        self.times.truncate(TIMES_MAX - 1);
        self.times.push_front(time);
        self.added += 1;
        if self.added.is_multiple_of(SORTED_EVERY) {
            let mut times = Vec::from(self.times.clone());
            self.usual_max = Some(*times.select_nth_unstable(self.times.len() * 95 / 100).1);
        }
    }
}

fn beyond(time: Duration, slowdown_percent: u32) -> Duration {
    time.saturating_mul(slowdown_percent.saturating_add(100)) / 100 + UNNOTICED
}

const TIMES_MAX: usize = 200;
const SORTED_EVERY: usize = 20;
/// Without it, the jitter of a fast engine would count.
const UNNOTICED: Duration = Duration::from_millis(100);
