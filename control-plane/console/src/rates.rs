//! Turns the counters of edges into the traffic of this moment. Pure.

use operator::traffic::{Counters, Counts};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use types::admin::traffic::Traffic;
use types::{NodeKey, UnixMs};

#[derive(Default)]
pub(crate) struct Meter {
    counters: Counters,
    measured: Option<UnixMs>,
    /// What happened between two measurements, by the time of the later one.
    history: VecDeque<(UnixMs, Counts)>,
}

#[derive(Debug, Default)]
pub(crate) struct Rates {
    /// For each edge that has responded.
    pub(crate) in_flight: BTreeMap<NodeKey, u64>,
    pub(crate) now: Counts,
}

impl Meter {
    pub(crate) fn measure(&mut self, edges: Vec<(NodeKey, Traffic)>, now: UnixMs) -> Rates {
        let age = |then: UnixMs| now.0.saturating_sub(then.0) as f64 / 1e3;
        // After a time without visitors, it is unknown when the requests came.
        self.counters.forget(Duration::from_secs_f64(GAP_SECONDS_MAX), now);
        let seconds =
            self.measured.replace(now).map(age).filter(|gap| (0.001..=GAP_SECONDS_MAX).contains(gap));
        let in_flight = edges.iter().map(|(edge, traffic)| (edge.clone(), traffic.in_flight)).collect();
        let mut counts = Counts { seconds: seconds.unwrap_or_default(), ..Counts::default() };
        self.counters.read(edges, now).values().for_each(|reading| counts.add(&reading.counts));
        match seconds {
            Some(_) => self.history.push_back((now, counts)),
            None => self.history.clear(),
        }
        self.history.retain(|(then, _)| age(*then) < NOW_SECONDS);
        let mut rates = Rates { in_flight, now: Counts::default() };
        self.history.iter().for_each(|(_, counts)| rates.now.add(counts));
        rates
    }
}

/// Long enough for steady figures.
const NOW_SECONDS: f64 = 5.0;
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
