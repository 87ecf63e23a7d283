//! Writes that the leader makes by itself. They are like any write of an operator. If one is proposed twice, the second
//! has no effect.

use crate::state::State;
use types::intent::{Change, DrainScope, Expect, Kind, Operation, Resource, ResourceId};
use types::{NodeKey, UnixMs};

/// Deletes the drains and the freeze that have expired, and the drains of replicas that are gone.
pub fn lift_drains(state: &State, now: UnixMs) -> Vec<Change> {
    let ended = state.by_kind(Kind::Drain).chain(state.by_kind(Kind::Freeze)).filter_map(|stored| {
        let until = match &stored.resource {
            Resource::Drain(drain) if drain.pod && !is_replica(state, &drain.scope) => now,
            Resource::Drain(drain) => drain.until_unix_ms?,
            Resource::Freeze(freeze) => freeze.until_unix_ms,
            _ => return None,
        };
        // One that was extended in the meantime stays.
        let (expect, operation) =
            (Expect::Revision(stored.revision), Operation::Delete(stored.resource.id()));
        (until <= now).then_some(Change { expect, operation })
    });
    ended.take(LIFTED_AT_ONCE_MAX).collect()
}

/// Deletes the node of a host's agent and the servers that it hosts, with their drains.
pub fn remove_nodes_of(state: &State, host: &NodeKey) -> Vec<Change> {
    let nodes = state.by_kind(Kind::Node).filter_map(|stored| match &stored.resource {
        Resource::Node(node) if node.key == *host && node.server().is_none() => Some(&node.key),
        Resource::Node(node) if node.host().as_ref() == Some(host) => Some(&node.key),
        _ => None,
    });
    let ids = nodes
        .flat_map(|key| [ResourceId::Drain(DrainScope::Node(key.clone())), ResourceId::Node(key.clone())]);
    let existing = ids.filter(|id| state.get(id).is_some());
    existing.map(|id| Change { expect: Expect::Anything, operation: Operation::Delete(id) }).collect()
}

pub(crate) fn is_replica(state: &State, scope: &DrainScope) -> bool {
    let DrainScope::Node(key) = scope else { return false };
    state
        .by_kind(Kind::Pool)
        .any(|it| matches!(&it.resource, Resource::Pool(pool) if pool.replica_named(key).is_some()))
}

/// The next plan deletes the rest.
const LIFTED_AT_ONCE_MAX: usize = 100;
