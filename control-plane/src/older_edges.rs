//! Rejects a write that begins to use a field for which an edge is too old, if the field declares that precaution. The
//! edge would turn clients away, or send requests to the wrong server.

use crate::cluster::Cluster;
use futures_util::future::join_all;
use proto::edges::EdgeStatus;
use proto::v1;
use proto::v1::cluster_client::ClusterClient;
use state::State;
use std::collections::BTreeMap;
use std::time::Duration;
use types::ClusterVersion;
use types::intent::{Change, EdgeRequirement, Fault, Kind, Operation, Reason, ResourceId};
use types::roll_up::EdgeId;

pub(crate) async fn fault(cluster: &Cluster, changes: &[Change]) -> Option<Fault> {
    let (subject, EdgeRequirement { version, field, feature }) = {
        let state = cluster.raft.state();
        let needs = changes.iter().filter_map(|change| Some((change, new_check(&state, change)?)));
        let (change, need) = needs.max_by_key(|(_, need)| need.version)?;
        (change.operation.id().to_string(), need)
    };
    let older = too_old(all_edges(cluster).await, version);
    let others = match older.len().checked_sub(1)? {
        0 => String::new(),
        more => format!(" (and {more} more)"),
    };
    let text = format!(
        "edge {}{others} runs a release without {feature}; upgrade it first. One that is gone counts for an hour, or \
         until its host is removed",
        older[0]
    );
    Some(Fault { subject, field: field.to_owned(), reason: Reason::Malformed { text } })
}

/// What edges must know before the change is written.
fn new_check(state: &State, change: &Change) -> Option<EdgeRequirement> {
    let Operation::Put(new) = &change.operation else { return None };
    let before = state.get(&new.id()).map(|before| &before.resource);
    // Whoever begins to name a guard needs all that the guard needs.
    let added = new.guards().iter().filter(|name| before.is_none_or(|it| !it.guards().contains(name)));
    let of_guards = added.filter_map(|name| {
        let need = state.get(&ResourceId::Guard(name.clone()))?.resource.new_edge_requirement(None)?;
        Some(EdgeRequirement { field: "guards", ..need })
    });
    of_guards.chain(new.new_edge_requirement(before)).max_by_key(|need| need.version)
}

/// Each voter knows only its own subscribers. One that does not respond must not stop the write.
async fn all_edges(cluster: &Cluster) -> Vec<EdgeStatus> {
    let members = cluster.raft.members();
    let others = members.all.keys().filter(|id| **id != cluster.id).flat_map(|id| cluster.raft.places(*id));
    let ask = |voter| async move {
        let client = ClusterClient::new(cluster.dialer.shared_channel(&voter));
        let mut client = client.max_decoding_message_size(REPLY_BYTES_MAX);
        let reply = tokio::time::timeout(REPLY_TIMEOUT, client.edges(v1::EdgesRequest {})).await;
        Some(reply.ok()?.ok()?.into_inner().edges)
    };
    let replies = join_all(Vec::from_iter(others.map(ask))).await.into_iter().flatten().flatten();
    replies.filter_map(|edge| edge.try_into().ok()).chain(cluster.known_edges()).collect()
}

/// Voters also remember the subscriptions from before an upgrade, so only the latest of each edge counts.
fn too_old(mut known: Vec<EdgeStatus>, needed: ClusterVersion) -> Vec<EdgeId> {
    known.retain(|it| it.kinds.contains(&Kind::Key) && (it.is_connected || it.silent < GONE_AFTER));
    known.sort_by_key(|it| (it.is_connected, std::cmp::Reverse(it.silent)));
    let mut latest = BTreeMap::new();
    latest.extend(known.into_iter().map(|it| (it.edge, it.newest_version)));
    latest.into_iter().filter(|(_, version)| *version < needed).map(|(edge, _)| edge).collect()
}

/// An edge that is cut off goes on serving. But one that was shut down must not hold up writes for a day.
const GONE_AFTER: Duration = Duration::from_secs(3_600);
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// All subscriptions that a voter remembers.
const REPLY_BYTES_MAX: usize = 16 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_subscription_of_a_recent_edge_counts() {
        let status = |(edge, version, is_connected, seconds): (&str, u32, bool, u64)| EdgeStatus {
            edge: edge.parse().unwrap(),
            kinds: [Kind::Key].into(),
            revision: Default::default(),
            is_connected,
            has_rejected: false,
            silent: Duration::from_secs(seconds),
            newest_version: ClusterVersion::from_subscriber(version),
        };
        let known = [
            ("a/upgraded", 16, true, 4),
            ("a/upgraded", 15, false, 1),
            ("a/rolled-back", 0, false, 60),
            ("a/rolled-back", 16, false, 90),
            ("a/gone", 15, false, 3_600),
        ];
        assert_eq!(
            too_old(known.map(status).into(), ClusterVersion::GUARDS),
            ["a/rolled-back".parse().unwrap()]
        );
    }
}
