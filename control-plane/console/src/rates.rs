//! Turns the counters of edges into the traffic of the last two minutes. Pure.

use operator::traffic::{Counters, Counts};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;
use types::admin::traffic::Traffic;
use types::{NodeKey, RegionName, UnixMs};

#[derive(Default)]
pub(crate) struct Meter {
    counters: Counters,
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

impl Meter {
    pub(crate) fn measure(&mut self, edges: Vec<(NodeKey, Traffic)>, now: UnixMs) -> Rates {
        let age = |then: UnixMs| now.0.saturating_sub(then.0) as f64 / 1e3;
        // After a time without visitors, it is unknown when the requests came.
        self.counters.forget(Duration::from_secs_f64(GAP_SECONDS_MAX), now);
        let seconds =
            self.measured.replace(now).map(age).filter(|gap| (0.001..=GAP_SECONDS_MAX).contains(gap));
        let mut in_flight = 0_u64;
        let mut counts = Counts { seconds: seconds.unwrap_or_default(), ..Counts::default() };
        for (region, reading) in self.counters.read(edges, now) {
            in_flight = in_flight.saturating_add(reading.in_flight);
            counts.add(&reading.counts);
            self.heard.insert(region, now);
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
