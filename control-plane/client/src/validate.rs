//! Validates updates from voters before they are used. Pure: it returns what an update changes, or why it is rejected.

use crate::resources::Resources;
use crate::restored::restore_in;
use crate::snapshot::{Changes, Snapshot};
use prost::Message;
use proto::{BadMessage, v1};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::intent::{
    Event, Incarnation, Kind, Position, ResourceId, Restore, Revision, Stored, is_large_loss,
};

/// Validates the updates of one subscription, in order.
pub(crate) struct Validator {
    kinds: Vec<Kind>,
    parts: Option<Parts>,
    /// The restore of the last snapshot, if its cluster was restored.
    pub(crate) restore: Option<Restore>,
}

/// What an accepted update contains.
#[derive(Debug, PartialEq)]
pub(crate) enum Accepted {
    /// A part of a snapshot; more parts follow.
    Part,
    /// No changes up to this revision.
    Unchanged(Revision),
    Snapshot(Snapshot),
    Changes(Changes),
}

/// Why an update is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("it builds on revision {follows}, but the current revision is {has}")]
    Gap { has: Revision, follows: Revision },
    #[error("it has revision {got}, but revision {has} is already in use")]
    NotNewer { has: Revision, got: Revision },
    /// Incarnations have no order, so neither is newer. After a restore, an operator must tell followers to switch.
    #[error(
        "it belongs to incarnation {got} of the cluster, but the saved snapshots belong to {has}; if the cluster was \
         restored from a backup, run `rhumb cluster confirm-restore`; to follow another cluster, delete the saved \
         snapshots and restart"
    )]
    Foreign { has: Incarnation, got: Incarnation },
    #[error("it cannot be decoded: {0}")]
    Bad(#[from] BadMessage),
    #[error("{id} is not of a subscribed kind")]
    NotAsked { id: ResourceId },
    #[error("it contains {id} twice")]
    Twice { id: ResourceId },
    #[error("a snapshot was interrupted by another update")]
    Torn,
    #[error("the snapshot is larger than {SNAPSHOT_BYTES_MAX} bytes")]
    TooLarge,
    #[error("the snapshot has {came} of {total} resources")]
    Incomplete { total: u64, came: u64 },
    #[error(
        "{lost} of {of} {kind} resources would be removed, but no write was marked as expecting such a large removal"
    )]
    Shrink { kind: Kind, lost: usize, of: usize },
    #[error("{0}")]
    Consumer(String),
}

/// What to try after a rejected update.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Remedy {
    /// The content is fine: resume from the current revision, at any voter.
    Resume,
    /// This voter sends bad data: request a full snapshot from another one.
    Elsewhere,
    /// Every voter would send the same: request a full snapshot once there is a newer revision.
    Newer,
}

struct Parts {
    position: Position,
    bytes: usize,
    resources: Resources,
    /// How many resources of each kind the current snapshot contains too.
    known: BTreeMap<Kind, usize>,
}

impl Refusal {
    pub(crate) fn remedy(&self) -> Remedy {
        match self {
            Self::Gap { .. } | Self::NotNewer { .. } => Remedy::Resume,
            Self::Shrink { .. } | Self::Consumer(_) => Remedy::Newer,
            Self::Foreign { .. }
            | Self::Bad(_)
            | Self::NotAsked { .. }
            | Self::Twice { .. }
            | Self::Torn
            | Self::TooLarge
            | Self::Incomplete { .. } => Remedy::Elsewhere,
        }
    }

    /// Whether the voter sends updates that this subscriber can follow, though not this one.
    pub(crate) fn is_from_its_cluster(&self) -> bool {
        self.remedy() != Remedy::Resume && !matches!(self, Self::Foreign { .. })
    }
}

impl Validator {
    pub(crate) fn new(kinds: &[Kind]) -> Self {
        Self { kinds: kinds.to_vec(), parts: None, restore: None }
    }

    /// Validates the next update against the snapshot in use.
    pub(crate) fn accept(&mut self, has: Option<&Snapshot>, update: v1::Update) -> Result<Accepted, Refusal> {
        use v1::update::Content;
        let position =
            Position { incarnation: Incarnation(update.incarnation), revision: Revision(update.revision) };
        let ours = has.map(|snapshot| snapshot.position);
        let restore = restore_in(&update);
        if let Some(ours) = ours
            && ours.incarnation != position.incarnation
            && !restore.as_ref().is_some_and(|restore| restore.takes_over(ours.revision))
        {
            return Err(Refusal::Foreign { has: ours.incarnation, got: position.incarnation });
        }
        self.restore = restore;
        let content = update.content.ok_or_else(|| BadMessage::missing("content"))?;
        if let Content::Snapshot(part) = content {
            return self.part(has, position, part);
        }
        if self.parts.take().is_some() {
            return Err(Refusal::Torn);
        }
        let here = ours.map_or(Revision(0), |ours| ours.revision);
        let has = has.filter(|has| !has.is_partial);
        let (Some(snapshot), true) = (has, update.prev_revision == here.0) else {
            return Err(Refusal::Gap { has: here, follows: Revision(update.prev_revision) });
        };
        match content {
            Content::Bookmark(_) if position.revision >= here => Ok(Accepted::Unchanged(position.revision)),
            Content::Delta(delta) if position.revision > here => {
                self.delta(snapshot, position.revision, delta).map(Accepted::Changes)
            }
            _ => Err(Refusal::NotNewer { has: here, got: position.revision }),
        }
    }

    fn part(
        &mut self,
        has: Option<&Snapshot>,
        position: Position,
        part: v1::Snapshot,
    ) -> Result<Accepted, Refusal> {
        let mut parts = match self.parts.take() {
            Some(parts) if parts.position != position => return Err(Refusal::Torn),
            Some(parts) => parts,
            None => Parts { position, bytes: 0, resources: Resources::default(), known: BTreeMap::new() },
        };
        // The extra cost per part also bounds a snapshot of endlessly many empty parts.
        parts.bytes += part.encoded_len() + PART_COST;
        if parts.bytes > SNAPSHOT_BYTES_MAX {
            return Err(Refusal::TooLarge);
        }
        for (at, stored) in part.resources.into_iter().enumerate() {
            let mut stored = self.read(stored).map_err(|refusal| within(refusal, at))?;
            let id = stored.resource.id();
            let before = has.and_then(|has| has.get(&id));
            if before.is_some() {
                *parts.known.entry(id.kind()).or_default() += 1;
            }
            // Unchanged resources are shared with the current snapshot, so that memory does not hold them twice.
            let stored = match before.filter(|before| ***before == stored) {
                Some(same) => same.clone(),
                None => {
                    parts.resources.share(&mut stored.resource);
                    Arc::new(stored)
                }
            };
            if parts.resources.insert(stored).is_some() {
                return Err(Refusal::Twice { id });
            }
        }
        let Some(total) = part.total else {
            self.parts = Some(parts);
            return Ok(Accepted::Part);
        };
        let came = parts.resources.len() as u64;
        if came != total {
            return Err(Refusal::Incomplete { total, came });
        }
        let shrink_revision = Revision(part.shrink_revision);
        let snapshot = Snapshot { position, shrink_revision, resources: parts.resources, is_partial: false };
        let Some(has) = has else { return Ok(Accepted::Snapshot(snapshot)) };
        let here = has.position.revision;
        if position.revision < here {
            // The voter lags behind, or was restored from an older state.
            return Err(Refusal::NotNewer { has: here, got: position.revision });
        }
        if position.revision == here && !has.is_partial {
            // The voter could not resume from our revision.
            return Ok(Accepted::Unchanged(here));
        }
        if shrink_revision <= here {
            let known = |kind| parts.known.get(&kind).copied().unwrap_or(0);
            // Only what no write explains can be damage.
            let deleted =
                |kind: Kind| part.deleted.iter().find(|it| it.kind == kind.as_str()).map_or(0, |it| it.count);
            let lost = Kind::ALL.map(|kind| (kind, has.resources.count(kind) - known(kind)));
            refuse_large_loss(has, lost.into_iter().filter(|(kind, lost)| *lost as u64 > deleted(*kind)))?;
        }
        Ok(Accepted::Snapshot(snapshot))
    }

    fn delta(&self, has: &Snapshot, revision: Revision, delta: v1::Delta) -> Result<Changes, Refusal> {
        let mut touched = BTreeSet::new();
        let mut events = Vec::new();
        for (at, event) in delta.events.into_iter().enumerate() {
            let event = self.event(has, event).map_err(|refusal| within(refusal, at))?;
            let id = event.id();
            let is_known = has.get(&id).is_some();
            if !touched.insert(id.clone()) {
                return Err(Refusal::Twice { id });
            }
            // The voter may also announce the deletion of resources that it never sent to this subscriber.
            if is_known || matches!(event, Event::Put(_)) {
                events.push(event);
            }
        }
        if !delta.expects_shrink {
            let mut lost = BTreeMap::<Kind, usize>::new();
            for event in &events {
                if let Event::Delete(id) = event {
                    *lost.entry(id.kind()).or_default() += 1;
                }
            }
            refuse_large_loss(has, lost)?;
        }
        Ok(Changes { revision, events, expects_shrink: delta.expects_shrink })
    }

    fn event(&self, has: &Snapshot, event: v1::Event) -> Result<Event, Refusal> {
        match event.event.ok_or_else(|| BadMessage::missing("event"))? {
            v1::event::Event::Put(stored) => {
                let mut stored = self.read(stored)?;
                has.resources.share(&mut stored.resource);
                Ok(Event::Put(Arc::new(stored)))
            }
            v1::event::Event::Delete(id) => {
                let id: ResourceId = id.parse().map_err(|error| BadMessage::malformed("delete", error))?;
                self.subscribed(id).map(Event::Delete)
            }
        }
    }

    fn read(&self, stored: v1::Stored) -> Result<Stored, Refusal> {
        let stored = Stored::try_from(stored)?;
        self.subscribed(stored.resource.id())?;
        Ok(stored)
    }

    fn subscribed(&self, id: ResourceId) -> Result<ResourceId, Refusal> {
        if self.kinds.contains(&id.kind()) { Ok(id) } else { Err(Refusal::NotAsked { id }) }
    }
}

/// Compares the losses with how many resources of each kind there were before.
fn refuse_large_loss(has: &Snapshot, lost: impl IntoIterator<Item = (Kind, usize)>) -> Result<(), Refusal> {
    for (kind, lost) in lost {
        let of = has.resources.count(kind);
        if is_large_loss(lost, of) {
            return Err(Refusal::Shrink { kind, lost, of });
        }
    }
    Ok(())
}

fn within(refusal: Refusal, at: usize) -> Refusal {
    match refusal {
        Refusal::Bad(bad) => Refusal::Bad(bad.within(&format!("[{at}]"))),
        other => other,
    }
}

/// Enough for a million tenants with a few keys and limits each.
const SNAPSHOT_BYTES_MAX: usize = 512 << 20;
const PART_COST: usize = 1 << 10;

#[cfg(test)]
mod tests;
