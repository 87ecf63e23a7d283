//! How many replicas each residency class of a model needs, by the time that a new one would serve.

use crate::arrivals::Sample;
use crate::forecast::{Forecast, Mean};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use types::{Monotonic, Priority, RegionName};

/// The requests that may go to the same regions.
#[derive(Debug)]
pub(crate) struct Class {
    /// Requests per second: of the last fifth of `scale_down_seconds`, and of all of it.
    latest: Mean,
    recent: Mean,
    waiting: Mean,
    forecast: Forecast,
    /// Requests per second by the region of their edge and their priority.
    sources: BTreeMap<(RegionName, Priority), Mean>,
    /// The needs within `scale_down_seconds` that no later one has exceeded, so the largest is first.
    needs: VecDeque<(Monotonic, f64)>,
    /// Time since it had a request.
    pub(crate) idle: Duration,
}

/// What turns requests into replicas.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sizing {
    pub(crate) request_seconds: f64,
    pub(crate) slots: f64,
    pub(crate) utilization: f64,
    pub(crate) start: Duration,
    pub(crate) scale_down: Duration,
}

impl Class {
    /// `is_new` if its requests have only just begun, and not just the planner.
    pub(crate) fn new(is_new: bool) -> Self {
        let mean = if is_new { Mean::of_zeros() } else { Mean::default() };
        let (forecast, sources, needs) = Default::default();
        Self { latest: mean, recent: mean, waiting: mean, forecast, sources, needs, idle: Duration::MAX }
    }

    /// `queued` is its share of the requests that wait at engines.
    pub(crate) fn observe(
        &mut self,
        samples: &[&Sample<'_>],
        queued: f64,
        sizing: Sizing,
        elapsed: Duration,
        now: Monotonic,
    ) {
        let rate = samples.iter().map(|sample| sample.arrived_per_second).sum();
        let held: f64 = samples.iter().map(|sample| f64::from(sample.flow.held)).sum();
        self.latest.add(rate, elapsed, sizing.scale_down / 5);
        self.recent.add(rate, elapsed, sizing.scale_down);
        self.waiting.add(queued + held, elapsed, sizing.scale_down / 30);
        self.forecast.add(rate, elapsed, self.recent.get(), sizing.start);
        let reported = samples.iter().map(|sample| Duration::from_millis(sample.flow.idle_ms));
        self.idle = reported.fold(self.idle.saturating_add(elapsed), Duration::min);
        self.observe_sources(samples, elapsed);

        let need = self.need_now(sizing);
        while self.needs.pop_back_if(|(_, earlier)| *earlier <= need).is_some() {}
        self.needs.push_back((now, need));
        while self.needs.pop_front_if(|(at, _)| now.since(*at) > sizing.scale_down).is_some() {}
    }

    fn observe_sources(&mut self, samples: &[&Sample<'_>], elapsed: Duration) {
        let mut rates: BTreeMap<_, f64> = BTreeMap::new();
        for Sample { origin, flow, arrived_per_second, .. } in samples {
            let source = ((*origin).clone(), flow.priority);
            self.sources.entry(source.clone()).or_insert_with(Mean::of_zeros);
            *rates.entry(source).or_default() += arrived_per_second;
        }
        for (source, mean) in &mut self.sources {
            mean.add(rates.get(source).copied().unwrap_or(0.0), elapsed, SOURCES_WINDOW);
        }
    }

    /// In slots, so that what is remembered stays right when the planner learns how many a replica has.
    fn need_now(&self, sizing: Sizing) -> f64 {
        let expected = self.forecast.predict(self.recent.get(), sizing.start);
        let busy = expected.max(self.latest.get()) * sizing.request_seconds;
        // Replicas that are started for a backlog are of no use if it is gone before they serve.
        let catch_up = self.waiting.get() * sizing.request_seconds / sizing.start.max(CATCH_UP).as_secs_f64();
        // Random arrivals vary by the square root of their mean, so a small fleet needs a larger margin.
        busy + RANDOMNESS * busy.sqrt() + catch_up
    }

    /// In replicas: the most that it has needed within `scale_down_seconds`.
    pub(crate) fn need(&self, sizing: Sizing) -> f64 {
        self.needs.front().map_or(0.0, |(_, slots)| slots / sizing.slots / sizing.utilization)
    }

    pub(crate) fn requests_per_second(&self) -> f64 {
        self.latest.get()
    }

    /// Where its requests come from, with the share of each. The shares add up to 1.
    pub(crate) fn sources(&self) -> impl Iterator<Item = (&RegionName, Priority, f64)> {
        let weight = |mean: &Mean| mean.get() + f64::EPSILON;
        let all: f64 = self.sources.values().map(weight).sum();
        self.sources.iter().map(move |((origin, priority), mean)| (origin, *priority, weight(mean) / all))
    }

    /// Whether it has had enough requests to tell where they usually come from.
    pub(crate) fn is_established(&self) -> bool {
        let rate: f64 = self.sources.values().map(|mean| mean.get()).sum();
        rate * SOURCES_WINDOW.as_secs_f64() >= ESTABLISHED_REQUESTS
    }
}

/// Standard deviations of the number of busy slots.
const RANDOMNESS: f64 = 1.0;
const CATCH_UP: Duration = Duration::from_secs(30);
/// Moving a replica costs a start, so placement follows more slowly than the number does.
const SOURCES_WINDOW: Duration = Duration::from_secs(600);
const ESTABLISHED_REQUESTS: f64 = 100.0;
