//! Learns how many requests an engine runs at once.
//!
//! Engines do not report that. But one that has a queue runs as many as it can. A queue can also be brief, while long
//! prompts are computed, so the number is confirmed only when it is seen twice. Until then, and again when it is old,
//! batch requests go beyond it to find out.

use crate::liveness::Observation;
use std::time::Duration;
use types::Monotonic;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Capacity {
    slots: u32,
    confirmed_at: Option<Monotonic>,
    /// The requests that ran at the last observation, if others waited.
    with_queue: Option<u32>,
    /// Requests of other edges and clients at the last two observations.
    others: [u32; 2],
    /// Observations in a row without metrics.
    missed: u32,
}

/// What is known of the slots of an engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Slots {
    /// It has no metrics.
    Unknown,
    Confirmed(u32),
    /// Requests are sent `up_to` a greater number. `likely` is set if a queue has been seen at that one.
    Probing {
        up_to: u32,
        likely: Option<u32>,
    },
}

impl Default for Capacity {
    fn default() -> Self {
        Self {
            slots: SLOTS_AT_FIRST,
            confirmed_at: None,
            with_queue: None,
            others: [0; 2],
            missed: MISSED_MAX,
        }
    }
}

impl Capacity {
    /// `is_quiet` means that only batch requests use the engine, so that a queue there does no harm.
    pub(crate) fn slots(&self, is_quiet: bool, now: Monotonic) -> Slots {
        let Self { slots, .. } = *self;
        let age_max = if is_quiet { QUIET_AGE_MAX } else { AGE_MAX };
        match self.confirmed_at {
            _ if self.missed >= MISSED_MAX => Slots::Unknown,
            Some(at) if now.since(at) < age_max => Slots::Confirmed(slots),
            None if self.with_queue.is_none() => Slots::Probing { up_to: 2 * slots, likely: None },
            _ => Slots::Probing { up_to: slots + slots / 4 + 2, likely: Some(slots) },
        }
    }

    /// A request of this edge that has just ended looks like one of another, but only once.
    pub(crate) fn others(&self) -> u32 {
        self.others[0].min(self.others[1])
    }

    /// `in_flight` are this edge's requests there.
    pub(crate) fn observe(&mut self, seen: &Observation, in_flight: u32, is_quiet: bool, now: Monotonic) {
        let Some((running, waiting)) = seen.running.zip(seen.waiting) else {
            (self.missed, self.others) = (self.missed.saturating_add(1), [0; 2]);
            return;
        };
        let is_confirmed = matches!(self.slots(is_quiet, now), Slots::Confirmed(_));
        // Where memory is the limit, the number varies a little.
        let is_near = |slots: u32| running.abs_diff(slots) <= slots / 8;
        let is_as_confirmed = self.confirmed_at.is_some() && is_near(self.slots);
        let with_queue = (waiting > 0 && running > 0).then_some(running);
        let before = std::mem::replace(&mut self.with_queue, with_queue);
        if with_queue.is_some() && (is_as_confirmed || before.is_some_and(is_near)) {
            (self.slots, self.confirmed_at) = (running, Some(now));
        } else if running > self.slots && !is_as_confirmed || with_queue.is_some() && !is_confirmed {
            (self.slots, self.confirmed_at) = (running, None);
        } else if waiting == 0 && self.confirmed_at.is_none() {
            // Short requests, and engines that update their metrics rarely, show fewer than there are.
            self.slots = self.slots.max(in_flight);
        }
        self.others = [self.others[1], seen.others(in_flight)];
        self.missed = 0;
    }
}

/// Doubles each second while there is no queue.
const SLOTS_AT_FIRST: u32 = 4;
/// A number that is too low costs batch requests their throughput for this long. Each test of it can delay other requests
/// for a second.
const AGE_MAX: Duration = Duration::from_secs(120);
const QUIET_AGE_MAX: Duration = Duration::from_secs(30);
/// A busy engine may answer late for some seconds.
const MISSED_MAX: u32 = 30;
