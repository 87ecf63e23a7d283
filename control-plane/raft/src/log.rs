//! The log on disk: openraft's log storage, implemented with raft-log.
//!
//! Appends, votes, truncations and purges go into one file in order, and are acknowledged after a sync. The committed
//! index waits for the next sync: if it is lost, the leader sends it again.

use crate::damage::{self, Damage};
use crate::format::{Encoded, Flushed, Format};
use crate::wire::{Entry, LogId, Payload, TypeConfig, Vote, payload, payload_to_wire};
use openraft::OptionalSend;
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use raft_log::RaftLog;
use raft_log::api::raft_log_writer::RaftLogWriter;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// The log of one voter. Cheap to clone. The directory is locked until the last clone is dropped.
#[derive(Clone)]
pub(crate) struct Log(Arc<RwLock<RaftLog<Format>>>);

#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    #[error(transparent)]
    Damaged(Damage),
    #[error("cannot open the log")]
    Io(#[source] io::Error),
}

impl Log {
    pub(crate) fn open(dir: &Path, chunk_bytes: usize) -> Result<Self, OpenError> {
        std::fs::create_dir_all(dir).map_err(OpenError::Io)?;
        damage::check_log(dir).map_err(OpenError::Damaged)?;
        let mut config = raft_log::Config::new(dir.display());
        // Only one batch of proposals is in flight at a time, so waiting for more would only delay it.
        config.wal.flush_batch_wait = Some(Duration::ZERO);
        config.wal.chunk_max_size = Some(chunk_bytes);
        config.wal.read_buffer_size = Some(READ_BUFFER_BYTES);
        config.log_cache_capacity = Some(CACHE_BYTES);
        let log = RaftLog::open(Arc::new(config)).map_err(OpenError::Io)?;
        let log = Self(Arc::new(RwLock::new(log)));
        log.check_whole(dir).map_err(OpenError::Damaged)?;
        Ok(log)
    }

    /// Creates the log of a restored voter, whose snapshot ends with `last`. Blocks until it is on disk.
    pub(crate) fn create_after(dir: &Path, last: &LogId) -> Result<(), OpenError> {
        let log = Self::open(dir, CHUNK_BYTES)?;
        let (done, wait) = oneshot::channel();
        let begin = |log: &mut RaftLog<Format>| {
            // As if this voter had voted in the term after. Otherwise the first leader would be of an older term than
            // the last entry. There is no voter 0.
            log.save_vote(((last.leader_id.term + 1, 0), 0))?;
            log.purge(parts(last))?;
            log.flush(true, Some(Flushed::One(done)))
        };
        begin(&mut log.write()).map_err(OpenError::Io)?;
        let written = wait.blocking_recv();
        written
            .unwrap_or_else(|_| Err(io::Error::other("the writer of the log has stopped")))
            .map_err(OpenError::Io)
    }

    /// The newest entry, and the newest one that is known to be committed.
    pub(crate) fn ends(&self) -> (Option<LogId>, Option<LogId>) {
        let log = self.read();
        let state = log.log_state();
        (state.last().map(|id| log_id(*id)), state.committed().map(|id| log_id(*id)))
    }

    pub(crate) fn entries(&self, range: Range<u64>) -> io::Result<Vec<Entry>> {
        self.read().read(range.start, range.end).map(|entry| entry.and_then(decoded)).collect()
    }

    /// Whether nothing was ever written: no vote and no entry.
    pub(crate) fn is_empty(&self) -> bool {
        let log = self.read();
        let state = log.log_state();
        state.vote().is_none() && state.last().is_none() && state.purged().is_none()
    }

    /// The newest entry that was purged.
    pub(crate) fn purged(&self) -> Option<LogId> {
        self.read().log_state().purged().map(|id| log_id(*id))
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.read().on_disk_size()
    }

    /// The index of the newest entry that ends a file and is followed by at least this many bytes.
    pub(crate) fn last_before(&self, bytes: u64) -> Option<u64> {
        let stat = self.read().stat();
        let end = stat.open_chunk.global_end;
        let file = stat.closed_chunks.iter().rfind(|file| file.global_end + bytes <= end)?;
        file.log_state.last().map(|id| id.1)
    }

    /// Checks that the first entry exists. If it does not, a file of the log is missing.
    fn check_whole(&self, dir: &Path) -> Result<(), Damage> {
        let log = self.read();
        let state = log.log_state();
        let (Some(last), first) = (state.last(), state.purged().map_or(0, |id| id.1 + 1)) else {
            return Ok(());
        };
        if last.1 >= first && log.read(first, first + 1).next().is_none() {
            return Err(Damage {
                file: dir.to_owned(),
                offset: 0,
                what: format!("entry {first} is missing, the first one that was not purged"),
            });
        }
        Ok(())
    }

    /// Makes a change and waits until it is on disk.
    async fn synced(&self, change: impl FnOnce(&mut RaftLog<Format>) -> io::Result<()>) -> io::Result<()> {
        let (done, wait) = oneshot::channel();
        {
            let mut log = self.write();
            change(&mut log)?;
            log.flush(true, Some(Flushed::One(done)))?;
        }
        wait.await.map_err(|_| io::Error::other("the writer of the log has stopped"))?
    }

    // A panic in a thread that held the lock does no harm: raft-log stays consistent or fails for good.
    fn read(&self) -> RwLockReadGuard<'_, RaftLog<Format>> {
        self.0.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, RaftLog<Format>> {
        self.0.write()
    }
}

impl RaftLogReader<TypeConfig> for Log {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<Entry>> {
        let from = match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index + 1,
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(index) => index + 1,
            Bound::Excluded(index) => *index,
            Bound::Unbounded => u64::MAX,
        };
        if from >= to {
            return Ok(Vec::new());
        }
        self.entries(from..to)
    }

    /// Reads as many entries as fit into one message to a follower.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let log = self.read();
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for entry in log.read(start, end) {
            let (id, payload) = entry?;
            bytes += payload.data.len();
            entries.push(decoded((id, payload))?);
            if bytes >= READ_BYTES_MAX {
                break;
            }
        }
        Ok(entries)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.read().log_state().vote().map(|((term, committed), node)| match committed {
            0 => Vote::new(*term, *node),
            _ => Vote::new_committed(*term, *node),
        }))
    }
}

impl RaftLogStorage<TypeConfig> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let log = self.read();
        let last_purged_log_id = log.log_state().purged().map(|id| log_id(*id));
        let last = log.log_state().last().map(|id| log_id(*id));
        Ok(LogState { last_purged_log_id, last_log_id: last.max(last_purged_log_id) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        // raft-log needs an order of votes, and this order of the parts provides it.
        let vote = ((vote.leader_id.term, u8::from(vote.committed)), vote.leader_id.voted_for);
        self.synced(|log| log.save_vote(vote).map(drop)).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        match committed {
            Some(id) => self.write().commit(parts(&id)).map(drop),
            None => Ok(()),
        }
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.read().log_state().committed().map(|id| log_id(*id)))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut log = self.write();
        log.append(entries.into_iter().map(|entry| {
            let id = parts(&entry.log_id());
            let (kind, data) = payload_to_wire(entry.payload);
            (id, Encoded { kind: kind as u8, data })
        }))?;
        log.flush(!daemon::sabotage::is_off("fsync"), Some(Flushed::Raft(callback)))
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let from = last.map_or(0, |id| id.index + 1);
        if self.read().log_state().last().is_none_or(|last| last.1 < from) {
            return Ok(());
        }
        self.synced(|log| log.truncate(from).map(drop)).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.synced(|log| log.purge(parts(&upto)).map(drop)).await
    }
}

fn parts(id: &LogId) -> (u64, u64) {
    (id.leader_id.term, id.index)
}

fn log_id((term, index): (u64, u64)) -> LogId {
    LogId::new_term_index(term, index)
}

fn decoded((id, encoded): ((u64, u64), Encoded)) -> io::Result<Entry> {
    let payload: Payload = payload(encoded.kind.into(), encoded.data).map_err(|error| {
        let text = format!("cannot read log entry {}: {error}", id.1);
        io::Error::new(io::ErrorKind::InvalidData, text)
    })?;
    Ok(Entry::new(log_id(id), payload))
}

/// Purging deletes whole files, and the entries of the newest file stay in memory. Small files keep the process at a
/// few tens of megabytes.
pub(crate) const CHUNK_BYTES: usize = 8 << 20;
const CACHE_BYTES: usize = 8 << 20;
const READ_BUFFER_BYTES: usize = 1 << 20;
/// One message to a follower holds at most this much, plus one entry.
const READ_BYTES_MAX: usize = 4 << 20;
