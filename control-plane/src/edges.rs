//! What this voter knows of edges: which revision each of them uses, and when it was last heard.
//!
//! An edge has a subscription for each group of kinds, perhaps at different voters. After a cut connection, it may
//! subscribe again before the voter notices the loss. So only the newest subscription to the same kinds counts.

use metering::Log;
use parking_lot::{Mutex, MutexGuard};
use proto::edges::EdgeStatus;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use types::ClusterVersion;
use types::intent::{Kind, Revision};
use types::roll_up::EdgeId;

/// The edges that subscribe to this voter, or did so recently. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Edges(Arc<Mutex<Subscriptions>>);

/// One subscription of an edge, which ends with this value.
pub(crate) struct Subscription {
    edges: Edges,
    id: SubscriptionId,
    number: u64,
    acknowledged: Revision,
}

type SubscriptionId = (EdgeId, BTreeSet<Kind>);

/// The newest subscription of each edge to each group of kinds.
#[derive(Default)]
struct Subscriptions {
    newest: BTreeMap<SubscriptionId, SubscriptionState>,
    /// How many subscriptions there have been.
    count: u64,
}

/// How far one subscription has got, and when its edge was last heard.
#[derive(Debug, Clone, Copy)]
struct SubscriptionState {
    number: u64,
    /// The edge uses all changes of its kinds up to this revision.
    revision: Revision,
    is_connected: bool,
    has_rejected: bool,
    heard: Instant,
    newest_version: ClusterVersion,
}

impl Edges {
    /// Begins a subscription of an edge that already uses `revision`.
    pub(crate) fn subscribed(
        &self,
        edge: EdgeId,
        kinds: BTreeSet<Kind>,
        revision: Revision,
        newest_version: ClusterVersion,
    ) -> Subscription {
        let id = (edge, kinds);
        let number = self.known().begin(id.clone(), revision, newest_version, Instant::now());
        Subscription { edges: self.clone(), id, number, acknowledged: revision }
    }

    /// All subscriptions, and the edges that are only known from their usage. `hour`: since 1970.
    pub(crate) fn status<'a>(&self, logs: impl Iterator<Item = &'a Log>, hour: u32) -> Vec<EdgeStatus> {
        let mut edges = self.known().status(Instant::now());
        let subscribed: BTreeSet<EdgeId> = edges.iter().map(|status| status.edge.clone()).collect();
        edges.extend(from_usage(logs, hour).filter(|status| !subscribed.contains(&status.edge)));
        edges
    }

    fn known(&self) -> MutexGuard<'_, Subscriptions> {
        // No holder of this lock panics half-way through a change.
        self.0.lock()
    }
}

impl Subscription {
    pub(crate) fn acknowledged(&mut self, revision: Revision) {
        self.acknowledged = revision;
        self.change(|seen| (seen.heard, seen.has_rejected) = (Instant::now(), false));
    }

    pub(crate) fn rejected(&self) {
        self.change(|seen| (seen.heard, seen.has_rejected) = (Instant::now(), true));
    }

    /// `sent` is the revision of the newest update. Later changes, up to `checked`, do not concern the edge.
    pub(crate) fn sent(&self, sent: Revision, checked: Revision) {
        let revision = in_use(self.acknowledged, sent, checked);
        self.change(|seen| seen.revision = revision);
    }

    fn change(&self, change: impl FnOnce(&mut SubscriptionState)) {
        let mut known = self.edges.known();
        if let Some(seen) = known.newest.get_mut(&self.id).filter(|seen| seen.number == self.number) {
            change(seen);
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.change(|seen| seen.is_connected = false);
    }
}

/// The revision that an edge uses.
fn in_use(acknowledged: Revision, sent: Revision, checked: Revision) -> Revision {
    if acknowledged >= sent { checked.max(acknowledged) } else { acknowledged }
}

impl Subscriptions {
    fn begin(
        &mut self,
        id: SubscriptionId,
        revision: Revision,
        newest_version: ClusterVersion,
        now: Instant,
    ) -> u64 {
        self.count += 1;
        let number = self.count;
        let seen = SubscriptionState {
            number,
            revision,
            is_connected: true,
            has_rejected: false,
            heard: now,
            newest_version,
        };
        self.newest.insert(id, seen);
        self.forget_gone(SUBSCRIPTIONS_MAX, now);
        number
    }

    /// Forgets edges that are gone for long. If there are more than `most` left, also the one that is gone longest.
    fn forget_gone(&mut self, most: usize, now: Instant) {
        self.newest.retain(|_, seen| seen.is_connected || now.duration_since(seen.heard) < REMEMBERED);
        if self.newest.len() > most {
            let gone = self.newest.iter().filter(|(_, seen)| !seen.is_connected);
            let longest = gone.min_by_key(|(_, seen)| seen.heard).map(|(id, _)| id.clone());
            longest.and_then(|id| self.newest.remove(&id));
        }
    }

    fn status(&self, now: Instant) -> Vec<EdgeStatus> {
        let status = |((edge, kinds), seen): (&SubscriptionId, &SubscriptionState)| EdgeStatus {
            edge: edge.clone(),
            kinds: kinds.clone(),
            revision: seen.revision,
            is_connected: seen.is_connected,
            has_rejected: seen.has_rejected,
            silent: now.duration_since(seen.heard),
            newest_version: seen.newest_version,
        };
        self.newest.iter().map(status).collect()
    }
}

/// The edges that have reported usage within the last day. A voter that restarts has forgotten who was subscribed.
fn from_usage<'a>(logs: impl Iterator<Item = &'a Log>, hour: u32) -> impl Iterator<Item = EdgeStatus> {
    let mut newest: BTreeMap<&EdgeId, u32> = BTreeMap::new();
    for log in logs {
        let hours = hour.saturating_sub(log.hour) + 1;
        if hours <= REMEMBERED_HOURS {
            newest.entry(&log.edge).and_modify(|least| *least = hours.min(*least)).or_insert(hours);
        }
    }
    newest.into_iter().map(|(edge, hours)| EdgeStatus {
        edge: edge.clone(),
        kinds: BTreeSet::new(),
        revision: Revision::default(),
        is_connected: false,
        has_rejected: false,
        silent: Duration::from_secs(3_600) * hours,
        newest_version: ClusterVersion::from_subscriber(0),
    })
}

/// An edge that is away for longer was probably shut down for good.
const REMEMBERED_HOURS: u32 = 24;
const REMEMBERED: Duration = Duration::from_secs(3_600 * REMEMBERED_HOURS as u64);
/// How many subscriptions of edges a voter serves. An edge has two, and two more while it hands over, so one voter has
/// room for all of 4,096 edges.
pub(crate) const EDGE_SUBSCRIPTIONS_MAX: usize = 16_384;
/// More than a voter lets subscribe at the same time, so that only those that are gone are ever forgotten.
const SUBSCRIPTIONS_MAX: usize = 2 * EDGE_SUBSCRIPTIONS_MAX;

#[cfg(test)]
mod tests {
    use super::*;
    use types::roll_up::LogId;

    fn id(edge: &str) -> SubscriptionId {
        (edge.parse().unwrap(), BTreeSet::from([Kind::Key]))
    }

    /// Edge, revision, whether it is connected, and for how many seconds it has been silent.
    fn status(known: &Subscriptions, now: Instant) -> Vec<(String, u64, bool, u64)> {
        let row = |status: EdgeStatus| {
            (status.edge.to_string(), status.revision.0, status.is_connected, status.silent.as_secs())
        };
        known.status(now).into_iter().map(row).collect()
    }

    #[test]
    fn an_edge_uses_what_it_acknowledged_and_what_does_not_concern_it() {
        let in_use =
            |acknowledged, sent, checked| in_use(Revision(acknowledged), Revision(sent), Revision(checked)).0;
        assert_eq!(in_use(5, 5, 9), 9, "nothing was sent after 5");
        assert_eq!(in_use(5, 8, 9), 5, "the update 8 is on its way");
    }

    #[test]
    fn only_the_newest_subscription_of_an_edge_counts() {
        let edges = Edges::default();
        let (edge, kinds) = id("ap-south/e1");
        let subscribe = |revision| {
            edges.subscribed(edge.clone(), kinds.clone(), Revision(revision), ClusterVersion::NEWEST)
        };
        let mut cut = subscribe(3);
        let mut next = subscribe(3);
        next.acknowledged(Revision(7));
        next.sent(Revision(7), Revision(7));
        cut.acknowledged(Revision(4));
        cut.sent(Revision(4), Revision(4));
        drop(cut);
        let shown = || status(&edges.known(), Instant::now());
        assert_eq!(shown(), [("ap-south/e1".to_owned(), 7, true, 0)]);
        next.rejected();
        drop(next);
        assert_eq!(shown(), [("ap-south/e1".to_owned(), 7, false, 0)], "it is remembered");
        assert!(edges.status([].iter(), 0)[0].has_rejected);
    }

    #[test]
    fn an_edge_that_is_gone_is_forgotten_after_a_day_or_if_there_are_too_many() {
        let (mut known, began) = (Subscriptions::default(), Instant::now());
        let after = |seconds| began + Duration::from_secs(seconds);
        for (edge, seconds) in [("a/stays", 0), ("a/first", 10), ("a/second", 60), ("a/third", 70)] {
            known.begin(id(edge), Revision(1), ClusterVersion::NEWEST, after(seconds));
            known.newest.get_mut(&id(edge)).unwrap().is_connected = edge == "a/stays";
        }
        let left =
            |known: &Subscriptions| status(known, after(0)).into_iter().map(|row| row.0).collect::<Vec<_>>();
        known.forget_gone(4, after(9 + REMEMBERED.as_secs()));
        assert_eq!(left(&known), ["a/first", "a/second", "a/stays", "a/third"]);
        known.forget_gone(4, after(10 + REMEMBERED.as_secs()));
        assert_eq!(left(&known), ["a/second", "a/stays", "a/third"]);
        known.forget_gone(2, after(80));
        assert_eq!(left(&known), ["a/stays", "a/third"]);
    }

    #[test]
    fn edges_are_known_from_their_usage_for_a_day() {
        let log = |edge: &str, hour| Log { id: LogId([1; 16]), edge: edge.parse().unwrap(), last: 1, hour };
        let logs = [log("a/e1", 70), log("a/e1", 99), log("a/old", 76), log("a/e2", 77), log("a/e3", 101)];
        let known = from_usage(logs.iter(), 100);
        let hours: Vec<_> =
            known.map(|status| (status.edge.to_string(), status.silent.as_secs() / 3_600)).collect();
        assert_eq!(hours, [("a/e1".to_owned(), 2), ("a/e2".to_owned(), 24), ("a/e3".to_owned(), 1)]);
    }
}
