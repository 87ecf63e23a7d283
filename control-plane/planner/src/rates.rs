//! Learns what a replica can do. Capacity is counted in slots, since all engines report running and waiting requests.
//!
//! By Little's law, the busy slots divided by the requests that start per second are the time that a request holds one.
//! That includes prompt and output, whatever their lengths are, but not the wait in a queue: overload does not inflate it.

use crate::forecast::Mean;
use std::collections::VecDeque;
use std::time::Duration;
use types::fleet::Occupancy;
use types::intent::Learned;

#[derive(Debug, Default)]
pub(crate) struct Rates {
    busy: Mean,
    started: Mean,
    running_before: Option<u32>,
    /// Requests that the estimate rests on, up to the number that makes it count.
    evidence: f64,
    /// It has an earlier leader's estimate, which is better than one from a few requests.
    has_inherited: bool,
    request_seconds: Option<f64>,
}

/// How many requests a replica on one kind of hardware runs before others have to wait.
#[derive(Debug, Default)]
pub(crate) struct SlotEstimate {
    /// `None` until a replica was seen to be full.
    pub(crate) slots: Option<f64>,
    saturated_for: Duration,
}

/// The last start times in one region.
#[derive(Debug, Default)]
pub(crate) struct Starts(VecDeque<Duration>);

impl Rates {
    /// Continues from what an earlier leader has learned.
    pub(crate) fn new(stored: Learned) -> Self {
        let request_seconds = stored.request_ms.map(|ms| f64::from(ms) / 1000.0);
        Self { request_seconds, has_inherited: request_seconds.is_some(), ..Self::default() }
    }

    pub(crate) fn learn(&mut self, running: u32, served_per_second: f64, has_batch: bool, elapsed: Duration) {
        // Engines do not tell the lines of a batch from the requests that replicas are sized for.
        if has_batch && self.request_seconds.is_some() {
            self.running_before = None;
        } else {
            self.learn_seconds(running, served_per_second, elapsed);
        }
    }

    fn learn_seconds(&mut self, running: u32, served_per_second: f64, elapsed: Duration) {
        // The requests that a new leader finds have not all just begun.
        let begun = f64::from(running) - f64::from(self.running_before.replace(running).unwrap_or(running));
        let started = served_per_second + begun / elapsed.as_secs_f64();
        // Idle time must not make it forget.
        if running > 0 || started != 0.0 {
            self.busy.add(running.into(), elapsed, WINDOW);
            self.started.add(started, elapsed, WINDOW);
            self.evidence = (self.evidence + started * elapsed.as_secs_f64()).min(EVIDENCE_MIN);
        }
        let counts = !self.has_inherited || self.evidence >= EVIDENCE_MIN;
        if counts && self.started.get() > 0.0 && self.busy.get() > 0.0 {
            self.request_seconds = Some((self.busy.get() / self.started.get()).min(REQUEST_SECONDS_MAX));
        }
    }

    pub(crate) fn request_seconds(&self) -> Option<f64> {
        self.request_seconds
    }
}

impl SlotEstimate {
    pub(crate) fn new(stored: Learned) -> Self {
        Self { slots: stored.slots.map(f64::from), ..Self::default() }
    }

    /// An engine that lets requests wait runs as many as it can, for example because its KV cache is full.
    pub(crate) fn learn<'a>(
        &mut self,
        engines: impl Iterator<Item = &'a Occupancy> + Clone,
        elapsed: Duration,
    ) {
        let engines = || engines.clone().filter(|engine| engine.running > 0);
        let most = engines().map(|engine| f64::from(engine.running)).fold(0.0, f64::max);
        let full: Vec<f64> = engines().filter(|it| it.queued > 0).map(|it| it.running.into()).collect();
        // In a large fleet, some request always waits for the next step of its engine.
        let is_saturated = !full.is_empty() && full.len() * 2 >= engines().count();
        self.saturated_for = if is_saturated { self.saturated_for + elapsed } else { Duration::ZERO };
        let seen = match self.slots {
            _ if self.saturated_for >= SATURATED_MIN => full.iter().sum::<f64>() / full.len() as f64,
            // An engine has shown that the estimate is plainly wrong.
            Some(slots) if most >= 2.0 * slots => return self.slots = Some(most),
            Some(slots) if most > slots => most,
            _ => return,
        };
        let step = (elapsed.as_secs_f64() / SLOTS_WINDOW.as_secs_f64()).min(1.0);
        self.slots = Some(self.slots.map_or(seen, |slots| slots + (seen - slots) * step));
    }
}

impl Starts {
    pub(crate) fn add(&mut self, took: Duration) {
        if self.0.len() == STARTS_KEPT {
            self.0.pop_front();
        }
        self.0.push_back(took);
    }

    /// The median: the first start on a node may have been a download.
    pub(crate) fn usual(&self) -> Option<Duration> {
        let mut sorted = Vec::from(self.0.clone());
        sorted.sort_unstable();
        sorted.get(sorted.len().checked_sub(1)? / 2).copied()
    }
}

const WINDOW: Duration = Duration::from_secs(300);
const EVIDENCE_MIN: f64 = 20.0;
/// A counter that stands still must not make requests seem endless.
const REQUEST_SECONDS_MAX: f64 = 3_600.0;
/// A long prefill or a warm-up keeps requests waiting for some seconds too.
const SATURATED_MIN: Duration = Duration::from_secs(10);
const SLOTS_WINDOW: Duration = Duration::from_secs(30);
const STARTS_KEPT: usize = 9;

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn the_time_of_a_request_is_learned_under_load_and_kept_while_idle() {
        let mut rates = Rates::new(Learned { request_ms: Some(3_000), ..Learned::default() });
        let mut after = |seconds, running, served_per_second| {
            (0..seconds).for_each(|_| rates.learn_seconds(running, served_per_second, SECOND));
            rates.request_seconds().map(f64::round)
        };
        assert_eq!(after(3, 40, 5.0), Some(3.0), "15 requests do not outweigh the last leader");
        assert_eq!(after(2, 40, 5.0), Some(8.0));
        assert_eq!(after(900, 40, 5.0), Some(8.0));
        assert_eq!(after(1, 0, 40.0), Some(8.0));
        assert_eq!(after(7_200, 0, 0.0), Some(8.0));
        assert_eq!(after(7_200, 40, 0.0), Some(REQUEST_SECONDS_MAX), "the counter stands still");
    }

    #[test]
    fn slots_are_learned_only_while_most_engines_have_a_queue() {
        let mut estimate = SlotEstimate::default();
        let mut after = |seconds, engines: &[(u32, u32)]| {
            let engines: Vec<_> =
                engines.iter().map(|&(running, queued)| Occupancy { running, queued }).collect();
            (0..seconds).for_each(|_| estimate.learn(engines.iter(), SECOND));
            estimate.slots.map(f64::round)
        };
        assert_eq!(after(60, &[(9, 1), (9, 0), (9, 0)]), None);
        assert_eq!(after(9, &[(1, 2)]), None, "a long prefill");
        assert_eq!(after(1, &[(9, 0)]), None);
        assert_eq!(after(10, &[(20, 4), (24, 1), (0, 0)]), Some(22.0));
        assert_eq!(after(600, &[(3, 0)]), Some(22.0), "a calm engine says nothing about its limit");
        assert_eq!(after(600, &[(40, 0)]), Some(40.0), "prompts have become shorter");
        assert_eq!(after(1, &[(90, 0)]), Some(90.0), "it was plainly wrong");
    }

    #[test]
    fn one_slow_start_is_not_usual_and_old_ones_are_forgotten() {
        let mut starts = Starts::default();
        let mut after = |seconds: &[u32]| {
            seconds.iter().for_each(|seconds| starts.add(*seconds * SECOND));
            starts.usual().map(|usual| usual.as_secs())
        };
        assert_eq!(
            [after(&[]), after(&[900, 30]), after(&[30; 20]), after(&[70; 5])],
            [None, Some(30), Some(30), Some(70)]
        );
    }
}
