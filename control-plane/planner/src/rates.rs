//! Learns what a replica can do. Capacity is counted in slots, since all engines report running and waiting requests.
//!
//! By Little's law, the busy slots divided by the requests that start per second are the time that a request holds one.
//! That includes prompt and output, whatever their lengths are, but not the wait in a queue: overload does not inflate it.

use crate::census::Site;
use crate::forecast::Mean;
use std::collections::VecDeque;
use std::time::Duration;
use types::intent::Learned;

#[derive(Debug, Default)]
pub(crate) struct Rates {
    busy: Mean,
    started: Mean,
    running_before: u32,
    /// Requests that the estimate rests on, up to the number that makes it count.
    evidence: f64,
    request_seconds: Option<f64>,
    slots: Option<f64>,
    saturated_for: Duration,
}

/// The last start times in one region.
#[derive(Debug, Default)]
pub(crate) struct Starts(VecDeque<Duration>);

impl Rates {
    /// Continues from what an earlier leader has learned.
    pub(crate) fn new(stored: Learned) -> Self {
        let request_seconds = stored.request_ms.map(|ms| f64::from(ms) / 1000.0);
        Self { request_seconds, slots: stored.slots.map(f64::from), ..Self::default() }
    }

    pub(crate) fn learn(&mut self, sites: &[Site<'_>], served_per_second: f64, elapsed: Duration) {
        let running: u32 = sites.iter().map(|site| site.load.running).sum();
        let begun = f64::from(running) - f64::from(std::mem::replace(&mut self.running_before, running));
        let started = served_per_second + begun / elapsed.as_secs_f64();
        // Idle time must not make it forget.
        if running > 0 || started != 0.0 {
            self.busy.add(running.into(), elapsed, WINDOW);
            self.started.add(started, elapsed, WINDOW);
            self.evidence = (self.evidence + started * elapsed.as_secs_f64()).min(EVIDENCE_MIN);
        }
        let counts = self.request_seconds.is_none() || self.evidence >= EVIDENCE_MIN;
        if counts && self.started.get() > 0.0 {
            self.request_seconds = Some((self.busy.get() / self.started.get()).min(REQUEST_SECONDS_MAX));
        }
        self.learn_slots(sites, elapsed);
    }

    /// An engine that lets requests wait runs as many as it can, for example because its KV cache is full.
    fn learn_slots(&mut self, sites: &[Site<'_>], elapsed: Duration) {
        let engines = || sites.iter().flat_map(|site| &site.engines).filter(|engine| engine.running > 0);
        let most = engines().map(|engine| f64::from(engine.running)).fold(0.0, f64::max);
        let full: Vec<f64> = engines().filter(|it| it.queued > 0).map(|it| it.running.into()).collect();
        // In a large fleet, some request always waits for the next step of its engine.
        let is_saturated = !full.is_empty() && full.len() * 2 >= engines().count();
        self.saturated_for = if is_saturated { self.saturated_for + elapsed } else { Duration::ZERO };
        let seen = match self.slots {
            _ if self.saturated_for >= SATURATED_MIN => full.iter().sum::<f64>() / full.len() as f64,
            Some(slots) if most > slots => most,
            _ => return,
        };
        let step = (elapsed.as_secs_f64() / SLOTS_WINDOW.as_secs_f64()).min(1.0);
        self.slots = Some(self.slots.map_or(seen, |slots| slots + (seen - slots) * step));
    }

    /// Other flags may give a replica more slots or fewer.
    pub(crate) fn forget_slots(&mut self) {
        self.slots = None;
    }

    pub(crate) fn request_seconds(&self) -> Option<f64> {
        self.request_seconds
    }

    /// `None` until a replica was seen to be full.
    pub(crate) fn slots(&self) -> Option<f64> {
        self.slots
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
const SATURATED_MIN: Duration = Duration::from_secs(3);
const SLOTS_WINDOW: Duration = Duration::from_secs(30);
const STARTS_KEPT: usize = 9;
