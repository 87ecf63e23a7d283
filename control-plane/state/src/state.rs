//! The tables of intent, and how a command changes them.

use crate::access::{Access, Edit};
use crate::check::{self, Faults};
use crate::command::{Command, Stamped};
use crate::losses::Losses;
use crate::references::Referrers;
use crate::removals::Removals;
use crate::session::{Session, Sessions, WriteStatus};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use types::intent::{
    ClientId, Event, Fault, FormerStore, Incarnation, Kind, Operation, Position, Reason, Removal, Resource,
    ResourceId, Restore, Revision, Stored, Write,
};
use types::{ClusterVersion, ServerKey, UnixMs};

/// The replicated state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct State {
    version: ClusterVersion,
    cluster: String,
    incarnation: Incarnation,
    revision: Revision,
    shrink_revision: Revision,
    pub(crate) resources: BTreeMap<Kind, BTreeMap<ResourceId, Arc<Stored>>>,
    pub(crate) referrers: Referrers,
    sessions: Sessions,
    losses: Losses,
    removals: Removals,
    restore: Option<Restore>,
    access: Access,
}

/// The reply to a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteReply {
    /// The revision that the write made or, if it was refused, the current one.
    pub position: Position,
    /// Why the write was refused and changed nothing. Empty if it was applied.
    pub faults: Vec<Fault>,
}

/// What a write has changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Written {
    pub revision: Revision,
    /// At most one for each resource, in the order of the write.
    pub events: Vec<Event>,
    pub expects_shrink: bool,
    pub session: Session,
    /// The client whose last write was forgotten to make room.
    pub forgotten: Option<ClientId>,
    /// Removals that are remembered since this write. `None` for those that are no longer.
    pub removals: BTreeMap<ResourceId, Option<Removal>>,
    pub access: Vec<Edit>,
}

/// Everything that is not in the tables.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Head {
    pub version: ClusterVersion,
    pub cluster: String,
    pub incarnation: Incarnation,
    pub revision: Revision,
    /// Subscribers with an older snapshot must expect that a large part of some kind is missing.
    pub shrink_revision: Revision,
    pub losses: Losses,
    /// `None` unless the cluster was restored.
    pub restore: Option<Restore>,
}

/// One row of one table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Record {
    Resource(Arc<Stored>),
    Session(Session),
    Removal(Removal),
    Access(types::access::Record),
}

impl State {
    /// Applies the command at `index` of the log. The same commands in the same order give the same state on every
    /// voter. Returns no changes if a write was refused or is a repetition.
    #[must_use]
    pub fn apply(&mut self, index: u64, stamped: &Stamped) -> (WriteReply, Option<Written>) {
        match &stamped.command {
            Command::Found { cluster, incarnation } => {
                if self.cluster.is_empty() {
                    self.cluster.clone_from(cluster);
                    self.incarnation = *incarnation;
                    self.revision = Revision(index);
                }
                (self.reply(Vec::new()), None)
            }
            Command::Write(write) => self.write(Revision(index), stamped.at, write),
            Command::RaiseVersion(to) => {
                self.version = self.version.max(*to);
                (self.reply(Vec::new()), None)
            }
            Command::ConfirmRestore => {
                if let Some(restore) = &mut self.restore {
                    restore.is_confirmed = true;
                }
                (self.reply(Vec::new()), None)
            }
        }
    }

    /// Checks a write without applying it. It may still be refused later, when the state has changed.
    pub fn check(&self, write: &Write) -> Result<(), Vec<Fault>> {
        check::write(self, write)
    }

    fn write(&mut self, revision: Revision, at: UnixMs, write: &Write) -> (WriteReply, Option<Written>) {
        match self.sessions.look_up(write.client, write.sequence) {
            WriteStatus::Done(revision) => {
                let position = Position { revision, ..self.position() };
                return (WriteReply { position, faults: Vec::new() }, None);
            }
            WriteStatus::Old { last } => return (self.reply(Faults::old_sequence(last)), None),
            WriteStatus::New => {}
        }
        let mut decided =
            match write.act.as_ref().map(|act| self.access.decide(act, revision, at)).transpose() {
                Ok(decided) => decided.unwrap_or_default(),
                Err(denied) => {
                    let reason = Reason::Denied { text: denied.to_string() };
                    let fault = Fault { subject: "access".to_owned(), field: String::new(), reason };
                    return (self.reply(vec![fault]), None);
                }
            };
        if let Err(faults) = self.check(write) {
            return (self.reply(faults), None);
        }
        self.access.follow(self, write, &mut decided);
        decided.forget_oldest_revocations(self.version);
        let touched = crate::access::touched_by(write, self);
        let access = self.access.apply(decided, write, touched, at);
        let mut is_large_loss = write.expects_shrink;
        let (mut events, mut removals) = (Vec::new(), BTreeMap::new());
        for change in &write.changes {
            if let Some(former) = self.former_store(&change.operation, revision) {
                events.extend(self.put(&Resource::FormerStore(former), revision, at));
            }
            match &change.operation {
                Operation::Put(resource) => {
                    events.extend(self.put(resource, revision, at));
                    let id = resource.id();
                    if self.removals.forget(&id) {
                        removals.insert(id, None);
                    }
                }
                Operation::Delete(id) => {
                    is_large_loss |= self.losses.count(id.kind(), self.count(id.kind()));
                    let Some(gone) = self.delete(id) else { continue };
                    events.push(Event::Delete(id.clone()));
                    self.remember_removal(&gone, revision, at, &mut removals);
                }
            }
        }
        self.revision = revision;
        if is_large_loss {
            self.shrink_revision = revision;
            self.losses.forget();
        }
        let session = Session { client: write.client, sequence: write.sequence, revision };
        let forgotten = self.sessions.remember(session);
        let expects_shrink = write.expects_shrink;
        let written = Written { revision, events, expects_shrink, session, forgotten, removals, access };
        (self.reply(Vec::new()), Some(written))
    }

    /// The store that a region loses by this operation. It is part of the write itself, so it holds for every client.
    fn former_store(&self, operation: &Operation, replaced: Revision) -> Option<FormerStore> {
        let next = match operation {
            _ if self.version < ClusterVersion::ORDERS_ERASURES => return None,
            Operation::Put(Resource::Region(region)) => Some(&region.store),
            Operation::Delete(ResourceId::Region(_)) => None,
            Operation::Put(_) | Operation::Delete(_) => return None,
        };
        let Resource::Region(before) = &self.get(&operation.id())?.resource else { return None };
        let former = FormerStore { region: before.name.clone(), replaced, url: before.store.clone() };
        (next != Some(&before.store)).then_some(former)
    }

    fn reply(&self, faults: Vec<Fault>) -> WriteReply {
        WriteReply { position: self.position(), faults }
    }

    /// Replaces a hidden key by the stored one. Returns `None` if there is none for this address: otherwise a change of
    /// `base_url` would send the key to any server.
    pub(crate) fn with_stored_key<'a>(&self, resource: &'a Resource) -> Option<Cow<'a, Resource>> {
        let Resource::Node(node) = resource else { return Some(Cow::Borrowed(resource)) };
        let Some(server) = node.server().filter(|server| server.key == Some(ServerKey::Hidden)) else {
            return Some(Cow::Borrowed(resource));
        };
        let Resource::Node(before) = &self.get(&resource.id())?.resource else { return None };
        let key = before.server().filter(|before| before.location == server.location)?.key.clone()?;
        Some(Cow::Owned(Resource::Node(Box::new(node.with_key(key)?))))
    }

    /// Returns `None` if the same resource exists already.
    fn put(&mut self, resource: &Resource, revision: Revision, at: UnixMs) -> Option<Event> {
        let resource = self.with_stored_key(resource)?;
        let id = resource.id();
        let before = self.get(&id).cloned();
        if before.as_ref().is_some_and(|before| before.resource == *resource) {
            return None;
        }
        // An order that is given again covers all that was stored until now.
        let is_new_order = matches!(&*resource, Resource::Erasure(erasure) if erasure.ordered.is_none());
        let created_unix_ms =
            before.as_ref().filter(|_| !is_new_order).map_or(at, |before| before.created_unix_ms);
        if let Some(before) = &before {
            self.referrers.remove(&before.resource);
        }
        let stored = Arc::new(Stored { resource: resource.into_owned(), revision, created_unix_ms });
        self.insert(stored.clone());
        Some(Event::Put(stored))
    }

    fn delete(&mut self, id: &ResourceId) -> Option<Arc<Stored>> {
        let same_kind = self.resources.get_mut(&id.kind())?;
        let gone = same_kind.remove(id)?;
        // States with equal resources must be equal, so an empty table is removed.
        if same_kind.is_empty() {
            self.resources.remove(&id.kind());
        }
        self.referrers.remove(&gone.resource);
        Some(gone)
    }

    fn remember_removal(
        &mut self,
        Stored { resource: gone, created_unix_ms, .. }: &Stored,
        revision: Revision,
        at: UnixMs,
        changed: &mut BTreeMap<ResourceId, Option<Removal>>,
    ) {
        let id = gone.id();
        // An old file would bring back a private model as a public one, or a region without its guards.
        let remembered_since = if gone.forbids() {
            Some(ClusterVersion::REMEMBERS_ALL_RIGHTS)
        } else {
            id.kind().remembered_since()
        };
        if remembered_since.is_none_or(|since| self.version < since) {
            return;
        }
        let expires_unix_ms = match gone {
            Resource::Key(key) => key.expires_unix_ms.at(),
            _ => None,
        };
        let can_be_adopted = id.kind() == Kind::Tenant && self.version >= ClusterVersion::ORDERS_ERASURES;
        let created_unix_ms = can_be_adopted.then_some(*created_unix_ms);
        let removal =
            Removal { id: id.clone(), revision, removed_unix_ms: at, expires_unix_ms, created_unix_ms };
        let forgotten = self.removals.remember(removal.clone());
        changed.insert(id, Some(removal));
        changed.extend(forgotten.map(|id| (id, None)));
    }

    fn insert(&mut self, stored: Arc<Stored>) {
        let id = stored.resource.id();
        self.referrers.add(&stored.resource);
        self.resources.entry(id.kind()).or_default().insert(id, stored);
    }

    /// Restores a state from its head and its records, in any order.
    pub fn restore(head: Head, records: impl IntoIterator<Item = Record>) -> Self {
        let Head { version, cluster, incarnation, revision, shrink_revision, losses, restore } = head;
        let mut state = Self {
            version,
            cluster,
            incarnation,
            revision,
            shrink_revision,
            losses,
            restore,
            ..Self::default()
        };
        records.into_iter().for_each(|record| state.restore_record(record));
        state
    }

    /// Adds one record while the state is restored.
    pub fn restore_record(&mut self, record: Record) {
        match record {
            Record::Resource(stored) => self.insert(stored),
            Record::Session(session) => {
                self.sessions.remember(session);
            }
            Record::Removal(removal) => {
                self.removals.remember(removal);
            }
            Record::Access(record) => self.access.insert(record),
        }
    }

    pub fn head(&self) -> Head {
        Head {
            version: self.version,
            cluster: self.cluster.clone(),
            incarnation: self.incarnation,
            revision: self.revision,
            shrink_revision: self.shrink_revision,
            losses: self.losses.clone(),
            restore: self.restore.clone(),
        }
    }

    pub fn version(&self) -> ClusterVersion {
        self.version
    }

    /// `None` until the first command was applied.
    pub fn cluster(&self) -> Option<&str> {
        (!self.cluster.is_empty()).then_some(self.cluster.as_str())
    }

    pub fn position(&self) -> Position {
        Position { incarnation: self.incarnation, revision: self.revision }
    }

    /// `None` unless the cluster was restored from a backup.
    pub fn restored(&self) -> Option<&Restore> {
        self.restore.as_ref()
    }

    pub fn get(&self, id: &ResourceId) -> Option<&Arc<Stored>> {
        self.resources.get(&id.kind())?.get(id)
    }

    pub fn by_kind(&self, kind: Kind) -> impl Iterator<Item = &Arc<Stored>> {
        self.resources.get(&kind).into_iter().flat_map(BTreeMap::values)
    }

    /// The resources of a kind whose ids sort after this one.
    pub fn by_kind_after(
        &self,
        kind: Kind,
        after: Option<&ResourceId>,
    ) -> impl Iterator<Item = &Arc<Stored>> {
        let range = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        self.resources.get(&kind).into_iter().flat_map(move |all| all.range(range).map(|(_, stored)| stored))
    }

    /// The resources that refer to this one, ordered by id, from after an id on.
    pub fn referring_to(
        &self,
        id: &ResourceId,
        after: Option<ResourceId>,
    ) -> impl Iterator<Item = &Arc<Stored>> + use<'_> {
        self.referrers.after(id, after).filter_map(|by| self.get(by))
    }

    pub fn count(&self, kind: Kind) -> usize {
        self.resources.get(&kind).map_or(0, BTreeMap::len)
    }

    pub fn resources(&self) -> impl Iterator<Item = &Arc<Stored>> {
        self.resources.values().flat_map(BTreeMap::values)
    }

    pub fn access(&self) -> &Access {
        &self.access
    }

    pub fn sessions(&self) -> impl Iterator<Item = Session> {
        self.sessions.iter()
    }

    /// How a resource was removed that does not exist now. `None` if it never existed, or if that is not remembered.
    pub fn removal(&self, id: &ResourceId) -> Option<Removal> {
        self.removals.get(id)
    }

    pub fn removals(&self) -> impl Iterator<Item = Removal> {
        self.removals.iter()
    }
}
