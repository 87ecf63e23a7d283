//! Changes that are written together, and their result. Pure.

use crate::difference::Difference;
use crate::places::Stranded;
use crate::resources::Resources;
use client::operator::EdgeStatus;
use schemars::JsonSchema;
use serde::Serialize;
use std::fmt;
use types::intent::{CHANGES_MAX, Change, Expect, Kind, Operation, Resource, Revision, Stored};
use types::roll_up::EdgeId;
use types::{ClusterVersion, UnixMs};

/// One write. It fails if another write has changed the same resources since they were read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan {
    pub differences: Vec<Difference>,
    /// Allows removing a large part of a kind.
    pub expects_shrink: bool,
}

/// The result of a change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Applied {
    /// The resources that were added, changed or removed.
    pub changes: Vec<Difference>,
    /// Revision of the write; null if nothing changed.
    pub revision: Option<Revision>,
    /// Edges that do not use the change yet. They may still accept a revoked key, for example.
    pub unconfirmed_edges: Vec<Unconfirmed>,
    /// Who has lost the last place by it; absent if nobody is known to.
    #[serde(default, skip_serializing_if = "Stranded::is_empty")]
    pub stranded: Stranded,
}

/// An edge that does not use a change yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Unconfirmed {
    /// Region and name of the edge.
    pub edge: EdgeId,
    /// Whether it is connected to the control plane.
    pub connected: bool,
    /// Whether it has rejected the change or an earlier one, and keeps its previous state.
    pub rejected: bool,
    /// Whether its release is too old for the change. It then ignores a suspension, a tenant's models and that a model is private, and rejects the keys of guarded tenants.
    pub outdated: bool,
    /// Time since the control plane last heard from it.
    pub silent_seconds: u64,
}

impl Plan {
    /// Adds or changes those of the resources that differ from the known ones.
    pub fn put(known: &Resources, wanted: impl IntoIterator<Item = Resource>) -> Self {
        let differences = wanted.into_iter().filter_map(|resource| Difference::new(known, &resource));
        Self { differences: differences.collect(), expects_shrink: false }
    }

    /// Removes resources that the operator has named, which is never a mistake in size.
    pub fn remove<'a>(stored: impl IntoIterator<Item = &'a Stored>) -> Self {
        Self { differences: stored.into_iter().map(Difference::removal).collect(), expects_shrink: true }
    }

    /// One change that was not compared with the cluster.
    pub(crate) fn single(expect: Expect, operation: Operation) -> Self {
        let expects_shrink = matches!(operation, Operation::Delete(_));
        Self { differences: vec![Change { expect, operation }.into()], expects_shrink }
    }

    /// Lets additions succeed although resources of their names were removed before.
    pub(crate) fn allowing_removed(mut self) -> Self {
        self.differences.iter_mut().for_each(Difference::allow_removed);
        self
    }

    /// With a revision, the write fails unless the plan's resources have it.
    #[must_use]
    pub fn expecting(mut self, revision: Option<Revision>) -> Self {
        for Difference { change, .. } in &mut self.differences {
            change.expect = revision.map_or(change.expect, Expect::Revision);
        }
        self
    }

    pub fn is_empty(&self) -> bool {
        self.differences.is_empty()
    }

    /// Splits it into plans that one write can hold, in an order in which each is valid after those before it.
    pub fn parts(&self) -> Vec<Self> {
        let mut differences = self.differences.clone();
        if differences.len() > CHANGES_MAX {
            differences.sort_by_key(|difference| place_in_order(&difference.change));
        }
        let part =
            |part: &[Difference]| Self { differences: part.to_vec(), expects_shrink: self.expects_shrink };
        differences.chunks(CHANGES_MAX).map(part).collect()
    }

    /// The resources after the plan was written at this revision and time.
    pub fn applied_to(&self, mut known: Resources, revision: Revision, at: UnixMs) -> Resources {
        for Difference { id, change, .. } in &self.differences {
            let created_unix_ms = known.remove(id).map_or(at, |before| before.created_unix_ms);
            if let Operation::Put(resource) = change.operation.clone() {
                known.insert(id.clone(), Stored { resource, revision, created_unix_ms });
            }
        }
        known
    }

    /// The version that an edge must know, or else it allows what the plan forbids.
    pub(crate) fn needs_of_edges(&self) -> ClusterVersion {
        self.differences.iter().map(|it| it.change.operation.warns_before()).max().unwrap_or_default()
    }

    pub fn changes(&self) -> Vec<Change> {
        self.differences.iter().map(|difference| difference.change.clone()).collect()
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.differences.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))
    }
}

impl Unconfirmed {
    pub(crate) fn new(status: &EdgeStatus, needs: ClusterVersion) -> Self {
        Self {
            edge: status.edge.clone(),
            connected: status.is_connected,
            rejected: status.has_rejected,
            outdated: status.is_connected && status.newest_version < needs,
            silent_seconds: status.silent.as_secs(),
        }
    }
}

/// A resource is added after those that it refers to, and removed before them.
fn place_in_order(change: &Change) -> isize {
    let place = match change.operation.id().kind() {
        Kind::Model => 0,
        Kind::Guard => 1,
        Kind::Region => 2,
        Kind::Zone | Kind::Tool => 4,
        Kind::Version => 6,
        Kind::Node => 8,
        Kind::Policy => 10,
        Kind::Tenant => 12,
        Kind::Key => 14,
        Kind::Deployment | Kind::Issuer => 16,
        Kind::Drain | Kind::Pool | Kind::Split | Kind::Rollout | Kind::Freeze | Kind::Domain => 18,
        Kind::Frontend
        | Kind::DnsKey
        | Kind::Certificate
        | Kind::Acme
        | Kind::FormerStore
        | Kind::Erasure
        | Kind::GpuJob
        | Kind::Adoption => 20,
    };
    match &change.operation {
        Operation::Put(Resource::Node(node)) if node.host().is_some() => place + 1,
        // An adapter needs its tenant, and the deployment of its base.
        Operation::Put(Resource::Version(version)) if version.adapter.is_some() => 17,
        Operation::Put(_) => place,
        Operation::Delete(_) => isize::MAX - place,
    }
}
