//! Follows the counters of edges that come, go and restart, for the console and for `rhumb status --watch`. Pure.

use crate::explain::{self, Response};
use std::collections::BTreeMap;
use std::time::Duration;
use types::admin::traffic::Traffic;
use types::{NodeKey, RegionName, UnixMs};

/// The last counters of each edge. One that misses a reading keeps them, so that its requests count in the next.
#[derive(Debug, Clone, Default)]
pub struct Counters(BTreeMap<NodeKey, (UnixMs, Traffic)>);

/// What the edges of a region do now, and have done since each of them last responded.
#[derive(Debug, Default)]
pub struct Reading {
    pub in_flight: u64,
    pub counts: Counts,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Counts {
    /// The time in which they were counted. [`Counters`] leaves it to its caller.
    pub seconds: f64,
    pub requests: u64,
    pub tokens: u64,
    /// Rejected or cut off, by anybody's fault.
    pub unserved: u64,
    pub limited: u64,
    pub in_time: u64,
    pub slow: u64,
    /// By code.
    pub failures: BTreeMap<String, u64>,
    /// Attempts by the regions of their edge and of their node.
    pub flows: BTreeMap<(RegionName, RegionName), u64>,
    /// By the region of their node.
    pub failed_attempts: BTreeMap<RegionName, u64>,
}

/// The counters of those edges that have sent them.
pub fn from_pages(pages: Vec<(NodeKey, Response)>) -> Vec<(NodeKey, Traffic)> {
    pages.into_iter().filter_map(|(edge, page)| Some((edge, explain::page(&page)?))).collect()
}

impl Counters {
    /// Returns the regions of these edges. What a new edge has counted so far is left out, since its time is unknown.
    pub fn read(&mut self, edges: Vec<(NodeKey, Traffic)>, now: UnixMs) -> BTreeMap<RegionName, Reading> {
        let mut regions: BTreeMap<RegionName, Reading> = BTreeMap::new();
        for (edge, traffic) in edges {
            let Reading { in_flight, counts } = regions.entry(edge.region.clone()).or_default();
            *in_flight = in_flight.saturating_add(traffic.in_flight);
            if let Some((_, before)) = self.0.get(&edge) {
                counts.add(&Counts::between(&edge.region, before, &traffic));
            }
            self.0.insert(edge, (now, traffic));
        }
        regions
    }

    /// An edge that has been silent for longer counts as a new one.
    pub fn forget(&mut self, silence_max: Duration, now: UnixMs) {
        self.0.retain(|_, (then, _)| Duration::from_millis(now.0.saturating_sub(then.0)) <= silence_max);
    }
}

impl Counts {
    /// `None` before there are two measurements.
    pub fn per_second(&self, count: u64) -> Option<f64> {
        (self.seconds > 0.0).then(|| count as f64 / self.seconds)
    }

    /// Attempts per second that went to this region, and did not fail there.
    pub fn served(&self, region: &RegionName) -> Option<f64> {
        let failed = self.failed_attempts.get(region).copied().unwrap_or_default();
        self.per_second(self.attempts(|_, to| to == region).saturating_sub(failed))
    }

    pub fn failed(&self) -> u64 {
        self.failures.values().copied().fold(0, u64::saturating_add)
    }

    /// The attempts of the flows that `is_meant`, by the regions of edge and node.
    pub fn attempts(&self, is_meant: impl Fn(&RegionName, &RegionName) -> bool) -> u64 {
        let flows = self.flows.iter().filter(|((from, to), _)| is_meant(from, to));
        flows.map(|(_, sent)| *sent).fold(0, u64::saturating_add)
    }

    fn between(from: &RegionName, before: &Traffic, now: &Traffic) -> Self {
        // A process that has restarted counts from 0. It may have caught up with one counter, but hardly with all.
        let has_restarted = now.requests < before.requests
            || now.unserved < before.unserved
            || now.completion_tokens < before.completion_tokens;
        let before = if has_restarted { &Traffic::default() } else { before };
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
            unserved: risen(&|it| it.unserved),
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

    pub fn add(&mut self, more: &Self) {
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
            (&mut self.unserved, more.unserved),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn edges_that_come_go_and_restart_invent_no_requests() {
        let mut counters = Counters::default();
        let mut read = |edges: &[(&str, u64, u64)]| {
            let edge = |&(name, requests, completion_tokens): &(&str, u64, u64)| {
                (name.parse().unwrap(), Traffic { requests, completion_tokens, ..Traffic::default() })
            };
            let mut regions = counters.read(edges.iter().map(edge).collect(), UnixMs(0));
            regions.pop_first().map(|(_, reading)| reading.counts.requests)
        };
        assert_eq!(read(&[("r/a", 500, 0)]), Some(0));
        assert_eq!(read(&[("r/a", 510, 0), ("r/b", 9_000, 0)]), Some(10));
        assert_eq!(read(&[("r/b", 9_005, 0)]), Some(5));
        assert_eq!(read(&[("r/b", 2, 0)]), Some(2));
        assert_eq!(read(&[]), None);
        assert_eq!(read(&[("r/a", 7, 0)]), Some(7), "since its restart");
        assert_eq!(read(&[("r/b", 5, 900)]), Some(3), "while it reached no voter");
        assert_eq!(read(&[("r/b", 6, 40)]), Some(6), "only its tokens show the restart");
    }
}
