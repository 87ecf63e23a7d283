//! Turns the counters of edges into the traffic of the last two minutes. Pure.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use types::admin::traffic::Traffic;
use types::{NodeKey, RegionName, UnixMs};

#[derive(Default)]
pub(crate) struct Meter {
    /// An edge that misses a measurement keeps its counters, so that its requests count in the next.
    edges: BTreeMap<NodeKey, (UnixMs, Traffic)>,
    /// When an edge of each region last responded.
    heard: BTreeMap<RegionName, UnixMs>,
    measured: Option<UnixMs>,
    /// What happened between two measurements, by the time of the later one.
    history: VecDeque<(UnixMs, Counts)>,
}

#[derive(Debug, Default)]
pub(crate) struct Rates {
    pub(crate) in_flight: u64,
    /// Regions whose edges have all stopped responding. Voters only miss the edges of hosts that have joined.
    pub(crate) silent: Vec<RegionName>,
    /// Long enough to be steady, for the figures on a page.
    pub(crate) now: Counts,
    /// Long enough to be read, for problems.
    pub(crate) lately: Counts,
    /// By the seconds since.
    pub(crate) history: Vec<(f64, Counts)>,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Counts {
    pub(crate) seconds: f64,
    pub(crate) requests: u64,
    pub(crate) tokens: u64,
    pub(crate) limited: u64,
    pub(crate) in_time: u64,
    pub(crate) slow: u64,
    /// By code.
    pub(crate) failures: BTreeMap<String, u64>,
    /// Attempts by the regions of their edge and of their node.
    pub(crate) flows: BTreeMap<(RegionName, RegionName), u64>,
    /// By the region of their node.
    pub(crate) failed_attempts: BTreeMap<RegionName, u64>,
}

impl Meter {
    pub(crate) fn measure(&mut self, edges: Vec<(NodeKey, Traffic)>, now: UnixMs) -> Rates {
        let age = |then: UnixMs| now.0.saturating_sub(then.0) as f64 / 1e3;
        // After a time without visitors, it is unknown when the requests came.
        self.edges.retain(|_, (then, _)| age(*then) <= GAP_SECONDS_MAX);
        let seconds =
            self.measured.replace(now).map(age).filter(|gap| (0.001..=GAP_SECONDS_MAX).contains(gap));
        let in_flight = edges.iter().map(|(_, traffic)| traffic.in_flight).fold(0, u64::saturating_add);
        let mut counts = Counts { seconds: seconds.unwrap_or_default(), ..Counts::default() };
        for (edge, traffic) in edges {
            if let Some((_, before)) = self.edges.get(&edge) {
                counts.add(&Counts::between(&edge.region, before, &traffic));
            }
            self.heard.insert(edge.region.clone(), now);
            self.edges.insert(edge, (now, traffic));
        }
        self.heard.retain(|_, then| age(*then) < SILENT_SECONDS.end);
        let silent = self.heard.iter().filter(|(_, then)| SILENT_SECONDS.contains(&age(**then)));
        let silent = silent.map(|(region, _)| region.clone()).collect();
        match seconds {
            Some(_) => self.history.push_back((now, counts)),
            None => self.history.clear(),
        }
        self.history.retain(|(then, _)| age(*then) <= HISTORY_SECONDS);
        let within = |seconds: f64| {
            let mut sum = Counts::default();
            self.history
                .iter()
                .filter(|(then, _)| age(*then) < seconds)
                .for_each(|(_, counts)| sum.add(counts));
            sum
        };
        let history = self.history.iter().map(|(then, counts)| (age(*then), counts.clone())).collect();
        Rates { in_flight, silent, now: within(NOW_SECONDS), lately: within(LATELY_SECONDS), history }
    }
}

impl Counts {
    /// `None` before there are two measurements.
    pub(crate) fn per_second(&self, count: u64) -> Option<f64> {
        (self.seconds > 0.0).then(|| count as f64 / self.seconds)
    }

    /// Attempts per second that went to this region, and did not fail there.
    pub(crate) fn served(&self, region: &RegionName) -> Option<f64> {
        let failed = self.failed_attempts.get(region).copied().unwrap_or_default();
        self.per_second(self.attempts(|_, to| to == region).saturating_sub(failed))
    }

    pub(crate) fn failed(&self) -> u64 {
        self.failures.values().copied().fold(0, u64::saturating_add)
    }

    /// The attempts of the flows that `is_meant`, by the regions of edge and node.
    pub(crate) fn attempts(&self, is_meant: impl Fn(&RegionName, &RegionName) -> bool) -> u64 {
        let flows = self.flows.iter().filter(|((from, to), _)| is_meant(from, to));
        flows.map(|(_, sent)| *sent).fold(0, u64::saturating_add)
    }

    fn between(from: &RegionName, before: &Traffic, now: &Traffic) -> Self {
        let restarted = Traffic::default();
        let before = if now.requests < before.requests { &restarted } else { before };
        let risen = |count: &dyn Fn(&Traffic) -> u64| count(now).saturating_sub(count(before));
        let attempts = |traffic: &Traffic, to| traffic.attempts.get(to).copied().unwrap_or_default();
        let failures = now
            .failures
            .keys()
            .map(|code| (code.to_string(), risen(&|it| *it.failures.get(code).unwrap_or(&0))));
        let regions = || now.attempts.keys();
        Self {
            seconds: 0.0,
            requests: risen(&|it| it.requests),
            tokens: risen(&|it| it.completion_tokens),
            limited: risen(&|it| it.limited),
            in_time: risen(&|it| it.in_time),
            slow: risen(&|it| it.slow),
            failures: failures.collect(),
            flows: regions()
                .map(|to| ((from.clone(), to.clone()), risen(&|it| attempts(it, to).sent)))
                .collect(),
            failed_attempts: regions().map(|to| (to.clone(), risen(&|it| attempts(it, to).failed))).collect(),
        }
    }

    fn add(&mut self, more: &Self) {
        fn add_each<K: Ord + Clone>(sums: &mut BTreeMap<K, u64>, more: &BTreeMap<K, u64>) {
            for (key, count) in more.iter().filter(|(_, count)| **count > 0) {
                let sum = sums.entry(key.clone()).or_default();
                *sum = sum.saturating_add(*count);
            }
        }
        self.seconds += more.seconds;
        for (sum, count) in [
            (&mut self.requests, more.requests),
            (&mut self.tokens, more.tokens),
            (&mut self.limited, more.limited),
            (&mut self.in_time, more.in_time),
            (&mut self.slow, more.slow),
        ] {
            *sum = sum.saturating_add(count);
        }
        add_each(&mut self.failures, &more.failures);
        add_each(&mut self.flows, &more.flows);
        add_each(&mut self.failed_attempts, &more.failed_attempts);
    }
}

/// From after an edge could have moved to another voter, until it may have been removed on purpose.
const SILENT_SECONDS: Range<f64> = 1.5..900.0;
const NOW_SECONDS: f64 = 5.0;
const LATELY_SECONDS: f64 = 30.0;
pub(crate) const HISTORY_SECONDS: f64 = 120.0;
/// Longer than it takes to ask an edge that hangs.
const GAP_SECONDS_MAX: f64 = 15.0;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restarts_missed_pages_and_pauses_invent_no_traffic() {
        let mut meter = Meter::default();
        let mut measure = |second: u64, requests: Option<u64>| {
            let edge = |requests| ("r/e".parse().unwrap(), Traffic { requests, ..Traffic::default() });
            let Rates { now, .. } =
                meter.measure(requests.map(edge).into_iter().collect(), UnixMs(second * 1000));
            now.per_second(now.requests)
        };
        assert_eq!(measure(100, Some(5_000)), None);
        assert_eq!(measure(101, Some(5_010)), Some(10.0));
        assert_eq!(measure(102, None), Some(5.0));
        assert_eq!(measure(103, Some(5_030)), Some(10.0), "the missed second counts now");
        assert_eq!(measure(104, Some(10)), Some(10.0), "it has restarted");
        assert_eq!(measure(900, Some(9_000)), None, "nobody has looked");
        assert_eq!(measure(901, Some(9_002)), Some(2.0));
    }
}
