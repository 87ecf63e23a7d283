//! A consistent snapshot of the intent: all resources of some kinds at one position of the log.

use crate::resources::Resources;
use crate::rights;
use std::sync::Arc;
use types::intent::{Event, Kind, Position, ResourceId, Revision, Stored};

/// All resources that a subscriber follows, at one position.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Snapshot {
    pub(crate) position: Position,
    /// The last earlier write that was expected to remove a large part of one kind.
    pub(crate) shrink_revision: Revision,
    pub(crate) resources: Resources,
    /// It may lack resources or fields: they were left out when it was loaded from disk, or an older release saved it.
    /// So changes cannot be applied to it: only a whole snapshot can replace it.
    pub(crate) is_partial: bool,
}

/// How a snapshot differs from the previous one.
#[derive(Debug, Clone, Copy)]
pub enum Changed<'a> {
    /// Anything may have changed.
    Whole,
    These(&'a [Event]),
}

/// Events that turn one snapshot into the next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Changes {
    pub(crate) revision: Revision,
    pub(crate) events: Vec<Event>,
    pub(crate) expects_shrink: bool,
}

/// Reverts [`Changes`] that the consumer rejected.
#[must_use = "rejected changes must be undone"]
pub(crate) struct Undo {
    position: Position,
    shrink_revision: Revision,
    before: Vec<(ResourceId, Option<Arc<Stored>>)>,
}

impl Snapshot {
    pub fn new(
        position: Position,
        shrink_revision: Revision,
        resources: impl IntoIterator<Item = Stored>,
    ) -> Self {
        Self { position, shrink_revision, resources: resources.into_iter().collect(), is_partial: false }
    }

    pub fn position(&self) -> Position {
        self.position
    }

    pub fn get(&self, id: &ResourceId) -> Option<&Arc<Stored>> {
        self.resources.get(id)
    }

    pub fn count(&self, kind: Kind) -> usize {
        self.resources.count(kind)
    }

    pub fn resources(&self) -> impl Iterator<Item = &Arc<Stored>> {
        self.resources.iter()
    }

    /// Changes the snapshot in place: a copy of a hundred thousand keys for each new key would cost more than the
    /// change.
    pub(crate) fn apply(&mut self, changes: &Changes) -> Undo {
        let (position, shrink_revision) = (self.position, self.shrink_revision);
        let before = changes.events.iter().map(|event| match event {
            Event::Put(stored) => (stored.resource.id(), self.resources.insert(stored.clone())),
            Event::Delete(id) => (id.clone(), self.resources.remove(id)),
        });
        let before = before.collect();
        self.position.revision = changes.revision;
        if changes.expects_shrink {
            self.shrink_revision = changes.revision;
        }
        Undo { position, shrink_revision, before }
    }

    /// Whether the changes that were just applied can take a right back.
    pub(crate) fn may_restrict(&self, undo: &Undo) -> bool {
        undo.before.iter().any(|(id, before)| {
            let [before, after] = [before.as_ref(), self.get(id)].map(|it| it.map(|stored| &stored.resource));
            rights::may_restrict(before, after)
        })
    }

    pub(crate) fn undo(&mut self, undo: Undo) {
        for (id, before) in undo.before {
            match before {
                Some(stored) => self.resources.insert(stored),
                None => self.resources.remove(&id),
            };
        }
        self.position = undo.position;
        self.shrink_revision = undo.shrink_revision;
    }
}
