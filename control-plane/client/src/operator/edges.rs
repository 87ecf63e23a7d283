//! Finds out which edges do not use a change yet.

use super::{Channel, Operator, too_late};
use futures_util::future::join_all;
use proto::edges::EdgeStatus;
use proto::v1;
use proto::v1::cluster_client::ClusterClient;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::{Code, Status};
use types::ClusterVersion;
use types::intent::{IntentFollower, Kind, Revision};
use types::roll_up::EdgeId;

impl Operator {
    /// Waits until all connected edges use a change of these kinds, but not longer than `most`. Returns the newest news
    /// of each edge that does not use it, connected or not. Edges that are too old for the version that it `needs` count too.
    ///
    /// If a voter runs a release that cannot tell, nothing is known, and no edge is returned.
    pub async fn unconfirmed(
        &self,
        revision: Revision,
        kinds: &BTreeSet<Kind>,
        needs: ClusterVersion,
        most: Duration,
    ) -> Vec<EdgeStatus> {
        let deadline = Instant::now() + most;
        // Edges may be connected to voters that this operator does not know yet.
        let _ = timeout_at(deadline, self.learn_voters()).await;
        let voters = self.voters.now();
        let asked = voters.iter().map(|voter| {
            let channel = self.channel(voter);
            async move { once_confirmed(channel, revision, kinds, deadline).await }
        });
        let mut known = Vec::new();
        for reply in join_all(asked).await {
            match reply {
                Ok(edges) => known.extend(edges),
                Err(status) if status.code() == Code::Unimplemented => return Vec::new(),
                // Its edges connect to another voter, or are known there from before.
                Err(_) => {}
            }
        }
        behind(known, revision, kinds, needs)
    }
}

/// Asks one voter until all edges that are connected to it use the change. Returns its last response.
async fn once_confirmed(
    channel: Channel,
    revision: Revision,
    kinds: &BTreeSet<Kind>,
    deadline: Instant,
) -> Result<Vec<EdgeStatus>, Status> {
    let mut client = ClusterClient::new(channel).max_decoding_message_size(REPLY_BYTES_MAX);
    let mut last = Err(too_late());
    loop {
        let edges = match timeout_at(deadline, client.edges(v1::EdgesRequest {})).await {
            Ok(Ok(reply)) => reply.into_inner().edges,
            Ok(Err(status)) => return last.or(Err(status)),
            Err(_) => return last,
        };
        let edges: Vec<EdgeStatus> =
            edges.into_iter().filter_map(|edge| EdgeStatus::try_from(edge).ok()).collect();
        let is_awaited = |edge: &EdgeStatus| {
            let lacks_change = edge.revision < revision && !edge.kinds.is_disjoint(kinds);
            edge.is_connected && !edge.has_rejected && lacks_change
        };
        let is_done = !edges.iter().any(is_awaited);
        last = Ok(edges);
        if is_done || Instant::now() + ASK_EVERY >= deadline {
            return last;
        }
        sleep(ASK_EVERY).await;
    }
}

/// The edges that do not use a change of these kinds, each with its most silent subscription to one of them.
///
/// An edge that has moved to another voter is still known to the first one, so the voter that heard it last counts.
fn behind(
    known: Vec<EdgeStatus>,
    revision: Revision,
    kinds: &BTreeSet<Kind>,
    needs: ClusterVersion,
) -> Vec<EdgeStatus> {
    let mut edges: BTreeMap<EdgeId, Vec<EdgeStatus>> = BTreeMap::new();
    for status in known {
        edges.entry(status.edge.clone()).or_default().push(status);
    }
    let behind = |statuses: Vec<EdgeStatus>| {
        let newest = |kind: &Kind| {
            let subscribed = statuses.iter().filter(|status| status.kinds.contains(kind));
            // Without one, the edge is known from its usage, or by what else it has subscribed to.
            let any = || statuses.iter().min_by_key(|status| status.silent);
            subscribed.min_by_key(|status| status.silent).or_else(any)
        };
        // Both subscriptions of an edge have models and regions, and each must use the change.
        let is_current = |status: &&EdgeStatus| {
            let is_replaced = statuses.iter().any(|it| it.kinds == status.kinds && it.silent < status.silent);
            let is_in_both = |kind: &Kind| {
                kind.is_followed_by(IntentFollower::EdgeRouting)
                    && kind.is_followed_by(IntentFollower::EdgeTenants)
            };
            status.is_connected && !is_replaced && status.kinds.intersection(kinds).any(is_in_both)
        };
        let is_behind = |status: &&EdgeStatus| {
            status.revision < revision || status.kinds.is_disjoint(kinds) || status.newest_version < needs
        };
        let counted = kinds.iter().filter_map(newest).chain(statuses.iter().filter(is_current));
        counted.filter(is_behind).max_by_key(|status| status.silent).cloned()
    };
    edges.into_values().filter_map(behind).collect()
}

const ASK_EVERY: Duration = Duration::from_millis(50);
/// All subscriptions that a voter remembers.
const REPLY_BYTES_MAX: usize = 16 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    const TENANTS: &[Kind] = &[Kind::Tenant, Kind::Key];
    const ROUTING: &[Kind] = &[Kind::Node, Kind::Drain];

    fn status(edge: &str, kinds: &[Kind], revision: u64, silent_s: u64) -> EdgeStatus {
        EdgeStatus {
            edge: edge.parse().unwrap(),
            kinds: kinds.iter().copied().collect(),
            revision: Revision(revision),
            is_connected: silent_s < 10,
            has_rejected: false,
            silent: Duration::from_secs(silent_s),
            newest_version: ClusterVersion::NEWEST,
        }
    }

    fn behind_at_7(known: &[EdgeStatus], kinds: &[Kind]) -> Vec<(String, u64)> {
        let behind =
            behind(known.to_vec(), Revision(7), &kinds.iter().copied().collect(), ClusterVersion::NEWEST);
        behind.into_iter().map(|status| (status.edge.to_string(), status.silent.as_secs())).collect()
    }

    #[test]
    fn the_voter_that_heard_an_edge_last_counts() {
        let known = [
            status("a/moved", TENANTS, 5, 40),
            status("a/moved", TENANTS, 7, 1),
            status("a/restarted", TENANTS, 7, 40),
            status("a/restarted", TENANTS, 6, 1),
            status("b/away", TENANTS, 5, 40),
            status("b/away", TENANTS, 4, 90),
        ];
        let expected = [("a/restarted".to_owned(), 1), ("b/away".to_owned(), 40)];
        assert_eq!(behind_at_7(&known, &[Kind::Key]), expected);
    }

    #[test]
    fn only_subscriptions_to_what_was_changed_count() {
        let known = [status("a/e1", TENANTS, 9, 1), status("a/e1", ROUTING, 5, 3)];
        assert_eq!(behind_at_7(&known, &[Kind::Key]), []);
        assert_eq!(behind_at_7(&known, &[Kind::Key, Kind::Drain]), [("a/e1".to_owned(), 3)]);
    }

    #[test]
    fn an_edge_that_ignores_the_new_fields_has_confirmed_nothing() {
        let older = EdgeStatus {
            newest_version: ClusterVersion::from_subscriber(0),
            ..status("a/e1", TENANTS, 7, 1)
        };
        assert_eq!(behind_at_7(&[older], &[Kind::Tenant]), [("a/e1".to_owned(), 1)]);
    }

    #[test]
    fn an_edge_that_is_only_known_from_its_usage_has_confirmed_nothing() {
        let from_usage = status("a/e1", &[], 0, 7_200);
        let known = [from_usage.clone()];
        assert_eq!(behind_at_7(&known, &[Kind::Key]), [("a/e1".to_owned(), 7_200)]);
        let known = [from_usage, status("a/e1", TENANTS, 7, 1)];
        assert_eq!(behind_at_7(&known, &[Kind::Key]), [], "another voter knows more");
    }
}
