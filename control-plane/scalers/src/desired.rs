//! What a driver is to carry out.

use std::collections::BTreeSet;
use types::UnixMs;
use types::intent::{Pool, ReplicaState, Revision};

/// A committed pool. Without `wanted`, the driver only observes.
#[derive(Debug, Clone, Copy)]
pub struct Desired<'a> {
    pub pool: &'a Pool,
    /// The revision of the pool.
    pub revision: Revision,
    /// Why the planner wants this number.
    pub reason: &'a str,
    pub now: UnixMs,
}

/// The part of a pool that drivers act on. Units are named by their ids.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Goal {
    pub wanted: Option<u32>,
    pub draining: BTreeSet<String>,
    pub stopping: BTreeSet<String>,
}

impl Goal {
    pub fn from_pool(pool: &Pool) -> Self {
        let ids = |state| {
            let replicas = pool.replicas.iter().filter(|replica| replica.state == state);
            replicas.filter_map(|replica| Some(replica.external.as_ref()?.id.clone())).collect()
        };
        Self {
            wanted: pool.wanted,
            draining: ids(ReplicaState::Draining),
            stopping: ids(ReplicaState::Stopping),
        }
    }
}
