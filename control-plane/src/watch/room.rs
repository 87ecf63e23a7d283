//! How many subscribers a voter serves at once. Edges have room of their own: without updates they accept revoked keys,
//! so they must not be crowded out by agents, or wait behind thousands of them after a restart.

use crate::edges::EDGE_SUBSCRIPTIONS_MAX;
use identity::Role;
use identity::refusal::Warnings;
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;

pub(super) struct Rooms {
    edges: Room,
    others: Room,
}

struct Room {
    name: &'static str,
    most: usize,
    subscriptions: Arc<Semaphore>,
    snapshots: Arc<Semaphore>,
    warnings: Warnings,
}

/// Leave for one subscription, until it is dropped.
pub(super) struct Place {
    /// Where it waits for its turn to get a full snapshot.
    pub(super) snapshots: Arc<Semaphore>,
    _permit: OwnedSemaphorePermit,
}

impl Rooms {
    pub(super) fn new() -> Self {
        let room = |name, most| Room {
            name,
            most,
            subscriptions: Arc::new(Semaphore::new(most)),
            snapshots: Arc::new(Semaphore::new(SNAPSHOTS_MAX)),
            warnings: Warnings::default(),
        };
        Self {
            edges: room("edges", EDGE_SUBSCRIPTIONS_MAX),
            others: room("agents and others", OTHER_SUBSCRIPTIONS_MAX),
        }
    }

    pub(super) fn enter(&self, role: Role) -> Result<Place, Status> {
        let Room { name, most, subscriptions, snapshots, warnings } =
            if role == Role::Edge { &self.edges } else { &self.others };
        if let Ok(permit) = subscriptions.clone().try_acquire_owned() {
            return Ok(Place { snapshots: snapshots.clone(), _permit: permit });
        }
        if warnings.is_due(name, Instant::now()) {
            tracing::warn!(of = name, most, "too many subscriptions; further ones are rejected");
        }
        Err(Status::resource_exhausted(format!(
            "this voter has reached its limit of {most} subscriptions of {name}"
        )))
    }
}

/// More than a cluster may have hosts. Each costs some tens of kilobytes.
const OTHER_SUBSCRIPTIONS_MAX: usize = 65_536;
/// Each holds a list of all resources for a while. If many subscribers return at once, they take turns.
const SNAPSHOTS_MAX: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agents_cannot_take_the_places_or_the_turns_of_edges() {
        let rooms = Rooms::new();
        let mut agents = Vec::from_iter(std::iter::from_fn(|| rooms.enter(Role::RegionAgent).ok()));
        assert_eq!(agents.len(), OTHER_SUBSCRIPTIONS_MAX);
        agents[0].snapshots.forget_permits(SNAPSHOTS_MAX);
        assert!(rooms.enter(Role::Edge).unwrap().snapshots.try_acquire().is_ok());
        agents.pop();
        assert!(rooms.enter(Role::RegionAgent).is_ok());
    }
}
