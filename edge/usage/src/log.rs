//! The write-ahead log in which an edge keeps its usage records until they are shipped.
//!
//! ```text
//! begin → Ticket ── served ── progress … ── close
//!    │                 │                      │
//!    ▼                 ▼                      ▼
//!  journal ─────────── one thread, a few times a second ──▶ segments, synced
//!                                                              │ a sequence for each closed record
//!                    deleted ◀── shipped ◀── closed_after ◀────┘
//! ```
//!
//! When a call returns, its data is in the kernel's page cache: it survives any death of this process, and no request
//! waits for a disk. When the log is opened again, records that a dead edge left open are closed as lost, with the
//! tokens of their last mark.
//!
//! # Guarantees
//!
//! | Guarantee | How |
//! |---|---|
//! | Everything reported about a record survives the death of the edge, and counts once | it is in the journal's pages when the call returns. The next process reads from there what is in no segment |
//! | Records of a dead edge are closed as `edge-lost`, with at least the tokens of the last mark on disk and at most those passed to [`Ticket::progress`] | marks are written every `sync_interval` for each record with progress |
//! | (log id, sequence) identifies a record for ever | sequences only grow. Those that may have been in damaged data are skipped, which leaves gaps. Only synced records are returned to readers |
//! | Damage costs only the frame that it hits | readers continue at the next frame with a valid checksum and count what was lost. An unreadable page counts as damage once another sync has succeeded |
//! | No request waits for a disk | a write to the journal copies some bytes in memory. One thread does the rest, and [`UsageLog::begin`] returns [`Full`] instead of waiting. Only [`UsageLog::begin_or_wait`] waits, in place of `queue` |
//! | The log takes at most `bytes_max`, and its journal 1/64 of that (at most 16 MiB) | space for closing each open record is reserved. Only marks can be left out, which is counted |
//! | Nothing is dropped silently | [`UsageLog::status`] counts refused requests, missing marks, failed writes and syncs, and damage, and tells since when the log is full |
//!
//! A death of the process costs at most the tokens of one `sync_interval` for each open stream. A power failure or a
//! crash of the kernel also costs the requests that began since the last sync. Records that were already shipped may
//! then be returned again, with the same sequences.
//!
//! Existing logs lose more. raft-log fails if its last record has the full length but wrong content, and cannot skip
//! damage. redb syncs each commit separately, and loses more than one record to a damaged page.
//!
//! # Journal
//!
//! The journal is mapped into memory on ext4, XFS and tmpfs. A `write` call on a request's thread would take
//! microseconds, and block while the file system syncs another file. Other file systems may need more disk space to
//! overwrite a page, so there each entry is a `write` call. If a file system is frozen, for example for a snapshot, the
//! edge may block too.
//!
//! # A full log
//!
//! [`Full`] is `spool` (`bytes_max` is reached), `no-space` (the disk is full), `failing` (the disk returns errors, or
//! has not answered for 2 s), `queue` (too much is waiting to be written), `records` (too many are open) or `stopped`.
//! Depending on its configuration, the edge then refuses the request, or serves it and calls
//! [`UsageLog::count_without_detail`]. That adds to sums by tenant, key, model, version and hour, in at most 384 rows
//! and one for everything else. These tallies are kept in the reserve, and shipped once there is room. Requests that
//! have begun keep their records: what cannot be written stays in the journal, and is tried again every interval, also
//! by the next process.
//!
//! # Failed syncs
//!
//! A failed sync is never repeated on its file, because the kernel may have dropped what it could not write and report
//! success the next time. The log continues in a new segment. This begins with the data that was not synced and with
//! the records that are open in the old segment, and stores the valid length of the old one. Without that length, data
//! from the failed sync could later be read twice. If the new segment fails too, the log reports `failing` and tries
//! again every interval, each time with another file.
//!
//! # On disk
//!
//! A directory with mode 0700, which one process at a time uses (`flock` on `lock`):
//!
//! | File | Content |
//! |---|---|
//! | `<number>-<first sequence>-<log id>.usage` | a segment. Its name survives damage to the content: no sequence in this or later segments is lower than the first one |
//! | `reserve` | two halves of 132 KiB, written in turn. Each has one frame with all tallies and a generation. If the sync of a half fails, the same half is written again, since only the other one is known to be valid |
//! | `journal` | events that are in no segment yet: frames of kind 6, each with its position, in a ring buffer |
//! | `<id>.held` | records that count only if something else has happened: see `held` |
//! | `lock` | empty |
//! | `refused` | empty; exists if the ledger has refused the log |
//!
//! A segment is a sequence of frames: magic `f7 c5`, kind (1 byte), length of the body (3, little endian), CRC-32 of
//! kind, length and body (4), body. Bodies are protobuf messages (`frame`). Unknown kinds are skipped.
//!
//! | Kind | Body | Written |
//! |---|---|---|
//! | 1 head | edge, segment, next sequence and number, shipping cursor, previous segment and its valid length, generation of the tallies that are in the log, position of the journal | first in a segment; when the cursor has moved |
//! | 2 open | number, record so far | for records that are open at a sync: after they began, after a node answered, and when they are written again. Replaces earlier ones |
//! | 3 marks | time, (number, tokens) … | every interval |
//! | 4 close | number, sequence, the whole record | at the end of the request. Does not depend on other frames |
//! | 5 tallies | generation, first sequence, rows | when there is room for them |
//! | 6 journal | number, position, event: opened, served or closed | only in the journal |
//! | 7 copied | a position of the journal | last in each write: segments contain everything before it |
//!
//! Segments are deleted from the oldest on, once all of their records are closed and shipped. Each deletion is synced
//! before the next. Records that stay open for long are written again as soon as this frees twice what it writes, so
//! shipped records take at most twice the space of open ones, and one segment.
//!
//! Releases skip unknown fields of a record. But a new value of `class` or `outcome` makes a record look damaged to
//! older releases, so it may only be written once the whole cluster has been upgraded.

mod batch;
mod disk;
mod frame;
mod held;
mod journal;
mod journal_entry;
mod read;
mod recent;
mod recover;
mod reserve;
mod segments;
pub(crate) mod shared;
mod ship;
mod status;
mod ticket;
mod writer;

#[cfg(test)]
mod crash_tests;
#[cfg(test)]
mod damage_tests;
#[cfg(test)]
mod harness;
#[cfg(test)]
mod log_tests;

use crate::record::{Opened, Outcome, Record};
use crate::tally::{Tallies, TallyOf};
use disk::{Disk, LockError};
use frame::{Frame, Raw};
use journal::Journal;
use parking_lot::Mutex;
use recover::{Found, Recovery};
use reserve::{RESERVE_BYTES, Reserve};
use segments::{SegmentName, Segments};
use shared::{Shared, State};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use types::UnixMs;
use types::roll_up::{EdgeId, LogId, Sums};
use writer::{Start, Writer};

pub use batch::{Batch, Entry, Item};
pub use held::PendingRecords;
pub use ship::ReadError;
pub use status::{Full, FullSince, NotDurable, Options, Status};
pub use ticket::Ticket;

/// The usage log of an edge. Dropping it writes what is pending, once, and unlocks the directory. Tickets may still
/// exist then; their records are closed as lost when the log is opened again.
pub struct UsageLog {
    shared: Arc<Shared>,
    disk: Arc<Disk>,
    /// One for each reader.
    next_batches: Mutex<Vec<ship::NextBatch>>,
    first_own_segment: u64,
    /// What earlier processes have left held.
    orphans: Mutex<Vec<PendingRecords>>,
    thread: Option<JoinHandle<()>>,
}

/// The state in which the log was found when it was opened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovered {
    pub log: LogId,
    /// True if there was no log before.
    pub is_new: bool,
    /// Closed records, including those in `edge_lost`. Some of them may already be shipped.
    pub records: u64,
    /// Records that an earlier process left open. They are closed now.
    pub edge_lost: u64,
    /// All sequences up to this one were shipped.
    pub shipped: u64,
    pub tallies: u64,
    /// Damaged parts of segments with valid frames after them, and their size.
    pub damaged_frames: u64,
    pub damaged_bytes: u64,
    /// The size of the incomplete last write of an earlier process.
    pub cut_bytes: u64,
    /// Files that are not part of this log. They are not changed.
    pub unknown_files: u64,
}

#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error(
        "bytes_max must be at least {SEGMENTS_MIN} segments and the reserve, which is {RESERVE_BYTES} bytes"
    )]
    TooSmall,
    #[error("segment_bytes must be from {SEGMENT_BYTES_MIN} to {SEGMENT_BYTES_MAX}")]
    SegmentBytes,
    #[error("sync_interval must be from 1 ms to {} s", SYNC_INTERVAL_MAX.as_secs())]
    SyncInterval,
    #[error("another process uses the usage log in {}", directory.display())]
    Busy { directory: PathBuf },
    /// The ledger accepts a log from only one edge. `waiting` is the number of records that were not shipped. After
    /// damage, it may be too high.
    #[error("the usage log in {} belongs to edge {edge}; {waiting} of its records are not shipped yet", directory.display())]
    OtherEdge { directory: PathBuf, edge: EdgeId, waiting: u64 },
    #[error("cannot {doing} in {}", directory.display())]
    Io { doing: &'static str, directory: PathBuf, source: io::Error },
}

impl UsageLog {
    /// Opens the log in a directory, which is created if necessary, and locks it.
    ///
    /// Damage is not an error: it is counted, and everything else is kept. A full disk is only an error for a new log.
    ///
    /// # Errors If the options are invalid, another process uses the directory, the log belongs to another edge, or the
    /// file system fails.
    pub fn open(directory: &Path, edge: EdgeId, options: Options) -> Result<(Self, Recovered), OpenError> {
        let (mut log, writer, recovered) = Self::prepare(directory, edge, options)?;
        let thread = std::thread::Builder::new().name("usage-log".to_owned());
        let thread = thread.spawn(move || writer.run());
        let failed =
            |source| OpenError::Io { doing: "start a thread", directory: directory.to_owned(), source };
        log.thread = Some(thread.map_err(failed)?);
        Ok((log, recovered))
    }

    /// Everything but the thread.
    fn prepare(
        directory: &Path,
        edge: EdgeId,
        options: Options,
    ) -> Result<(Self, Writer, Recovered), OpenError> {
        options.check()?;
        let failed = |doing| {
            let directory = directory.to_owned();
            move |source| OpenError::Io { doing, directory, source }
        };
        let disk = Disk::lock(directory).map_err(|why| match why {
            LockError::Busy => OpenError::Busy { directory: directory.to_owned() },
            LockError::Io(source) => failed("lock the usage log")(source),
        })?;
        let (reserve, mut rows) =
            Reserve::open(&disk).map_err(failed("create the usage log's reserve file"))?;

        let names = disk.names().map_err(failed("list the files of the usage log"))?;
        let (mut found, mut orphans, mut unknown_files) = (Vec::new(), Vec::new(), 0);
        for name in names {
            match name.parse::<SegmentName>() {
                Ok(name) => found.push(name),
                Err(_)
                    if ["lock", "reserve", journal::NAME, held::UNFINISHED, REFUSED]
                        .contains(&name.as_str()) => {}
                Err(_) if let Some(held) = PendingRecords::read(&directory.join(&name)) => orphans.push(held),
                Err(_) => unknown_files += 1,
            }
        }
        // If there are several logs in the directory, the most recent one.
        let newest = found.iter().max().copied();
        let next_segment = newest.map_or(1, |newest| newest.number.saturating_add(1));
        let log = match newest {
            Some(newest) => newest.log,
            None => random_id().map_err(failed("generate an id"))?,
        };
        unknown_files += found.iter().filter(|name| name.log != log).count() as u64;
        found.retain(|name| name.log == log);

        let heads = found.into_iter().map(|name| Found { name, head: head_of(&disk, name) }).collect();
        let mut recovery = Recovery::missing(orphans.iter().flat_map(PendingRecords::ids));
        for (name, limit) in recover::chain(heads) {
            let file = disk.read(&name.to_string()).map_err(failed("read the usage log"))?;
            let length = file.metadata().map_err(failed("read the usage log"))?.len();
            let end = limit.unwrap_or(length).min(length);
            recovery.read(name, read::SegmentReader::new(file, 0, end), limit);
        }
        let left =
            journal::entries_after(&disk, recovery.copied).map_err(failed("read the usage log's journal"))?;
        left.into_iter().for_each(|entry| recovery.replay(entry));
        if reserve.generation() <= recovery.drained {
            rows.clear();
        }
        let (next_sequence, next_number) = (recovery.next_sequence(), recovery.next_number());
        if let Some(other) = recovery.edge.take_if(|owner| *owner != edge) {
            let closed = (next_sequence - 1).saturating_sub(recovery.shipped);
            let unwritten = recovery.open.len() + recovery.ended.len() + rows.len();
            let waiting = closed.saturating_add(unwritten as u64);
            return Err(OpenError::OtherEdge { directory: directory.to_owned(), edge: other, waiting });
        }
        for held in &mut orphans {
            held.keep_only(&recovery.missing).map_err(failed("update the held records of the usage log"))?;
        }
        let edge_lost = recovery.open.values().filter(|(record, _)| record.batch.is_none()).count() as u64;
        let recovered = Recovered {
            log,
            is_new: newest.is_none(),
            records: recovery.records + (recovery.ended.len() + recovery.open.len()) as u64,
            edge_lost,
            shipped: recovery.shipped,
            tallies: rows.len() as u64,
            damaged_frames: recovery.damaged_frames,
            damaged_bytes: recovery.damaged_bytes,
            cut_bytes: recovery.cut_bytes,
            unknown_files,
        };
        let mut unwritten = recovery.ended;
        let lost = recovery.open.into_iter();
        unwritten.extend(lost.map(|(number, (record, base))| {
            // The record of a line is complete when it begins.
            let outcome = if record.batch.is_some() { record.outcome } else { Outcome::EdgeLost };
            (number, Record { outcome, ..record }, base)
        }));
        let mut segments = Segments::default();
        recovery.segments.into_iter().for_each(|segment| segments.push(segment));
        let mut tallies = Tallies::default();
        tallies.merge(rows);
        // Without disk space for the journal, no record can begin. The writer tries to create it again.
        let journal = match Journal::open(&disk, journal::size(options.bytes_max), recovery.copied) {
            Ok(journal) => Some(journal),
            Err(error) if error.kind() == io::ErrorKind::StorageFull => None,
            Err(error) => return Err(failed("open the usage log's journal")(error)),
        };
        let mut state = State::new(segments, next_number, recovery.shipped, tallies, journal);
        state.counts.damaged_frames = recovery.damaged_frames;
        state.counts.damaged_bytes = recovery.damaged_bytes;
        // The previous process may not have synced this, and older segments are deleted depending on it.
        let synced = newest.map_or(Ok(()), |newest| disk.sync_existing(&newest.to_string()));
        state.counts.sync_failures = u64::from(synced.is_err());

        let shared = Arc::new(Shared::new(options, log, edge, state, next_sequence - 1));
        let disk = Arc::new(disk);
        let start = Start {
            next_segment,
            next_sequence,
            shipped: recovery.shipped,
            drained: recovery.drained,
            copied: recovery.copied,
            unwritten,
        };
        let writer = Writer::new(shared.clone(), disk.clone(), reserve, start);
        let next_batches = Mutex::new(Vec::new());
        let log = Self {
            shared,
            disk,
            next_batches,
            first_own_segment: next_segment,
            orphans: orphans.into(),
            thread: None,
        };
        Ok((log, writer, recovered))
    }

    /// Opens a record for an admitted request. Never waits for a disk. The record survives the death of this process as
    /// soon as the call returns.
    ///
    /// # Errors If there is no room for the record in memory or on disk.
    pub fn begin(&self, opened: Opened) -> Result<Ticket, Full> {
        self.shared.begin(self.record(opened))
    }

    /// Like [`Self::begin`], but if only the writer is behind, waits up to 2 s for it.
    ///
    /// # Errors If the log is full, or its disk fails.
    pub async fn begin_or_wait(&self, opened: Opened) -> Result<Ticket, Full> {
        self.shared.begin_or_wait(self.record(opened)).await
    }

    fn record(&self, opened: Opened) -> Record {
        let Opened {
            id,
            tenant,
            key,
            model,
            version,
            class,
            started_unix_ms,
            price,
            subject,
            user,
            saved_tokens,
            response,
        } = opened;
        Record {
            id,
            tenant,
            key,
            model,
            version,
            edge: self.shared.edge.clone(),
            region: None,
            class,
            started_unix_ms,
            first_token_ms: None,
            ended_ms: 0,
            prompt_tokens: 0,
            cached_tokens: 0,
            completion_tokens: 0,
            outcome: Outcome::EdgeLost,
            resumed: 0,
            price,
            witness: None,
            subject,
            saved_tokens,
            batch: None,
            user,
            response,
        }
    }

    /// Counts usage for which no record could begin. The sums are kept in disk space that was reserved for them, and
    /// shipped as tallies once there is room. A crash costs those of the last sync interval. `at` is the start of the
    /// request.
    pub fn count_without_detail(&self, of: TallyOf, at: UnixMs, sums: Sums) {
        self.shared.count(of, at, sums);
    }

    pub fn status(&self) -> Status {
        self.shared.status()
    }

    pub fn id(&self) -> LogId {
        self.shared.log
    }

    pub fn directory(&self) -> &Path {
        &self.disk.directory
    }

    pub fn options(&self) -> Options {
        self.shared.options
    }
}

impl Drop for UsageLog {
    fn drop(&mut self) {
        self.shared.stop();
        if let Some(thread) = self.thread.take() {
            // A panic was already reported on that thread.
            let _ = thread.join();
        }
    }
}

fn random_id() -> io::Result<LogId> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(io::Error::other)?;
    Ok(LogId(bytes))
}

fn head_of(disk: &Disk, name: SegmentName) -> Option<frame::Head> {
    let mut bytes = [0; HEAD_FRAME_MAX];
    let count = disk.read(&name.to_string()).ok()?.read_at(&mut bytes, 0).ok()?;
    match Raw::at_start_of(&bytes[..count])?.decode() {
        Ok(Some(Frame::Head(head))) => Some(head),
        _ => None,
    }
}

impl Options {
    fn check(&self) -> Result<(), OpenError> {
        if !(SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&self.segment_bytes) {
            return Err(OpenError::SegmentBytes);
        }
        if self.bytes_max < RESERVE_BYTES + SEGMENTS_MIN * self.segment_bytes {
            return Err(OpenError::TooSmall);
        }
        if !(Duration::from_millis(1)..=SYNC_INTERVAL_MAX).contains(&self.sync_interval) {
            return Err(OpenError::SyncInterval);
        }
        Ok(())
    }
}

/// An empty file with this name marks a log that the ledger has refused.
pub const REFUSED: &str = "refused";
/// Leaves room for new segments while old ones are waiting to be deleted.
const SEGMENTS_MIN: u64 = 4;
/// Smaller segments hold only a few records, larger ones take long to read after a crash.
const SEGMENT_BYTES_MIN: u64 = 4 << 10;
const SEGMENT_BYTES_MAX: u64 = 256 << 20;
/// Limits the progress that a crash can cost.
const SYNC_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// Upper bound for a frame with seven numbers and the name of an edge.
const HEAD_FRAME_MAX: usize = 256;
