//! How many nodes of a remote pool an edge needs: enough that its own requests make none much busier than the others.

use std::time::Duration;
use types::Monotonic;

/// It doubles at once, and halves only after a minute, because each change moves some conversations.
#[derive(Debug, Default)]
pub(crate) struct Width {
    doublings: u32,
    /// The most nodes that were needed since the last review.
    peak: usize,
    reviewed_at: Monotonic,
    used_at: Monotonic,
}

impl Width {
    pub(crate) fn get(&self) -> usize {
        NODES_MIN << self.doublings
    }

    pub(crate) fn note_use(&mut self, now: Monotonic) {
        self.used_at = now;
    }

    /// Makes room for one more than this edge's `own` requests, on nodes that have `slots` and run `others`.
    pub(crate) fn fit(&mut self, own: u64, others: u64, slots: u64, now: Monotonic) {
        // Where all nodes queue, more of them would shorten no wait.
        let free = slots.checked_sub(others).filter(|free| *free > 0).unwrap_or(u64::MAX);
        self.need((own + 1).div_ceil(free.min(others / 4 + 1)) as usize, now);
    }

    /// All its nodes queue, be it with the requests of other edges.
    pub(crate) fn look_further(&mut self, now: Monotonic) {
        self.need(UNLUCKY_MAX.min(2 * self.get()), now);
    }

    fn need(&mut self, needed: usize, now: Monotonic) {
        self.peak = self.peak.max(needed);
        while self.get() < needed {
            (self.doublings, self.reviewed_at) = (self.doublings + 1, now);
        }
    }

    /// How many nodes to keep, if it is time to let some go.
    pub(crate) fn review(&mut self, has_requests: bool, now: Monotonic) -> Option<usize> {
        if !has_requests && now.since(self.used_at) > KEPT {
            *self = Self::default();
            return Some(0);
        }
        if now.since(self.reviewed_at) <= KEPT {
            return None;
        }
        self.doublings = self.doublings.saturating_sub((2 * self.peak <= self.get()).into());
        (self.peak, self.reviewed_at) = (0, now);
        Some(self.get())
    }
}

/// One to send to, and one for when that fails.
const NODES_MIN: usize = 2;
/// If this many queue, so does the region.
const UNLUCKY_MAX: usize = 8;
const KEPT: Duration = Duration::from_secs(60);
