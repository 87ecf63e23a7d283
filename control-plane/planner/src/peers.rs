//! Finds a replica that passes every test, and should be replaced all the same: it is much worse than its peers, or all of
//! them fail what clients send.
//!
//! One tenant can cause either. So a pool replaces one replica at a time in this way, and ever more rarely.

use std::collections::BTreeMap;
use std::time::Duration;
use types::results::{ReplicaResults, TimeSamples};
use types::{Backoff, Monotonic, NodeName};

/// A replica that serves with the current settings, and has had requests lately.
pub(crate) struct Peer {
    pub(crate) name: NodeName,
    /// `None` for a pod.
    pub(crate) node_kind: Option<String>,
    pub(crate) results: ReplicaResults,
}

/// The results of several peers.
#[derive(Debug, Clone, Default)]
pub(crate) struct Totals {
    all: ReplicaResults,
    each_token_by_kind: BTreeMap<String, TimeSamples>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Doubt {
    Slow,
    FailsOften,
    /// The requests may be at fault, so it is not worth a gap in the service.
    AllFail,
}

types::text_enum! { Doubt {
    Slow: "it takes more than twice as long for a token as its peers under the same load",
    FailsOften: "it fails requests that its peers serve",
    AllFail: "all requests of clients fail, so a fresh replica is tried",
} }

/// The replacements of one pool.
#[derive(Debug, Default)]
pub(crate) struct Renewals {
    current: Option<(NodeName, Doubt)>,
    /// Since when some replica has been doubted.
    doubted_since: Option<Monotonic>,
    /// When the latest began, and how many came before it without a long pause.
    latest: Option<(Monotonic, u32)>,
}

impl Totals {
    pub(crate) fn from_peers(peers: &[Peer]) -> Self {
        let mut totals = Self::default();
        for Peer { node_kind, results, .. } in peers {
            totals.all.add(results);
            if let Some(kind) = node_kind {
                totals.each_token_by_kind.entry(kind.clone()).or_default().merge(&results.each_token, 1.0);
            }
        }
        totals
    }

    pub(crate) fn plus(mut self, other: &Self) -> Self {
        self.all.add(&other.all);
        for (kind, samples) in &other.each_token_by_kind {
            self.each_token_by_kind.entry(kind.clone()).or_default().merge(samples, 1.0);
        }
        self
    }
}

impl Renewals {
    /// Returns the replica to replace. `serves` tells whether one still does so with the current settings. A replacement is
    /// given up after `timeout`.
    pub(crate) fn follow(
        &mut self,
        peers: &[Peer],
        elsewhere: &Totals,
        serves: impl Fn(&NodeName) -> bool,
        timeout: Duration,
        now: Monotonic,
    ) -> Option<(NodeName, Doubt)> {
        let is_overdue = self.latest.is_some_and(|(began, _)| now.since(began) > timeout);
        self.current.take_if(|(name, doubt)| {
            let has_recovered = peers.iter().any(|it| it.name == *name && it.results.is_completing);
            is_overdue || !serves(name) || *doubt == Doubt::AllFail && has_recovered
        });
        let doubted = doubted(peers, elsewhere);
        self.doubted_since = doubted.map(|_| self.doubted_since.unwrap_or(now));
        self.latest.take_if(|(began, _)| now.since(*began) > 2 * BRAKE.max);
        let is_due = self.doubted_since.is_some_and(|since| now.since(since) >= DOUBTED_MIN)
            && self.latest.is_none_or(|(began, earlier)| now.since(began) >= BRAKE.delay(earlier));
        if is_due && self.current.is_none() {
            self.current = doubted.map(|(peer, doubt)| (peer.name.clone(), doubt));
            self.latest = Some((now, self.latest.map_or(0, |(_, earlier)| earlier + 1)));
        }
        self.current.clone()
    }
}

/// `elsewhere` are the peers in other regions.
fn doubted<'a>(peers: &'a [Peer], elsewhere: &Totals) -> Option<(&'a Peer, Doubt)> {
    let here = Totals::from_peers(peers);
    let do_all_fail = !here.all.is_completing && here.all.errors_in_a_row >= ERRORS_MIN;
    let Totals { all, each_token_by_kind } = here.plus(elsewhere);
    if let Some(peer) = peers.iter().find(|peer| fails_often(&peer.results, &all)) {
        return Some((peer, Doubt::FailsOften));
    }
    if do_all_fail {
        return Some((peers.iter().max_by_key(|it| it.results.errors_in_a_row)?, Doubt::AllFail));
    }
    peers.iter().find_map(|peer| {
        is_slow(&peer.results.each_token, each_token_by_kind[peer.node_kind.as_deref()?])
            .then_some((peer, Doubt::Slow))
    })
}

/// `all` includes `own`.
fn fails_often(own: &ReplicaResults, all: &ReplicaResults) -> bool {
    let share = |failed: u32, completed: u32| f64::from(failed) / (f64::from(failed) + f64::from(completed));
    let by_others = all.completed - own.completed;
    own.failed >= ERRORS_MIN
        && by_others >= SAMPLES_MIN
        && share(own.failed, own.completed) >= share(all.failed - own.failed, by_others) + FAILED_SHARE_MIN
}

/// `peers` includes `own`.
fn is_slow(own: &TimeSamples, mut peers: TimeSamples) -> bool {
    peers.merge(own, -1.0);
    let usual = peers.mean_seconds() * peers.factor_at(own.mean_running());
    own.count().min(peers.count()) >= SAMPLES_MIN.into()
        && own.mean_seconds() > 2.0 * usual + UNNOTICED.as_secs_f64()
}

const BRAKE: Backoff = Backoff { first: Duration::from_secs(60), max: Duration::from_hours(6) };
/// An engine that has died fails many requests at once, and is started again anyway.
const DOUBTED_MIN: Duration = Duration::from_secs(10);
const ERRORS_MIN: u32 = 5;
const SAMPLES_MIN: u32 = 10;
/// Beyond that of its peers.
const FAILED_SHARE_MIN: f64 = 0.2;
/// For each token. Without it, the jitter of a fast engine would count.
const UNNOTICED: Duration = Duration::from_millis(5);

#[cfg(test)]
mod tests {
    use super::*;

    /// It has completed 20 requests, and each further running one adds 1 ms to a token.
    fn peer(kind: &str, running: u32, alone_ms: u32, failed: u32) -> Peer {
        let mut results =
            ReplicaResults { completed: 20, failed, is_completing: true, ..ReplicaResults::default() };
        for running in [running, running + 2].repeat(10) {
            results.each_token.add(running.into(), Duration::from_millis((alone_ms + running - 1).into()));
        }
        Peer { name: "r".parse().unwrap(), node_kind: Some(kind.to_owned()), results }
    }

    #[test]
    fn a_replica_is_compared_at_equal_load_on_equal_nodes() {
        for (odd, failed_by_peer, expected) in [
            (peer("H100", 1, 60, 0), 0, Some(Doubt::Slow)),
            (peer("H100", 1, 35, 0), 0, None),
            (peer("H100", 80, 20, 0), 0, None),
            (peer("L4", 1, 60, 0), 0, None),
            (peer("L4", 1, 20, 10), 0, Some(Doubt::FailsOften)),
            (peer("H100", 1, 20, 10), 8, None),
        ] {
            assert_eq!(
                doubted(&[odd], &Totals::from_peers(&[peer("H100", 1, 20, failed_by_peer)])).map(|it| it.1),
                expected
            );
        }
    }

    #[test]
    fn a_day_of_errors_buys_twelve_starts() {
        let results = ReplicaResults { errors_in_a_row: 99, ..ReplicaResults::default() };
        let peers = [Peer { results, ..peer("H100", 1, 20, 0) }];
        let mut renewals = Renewals::default();
        let starts = (0..86_400).filter(|second| {
            renewals
                .follow(
                    &peers,
                    &Totals::default(),
                    |_| false,
                    Duration::MAX,
                    Monotonic::from_micros(second * 1_000_000),
                )
                .is_some()
        });
        assert_eq!(starts.count(), 12);
    }
}
