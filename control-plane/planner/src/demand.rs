//! How many replicas each residency class of a model needs, by the time that a new one would serve.
//!
//! Demand is the slots that would be busy if no request had to wait: those that are, plus the requests per second that
//! get none, times the time of a request. So it is right immediately when requests get longer or shorter.
//!
//! Each region's demand gets its own margin, because routing keeps a request in its region until that is nearly full, and
//! what it sends elsewhere waits more often. `tests/bench/autoscaling` measures the constants.

use crate::arrivals::Sample;
use crate::forecast::{Forecast, Mean};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use types::{Monotonic, Priority, RegionName};

/// The requests that may go to the same regions.
#[derive(Debug)]
pub(crate) struct Class {
    /// Requests per second: of the last fifth of `scale_down_seconds`, and of [`ESTABLISHED_WINDOW`].
    rate: Mean,
    long_rate: Mean,
    forecast: Forecast,
    sources: BTreeMap<(RegionName, Priority), Source>,
    /// The mean that a new source begins with.
    blank: Mean,
    /// In slots, so that they stay right when the planner learns how many a replica has.
    peak: Peak,
    need: f64,
    /// Time since it had a request.
    pub(crate) idle: Duration,
}

/// What turns requests into replicas.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sizing {
    pub(crate) request_seconds: f64,
    pub(crate) slots: f64,
    pub(crate) utilization: f64,
    /// How many times as long a request would hold its slot at the planned load. It is 1 without latency targets.
    pub(crate) stretch: f64,
    pub(crate) start: Duration,
    pub(crate) scale_down: Duration,
}

/// The requests of a class that have one priority, at the edges of one region.
#[derive(Debug, Default)]
struct Source {
    /// Its demand: of two fifths of `scale_down_seconds`, and of a thirtieth.
    steady: Mean,
    quick: Mean,
    waiting: Mean,
    /// The short queue of a longer time, to which a surge adds little.
    usual_queue: Mean,
    before: Option<Requests>,
    peak: Peak,
    /// The most requests that it has had open at once, within [`OPEN_REMEMBERED`].
    open: Peak,
}

/// What the edges of a source report.
#[derive(Debug, Clone, Copy, Default)]
struct Requests {
    running: f64,
    waiting: f64,
    /// Since the edges started.
    rejected: f64,
    arrived_per_second: f64,
}

/// The values within `scale_down_seconds` that no later one has exceeded, so the largest is first.
#[derive(Debug, Default)]
struct Peak(VecDeque<(Monotonic, f64)>);

impl Class {
    /// `is_new` if its requests have only just begun, and not just the planner.
    pub(crate) fn new(is_new: bool) -> Self {
        let blank = if is_new { Mean::settled_at_zero() } else { Mean::default() };
        let (forecast, sources, peak, need) = Default::default();
        Self {
            rate: blank,
            long_rate: Mean::settled_at_zero(),
            forecast,
            sources,
            blank,
            peak,
            need,
            idle: Duration::MAX,
        }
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
        self.rate.add(rate, elapsed, sizing.scale_down / 5);
        self.long_rate.add(rate, elapsed, ESTABLISHED_WINDOW);
        let reported = samples.iter().map(|sample| Duration::from_millis(sample.flow.idle_ms));
        self.idle = reported.fold(self.idle.saturating_add(elapsed), Duration::min);

        let (requests, blank) = (by_source(samples, queued), self.blank);
        for key in requests.keys() {
            self.sources.entry(key.clone()).or_insert(Source {
                steady: blank,
                quick: blank,
                usual_queue: Mean::settled_at_zero(),
                ..Source::default()
            });
        }
        let growth = (self.forecast.growth(sizing.start) / DEAD_BAND).max(1.0);
        let (mut demand, mut need) = (0.0, 0.0);
        for (key, source) in &mut self.sources {
            demand += source.observe(requests.get(key).copied().unwrap_or_default(), sizing, elapsed, now);
            let own = source.need(growth, sizing);
            source.peak.add(own, now, sizing.scale_down);
            need += own;
        }
        self.forecast.add(demand, elapsed);
        self.peak.add(need, now, sizing.scale_down);
        // It keeps what it would soon have to start again.
        let kept = self.forecast.growth(LOOK_AHEAD).max(DEAD_BAND);
        self.need = self.need.min(self.peak.get() * kept).max(self.peak.get());
    }

    /// Starts again from the requests that are open now.
    pub(crate) fn forget_peaks(&mut self) {
        for source in self.sources.values_mut() {
            *source = Source { usual_queue: Mean::settled_at_zero(), ..Source::default() };
        }
        self.peak = Peak::default();
        self.need = 0.0;
    }

    /// In replicas: at least the most that it has needed within `scale_down_seconds`.
    pub(crate) fn need(&self, sizing: Sizing) -> f64 {
        self.need / sizing.slots / sizing.utilization
    }

    /// In replicas: what its requests keep busy now, or would if none had to wait. It has no margin.
    pub(crate) fn present_load(&self, sizing: Sizing) -> f64 {
        let slots =
            |source: &Source| source.steady.get().max(source.quick.get()).max(0.0) + source.waiting.get();
        self.sources.values().map(slots).sum::<f64>() / sizing.slots
    }

    /// In replicas: the same with its margin.
    pub(crate) fn present_need(&self, sizing: Sizing) -> f64 {
        self.sources.values().map(|source| source.need(1.0, sizing)).sum::<f64>()
            / sizing.slots
            / sizing.utilization
    }

    pub(crate) fn requests_per_second(&self) -> f64 {
        self.rate.get()
    }

    /// Where its requests come from, with the share of each. The shares add up to 1.
    pub(crate) fn sources(&self) -> impl Iterator<Item = (&RegionName, Priority, f64)> {
        let weight = |source: &Source| source.peak.get() + f64::EPSILON;
        let all: f64 = self.sources.values().map(weight).sum();
        self.sources.iter().map(move |((origin, priority), source)| (origin, *priority, weight(source) / all))
    }

    /// Whether it has had enough requests to tell where they usually come from.
    pub(crate) fn is_established(&self) -> bool {
        self.long_rate.get() * ESTABLISHED_WINDOW.as_secs_f64() >= ESTABLISHED_REQUESTS
    }
}

impl Source {
    /// Returns its demand. That is below the busy slots while a queue gets shorter.
    fn observe(&mut self, requests: Requests, sizing: Sizing, elapsed: Duration, now: Monotonic) -> f64 {
        let Requests { running, waiting, rejected, arrived_per_second } = requests;
        let (before, seconds) = (self.before.replace(requests).unwrap_or(requests), elapsed.as_secs_f64());
        // The sum of the counters jumps when an edge comes or goes.
        let rejected_per_second = ((rejected - before.rejected) / seconds).min(arrived_per_second).max(0.0);
        // A client that is rejected at once may try again and again, so only open requests show how many there are.
        self.open.add(running + waiting, now, OPEN_REMEMBERED);
        let rejected =
            (rejected_per_second * sizing.request_seconds).min(REJECTED_TIMES * self.open.get().max(1.0));
        let demand = running + rejected + (waiting - before.waiting) / seconds * sizing.request_seconds;
        let demand = demand * sizing.stretch;
        self.steady.add(demand, elapsed, sizing.scale_down * 2 / 5);
        self.quick.add(demand, elapsed, sizing.scale_down / 30);
        self.waiting.add(waiting, elapsed, sizing.scale_down / 30);
        let short_queue = waiting.min(SHORT_QUEUE_SHARE * self.steady.get().max(0.0)).min(USUAL_QUEUE_MAX);
        self.usual_queue.add(short_queue, elapsed, sizing.scale_down * 12);
        demand
    }

    /// In slots. Random arrivals keep a number of slots busy that varies by the square root of its mean.
    fn need(&self, growth: f64, sizing: Sizing) -> f64 {
        let [steady, quick] = [self.steady, self.quick].map(|mean| mean.get().max(0.0));
        let has_jumped = (quick - steady).abs() > JUMP_DEVIATIONS * steady.sqrt();
        let busy = if has_jumped { quick } else { steady } * growth;
        let slowness = (sizing.start.as_secs_f64() / SLOW_START.as_secs_f64()).min(1.0);
        let for_chance = (MARGIN_DEVIATIONS + SLOW_START_DEVIATIONS * slowness) * busy.sqrt();
        // Requests that come in bursts keep waiting a little, and need more than chance would.
        let spare =
            (for_chance + SLOTS_PER_USUAL_WAITER * self.usual_queue.get()).min(DEVIATIONS_MAX * busy.sqrt());
        let margin = (MARGIN_SHARE * busy + spare).min(MARGIN_SHARE_MAX * busy);
        // Replicas that are started for a backlog are of no use if it is gone before they serve.
        let catch_up = sizing.request_seconds / (sizing.start / 2).max(CATCH_UP).as_secs_f64();
        let backlog = self.waiting.get() * catch_up.max(CATCH_UP_MIN);
        // A short queue that stays is no backlog. It shows that the margin is too small for these requests.
        busy + margin + backlog.max(self.waiting.get().min(SHORT_QUEUE_SHARE * busy))
    }
}

impl Peak {
    fn add(&mut self, value: f64, now: Monotonic, window: Duration) {
        while self.0.pop_back_if(|(_, earlier)| *earlier <= value).is_some() {}
        self.0.push_back((now, value));
        while self.0.pop_front_if(|(at, _)| now.since(*at) > window).is_some() {}
    }

    fn get(&self) -> f64 {
        self.0.front().map_or(0.0, |(_, value)| *value)
    }
}

/// Engines do not tell whose requests wait, so each source gets its share of `queued`.
fn by_source(samples: &[&Sample<'_>], queued: f64) -> BTreeMap<(RegionName, Priority), Requests> {
    let sent = |sample: &Sample<'_>| f64::from(sample.flow.open.saturating_sub(sample.flow.held));
    let queued_share = (queued / samples.iter().copied().map(sent).sum::<f64>().max(1.0)).min(1.0);
    let mut sources: BTreeMap<_, Requests> = BTreeMap::new();
    for sample in samples {
        let source = sources.entry((sample.origin.clone(), sample.flow.priority)).or_default();
        source.running += sent(sample) * (1.0 - queued_share);
        source.waiting += sent(sample) * queued_share + f64::from(sample.flow.held);
        source.rejected +=
            sample.flow.arrived as f64 - sample.flow.served as f64 - f64::from(sample.flow.open);
        source.arrived_per_second += sample.arrived_per_second;
    }
    sources
}

/// Together they fill 80 % of the slots for 100 busy ones, and 87 % for 1,000.
const MARGIN_SHARE: f64 = 0.1;
const MARGIN_DEVIATIONS: f64 = 1.45;
/// More with slow starts, since a shortage then lasts longer.
const SLOW_START_DEVIATIONS: f64 = 0.3;
const SLOW_START: Duration = Duration::from_secs(600);
const SLOTS_PER_USUAL_WAITER: f64 = 25.0;
/// Enough for the largest margin of any fleet, and forgotten within hours if a report was garbage.
const USUAL_QUEUE_MAX: f64 = 10.0;
const DEVIATIONS_MAX: f64 = 2.35;
/// A few requests must not get a replica each.
const MARGIN_SHARE_MAX: f64 = 0.6;
/// Chance rarely moves the quick mean this far. With 3, far more starts are undone.
const JUMP_DEVIATIONS: f64 = 4.0;
/// A smaller fall, or a smaller rise in yesterday's curve, is mostly noise, and the margin covers it.
const DEAD_BAND: f64 = 1.03;
const LOOK_AHEAD: Duration = Duration::from_secs(1800);
/// So rejections triple a fleet at most, until its new replicas show whether there are more clients.
const REJECTED_TIMES: f64 = 2.0;
/// Longer than it takes to replace a fleet that was lost.
const OPEN_REMEMBERED: Duration = Duration::from_secs(3600);
const CATCH_UP: Duration = Duration::from_secs(12);
/// Before the time of a request is known, those that wait still tell where the first replica belongs.
const CATCH_UP_MIN: f64 = 0.001;
const SHORT_QUEUE_SHARE: f64 = 0.03;
const ESTABLISHED_WINDOW: Duration = Duration::from_secs(600);
const ESTABLISHED_REQUESTS: f64 = 100.0;

#[cfg(test)]
mod tests {
    use super::*;
    use types::fleet::Flow;

    /// One edge, whose requests take ten seconds. A replica has one slot.
    struct World {
        class: Class,
        flow: Flow,
        second: u64,
    }

    impl World {
        fn new() -> Self {
            let (arrived, served, open, held, idle_ms) = Default::default();
            let (model, priority) = ("chat".parse().unwrap(), Priority::Standard);
            let flow =
                Flow { model, version: None, regions: None, priority, arrived, served, open, held, idle_ms };
            Self { class: Class::new(false), flow, second: 0 }
        }

        /// Returns the need after these seconds.
        fn run(&mut self, seconds: u64, running: u32, rejected_per_second: u64) -> f64 {
            let (start, scale_down) = (Duration::ZERO, Duration::from_secs(300));
            let sizing = Sizing {
                request_seconds: 10.0,
                slots: 1.0,
                utilization: 1.0,
                stretch: 1.0,
                start,
                scale_down,
            };
            let (origin, served) = (&"us".parse().unwrap(), u64::from(running / 10));
            for _ in 0..seconds {
                let Self { class, flow, second } = self;
                let ended = flow.arrived - u64::from(flow.open) + served + rejected_per_second;
                (flow.arrived, flow.served, flow.open) =
                    (ended + u64::from(running), flow.served + served, running);
                let [arrived_per_second, served_per_second] =
                    [served + rejected_per_second, served].map(|it| it as f64);
                let sample = Sample { origin, flow, arrived_per_second, served_per_second };
                *second += 1;
                class.observe(
                    &[&sample],
                    0.0,
                    sizing,
                    Duration::from_secs(1),
                    Monotonic::from_micros(*second * 1_000_000),
                );
            }
            self.class.need(sizing).round()
        }
    }

    #[test]
    fn rejected_requests_need_as_much_as_those_that_run() {
        let needs = [World::new().run(1_800, 100, 0), World::new().run(1_800, 40, 6)];
        assert!(needs.iter().all(|need| (124.0..=125.0).contains(need)), "{needs:?}");
    }

    #[test]
    fn retries_of_a_few_clients_need_no_fleet() {
        assert!(World::new().run(60, 0, 100) <= 4.0);
        let mut lost = World::new();
        lost.run(1_800, 100, 0);
        assert!(lost.run(1_800, 0, 10) >= 120.0, "these clients are known to be many");
    }

    #[test]
    fn a_surge_is_followed_within_seconds_and_given_up_after_the_delay() {
        let mut world = World::new();
        world.run(1_800, 100, 0);
        assert!(world.run(25, 250, 0) > 275.0);
        world.run(575, 250, 0);
        assert!(world.run(295, 100, 0) > 290.0);
        assert!(world.run(60, 100, 0) < 200.0);
    }

    #[test]
    fn a_dip_that_ended_soon_yesterday_is_sat_out() {
        let mut world = World::new();
        let [first_day, second_day] = [(); 2].map(|()| {
            world.run(84_600, 200, 0);
            let need = world.run(1_200, 100, 0);
            world.run(600, 100, 0);
            need
        });
        assert!(first_day < 140.0 && second_day > 235.0, "{first_day} {second_day}");
    }
}
