//! openraft's state machine: applies log entries to the state in memory and to its image on disk.

use crate::checksum::{Checksum, Checksums};
use crate::image::Image;
use crate::replicated::{Feed, Replicated};
use crate::snapshot::{self, SnapshotFile, Snapshots};
use crate::tables::Tables;
use crate::wire::{
    LogId, Meta, Reply, StoredMembership, TypeConfig, log_id_to_wire, stored_membership_to_wire,
};
use futures_util::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine, Snapshot};
use openraft::type_config::alias::SnapshotOf;
use openraft::{EntryPayload, OptionalSend};
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard};
use proto::v1;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// openraft with this state machine.
pub(crate) type OpenRaft<S> = openraft::Raft<TypeConfig, Machine<S>>;

/// Cheap to clone. All clones share one state.
pub(crate) struct Machine<S: Replicated>(Arc<Inner<S>>);

struct Inner<S: Replicated> {
    state: RwLock<S>,
    /// Written while `state` is locked for writing, so that a reader who locks both sees a single moment.
    applied: Mutex<Applied>,
    /// The index of the next entry to apply.
    next: watch::Sender<u64>,
    image: Mutex<Image>,
    checksums: Mutex<Checksums>,
    snapshots: Snapshots,
    /// No snapshot is built before then.
    snapshot_after: Mutex<Instant>,
    recent: S::Recent,
}

/// The head of a state and its records.
pub(crate) type Captured<S> = (v1::SnapshotHead, Box<dyn Iterator<Item = <S as Tables>::Record> + Send>);

#[derive(Clone, Default)]
struct Applied {
    last: Option<LogId>,
    membership: StoredMembership,
}

impl<S: Replicated> Clone for Machine<S> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<S: Replicated> Machine<S> {
    /// Starts from what the image held.
    pub(crate) fn new(
        image: Image,
        snapshots: Snapshots,
        held: Option<(v1::SnapshotHead, S)>,
    ) -> Result<Self, String> {
        let nothing = v1::SnapshotHead::default();
        let (head, state) = held.unwrap_or_else(|| (nothing.clone(), S::from_head(&nothing)));
        let meta = snapshot::meta_of(&head)?;
        let recent = S::Recent::default();
        recent.restart_at(&state);
        let applied = Applied { last: meta.last_log_id, membership: meta.last_membership };
        let next = watch::Sender::new(next(applied.last));
        let checksums = Checksums::starting_at(index(applied.last), image.sum());
        Ok(Self(Arc::new(Inner {
            state: RwLock::new(state),
            applied: Mutex::new(applied),
            next,
            checksums: Mutex::new(checksums),
            image: Mutex::new(image),
            snapshots,
            snapshot_after: Mutex::new(Instant::now()),
            recent,
        })))
    }

    pub(crate) fn state(&self) -> RwLockReadGuard<'_, S> {
        // Applying an entry never fails half-way. A panic in it stops openraft, and then the process.
        self.0.state.read()
    }

    pub(crate) fn recent(&self) -> &S::Recent {
        &self.0.recent
    }

    pub(crate) fn snapshots(&self) -> &Snapshots {
        &self.0.snapshots
    }

    /// Follows the index of the next entry to apply.
    pub(crate) fn next(&self) -> watch::Receiver<u64> {
        self.0.next.subscribe()
    }

    pub(crate) fn membership(&self) -> StoredMembership {
        self.applied().membership.clone()
    }

    pub(crate) fn last(&self) -> Option<LogId> {
        self.applied().last
    }

    /// The newest checksum of the state.
    pub(crate) fn checksum(&self) -> Checksum {
        self.checksums().newest()
    }

    /// Whether another voter's state was the same at that moment, as far as this voter still knows.
    pub(crate) fn is_same(&self, other: &Checksum) -> Option<bool> {
        self.checksums().is_same(other)
    }

    /// Makes the image durable.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.image().sync()
    }

    /// Updates the state, then the image, then subscribers, and only then replies to the writers.
    pub(crate) fn apply_batch(&self, batch: Vec<EntryResponder<TypeConfig>>) -> io::Result<()> {
        let (mut changes, mut replies) = (Vec::new(), Vec::with_capacity(batch.len()));
        let head = {
            let mut state = self.0.state.write();
            let mut applied = self.applied();
            for (entry, responder) in batch {
                let id = entry.log_id;
                let mut reply = Reply::default();
                match entry.payload {
                    EntryPayload::Blank => {}
                    EntryPayload::Membership(membership) => {
                        applied.membership = StoredMembership::new(Some(id), membership);
                    }
                    EntryPayload::Normal(proposal) => {
                        let command = S::decode(proposal.0).map_err(|error| {
                            let text = format!("cannot apply log entry {}: {error}", id.index);
                            io::Error::new(io::ErrorKind::InvalidData, text)
                        })?;
                        let (to_caller, changed) = state.apply_command(id.index, &command);
                        reply = Reply(to_caller);
                        changes.extend(changed.map(|changed| (id.index, changed)));
                    }
                }
                applied.last = Some(id);
                if let Some(responder) = responder {
                    replies.push((responder, reply));
                }
            }
            head(&*state, &applied)
        };
        let checksums = self.image().write::<S>(&changes, &head)?;
        self.checksums().add(head.last.map_or(0, |last| last.index), checksums);
        for (_, changed) in changes {
            self.0.recent.add(changed);
        }
        self.0.next.send_replace(head.last.map_or(0, |last| last.index + 1));
        for (responder, reply) in replies {
            responder.send(reply);
        }
        Ok(())
    }

    /// The whole state at one moment. The data itself is not copied.
    pub(crate) fn capture(&self) -> Captured<S> {
        let state = self.state();
        (head(&*state, &self.applied()), state.all_records())
    }

    fn build(&self) -> io::Result<(Meta, SnapshotFile)> {
        let (began, (head, records)) = (Instant::now(), self.capture());
        let file = self.0.snapshots.write::<S>(&head, records)?;
        let pause = began.elapsed().saturating_sub(SNAPSHOT_TIME_FREE) * S::SNAPSHOT_PAUSES;
        *self.0.snapshot_after.lock() = Instant::now() + pause;
        // The log may be purged up to the snapshot from now on, so the image must not be older.
        self.sync()?;
        Ok((snapshot::meta_of(&head).map_err(io::Error::other)?, file))
    }

    pub(crate) fn install(&self, file: SnapshotFile) -> io::Result<()> {
        let (head, new) = snapshot::read::<S>(file.path()).map_err(io::Error::other)?;
        let meta = snapshot::meta_of(&head).map_err(io::Error::other)?;
        let is_kept = self.0.snapshots.kept()?.iter().any(|kept| kept == file.path());
        if !is_kept {
            self.0.snapshots.keep(file, &head)?;
        }
        let sum = self.image().replace::<S>(new.all_records(), &head)?;
        let old = {
            let mut state = self.0.state.write();
            let mut applied = self.applied();
            *applied = Applied { last: meta.last_log_id, membership: meta.last_membership };
            std::mem::replace(&mut *state, new)
        };
        drop(old);
        *self.checksums() = Checksums::starting_at(index(meta.last_log_id), sum);
        self.0.recent.restart_at(&self.state());
        self.0.next.send_replace(next(meta.last_log_id));
        Ok(())
    }

    fn applied(&self) -> MutexGuard<'_, Applied> {
        self.0.applied.lock()
    }

    fn checksums(&self) -> MutexGuard<'_, Checksums> {
        self.0.checksums.lock()
    }

    fn image(&self) -> MutexGuard<'_, Image> {
        self.0.image.lock()
    }
}

fn head<S: Replicated>(state: &S, applied: &Applied) -> v1::SnapshotHead {
    v1::SnapshotHead {
        last: applied.last.as_ref().map(log_id_to_wire),
        membership: Some(stored_membership_to_wire(&applied.membership)),
        ..state.to_head()
    }
}

fn index(last: Option<LogId>) -> u64 {
    last.map_or(0, |id| id.index)
}

fn next(last: Option<LogId>) -> u64 {
    last.map_or(0, |id| id.index + 1)
}

/// Runs work that waits for a disk, outside of the async threads.
async fn off_thread<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

impl<S: Replicated> RaftSnapshotBuilder<TypeConfig> for Machine<S> {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<TypeConfig, SnapshotFile>> {
        let machine = self.clone();
        let (meta, snapshot) = off_thread(move || machine.build()).await?;
        Ok(Snapshot { meta, snapshot })
    }
}

impl<S: Replicated> RaftStateMachine<TypeConfig> for Machine<S> {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let applied = self.applied();
        Ok((applied.last, applied.membership.clone()))
    }

    async fn apply<E>(&mut self, entries: E) -> io::Result<()>
    where
        E: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let mut batches = entries.ready_chunks(BATCH_MAX);
        while let Some(batch) = batches.next().await {
            self.apply_batch(batch.into_iter().collect::<io::Result<_>>()?)?;
        }
        Ok(())
    }

    /// If this declines, openraft tries again after as many entries.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Self> {
        (force || Instant::now() >= *self.0.snapshot_after.lock()).then(|| self.clone())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, _meta: &Meta, file: SnapshotFile) -> io::Result<()> {
        let machine = self.clone();
        off_thread(move || machine.install(file)).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<TypeConfig, SnapshotFile>>> {
        let machine = self.clone();
        let newest = off_thread(move || machine.0.snapshots.newest::<S>().map_err(io::Error::other)).await?;
        Ok(newest.map(|(meta, snapshot)| Snapshot { meta, snapshot }))
    }
}

/// The time for a snapshot of a small state is mostly the wait for the disk.
const SNAPSHOT_TIME_FREE: Duration = Duration::from_millis(100);
/// Entries that are applied under one lock.
const BATCH_MAX: usize = 1024;
