//! State that the edge's threads, the writer and readers share under one lock, which is held only briefly.

use crate::log::frame::RECORD_FRAME_MAX;
use crate::log::journal::{self, Journal};
use crate::log::journal_entry::Draft;
use crate::log::recent::Recent;
use crate::log::reserve::RESERVE_BYTES;
use crate::log::segments::Segments;
use crate::log::status::{Full, FullSince, NotDurable, Options, QUEUE_MAX, RECORDS_MAX, Status};
use crate::log::ticket::{Live, Ticket};
use crate::record::{Closed, Record};
use crate::tally::{Tallies, TallyOf};
use parking_lot::{Condvar, Mutex, MutexGuard};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::sync::{Notify, watch};
use types::UnixMs;
use types::roll_up::{EdgeId, LogId, Sums};

pub(crate) enum Command {
    /// Write the current state of an open record.
    Open(Arc<Live>),
    Close(Arc<Live>, Closed),
}

pub(crate) struct Shared {
    pub(crate) options: Options,
    pub(crate) log: LogId,
    pub(crate) edge: EdgeId,
    state: Mutex<State>,
    wake: Condvar,
    /// With this many commands, the writer does not wait for the end of its interval.
    queue_wakes: usize,
    /// Notified after each step of the writer.
    pub(crate) stepped: Notify,
    /// Recently closed records, which readers need not read from disk.
    recent: Mutex<Recent>,
    /// The last sequence that is on disk.
    pub(crate) closed: watch::Sender<u64>,
}

/// Only the writer changes the fields that concern the disk.
pub(crate) struct State {
    pub(crate) queue: Vec<Command>,
    /// Contains everything that is queued or being written, for the next process in case this one is killed. `None` if
    /// there was no disk space for it, and after the log was closed.
    pub(crate) journal: Option<Journal>,
    /// Since when the writer has been waiting for the disk.
    pub(crate) writing_since: Option<Instant>,
    is_stopping: bool,
    /// A record could not begin because of what is queued.
    pub(crate) is_urgent: bool,
    pub(crate) next_number: u64,
    /// Records whose closing frame is not on disk yet.
    pub(crate) held: u64,
    /// The held records that have ended. Once written, they take far less space than is reserved for them.
    pub(crate) ended: u64,
    pub(crate) segments: Segments,
    /// Size of the segments and the reserve. Cached, because each new request needs it.
    bytes: u64,
    pub(crate) shipped: u64,
    pub(crate) tallies: Tallies,
    pub(crate) tallies_changed: bool,
    /// Why the last write failed.
    pub(crate) stuck: Option<NotDurable>,
    pub(crate) full: Option<FullSince>,
    pub(crate) counts: Counts,
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Counts {
    pub(crate) syncs: u64,
    pub(crate) sync_failures: u64,
    pub(crate) write_failures: u64,
    pub(crate) reserve_failures: u64,
    pub(crate) rewritten: u64,
    pub(crate) marks_skipped: u64,
    pub(crate) refused: u64,
    pub(crate) tallied: u64,
    pub(crate) damaged_frames: u64,
    pub(crate) damaged_bytes: u64,
    pub(crate) read_bytes: u64,
}

impl Shared {
    pub(crate) fn new(options: Options, log: LogId, edge: EdgeId, state: State, last_sequence: u64) -> Self {
        let closed = watch::Sender::new(last_sequence);
        let recent = Mutex::new(Recent::after(last_sequence));
        // An existing journal keeps its size when the log may grow.
        let journal_bytes = state.journal.as_ref().map_or(journal::size(options.bytes_max), |it| it.size);
        let queue_wakes = (journal_bytes / JOURNAL_BYTES_PER_COMMAND) as usize;
        let (state, wake, stepped) = (Mutex::new(state), Condvar::new(), Notify::new());
        Self { options, log, edge, state, wake, queue_wakes, stepped, recent, closed }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        // A panic cannot leave the state inconsistent.
        self.state.lock()
    }

    pub(crate) fn recent(&self) -> MutexGuard<'_, Recent> {
        self.recent.lock()
    }

    pub(crate) fn begin(self: &Arc<Self>, record: Record) -> Result<Ticket, Full> {
        let state = self.open(&mut Draft::opened(&record)).map_err(|why| self.refuse(why))?;
        Ok(self.ticket(state, record))
    }

    pub(crate) async fn begin_or_wait(self: &Arc<Self>, record: Record) -> Result<Ticket, Full> {
        let (mut draft, mut deadline) = (Draft::opened(&record), None);
        loop {
            let stepped = self.stepped.notified();
            let why = match self.open(&mut draft) {
                Ok(state) => return Ok(self.ticket(state, record)),
                Err(why) => why,
            };
            let deadline = *deadline.get_or_insert_with(|| tokio::time::Instant::now() + WRITING_MAX);
            if why != Full::Queue || tokio::time::timeout_at(deadline, stepped).await.is_err() {
                return Err(self.refuse(why));
            }
        }
    }

    /// Writes the opening of the next record to the journal, and keeps the lock for [`Self::ticket`].
    fn open(&self, draft: &mut Draft) -> Result<MutexGuard<'_, State>, Full> {
        let mut state = self.state();
        let opened = state.room(&self.options).and_then(|()| state.open(draft));
        if opened == Err(Full::Queue) && !state.queue.is_empty() {
            state.is_urgent = true;
            self.wake.notify_one();
        }
        opened.map(|()| state)
    }

    fn refuse(&self, why: Full) -> Full {
        let mut state = self.state();
        state.counts.refused += 1;
        state.full.get_or_insert_with(|| FullSince { why, since: now() });
        why
    }

    fn ticket(self: &Arc<Self>, mut state: MutexGuard<'_, State>, record: Record) -> Ticket {
        let number = state.next_number;
        state.next_number = number.saturating_add(1);
        state.held += 1;
        let live = Arc::new(Live::new(number, record));
        self.queue(state, Command::Open(live.clone()));
        Ticket::new(live, self.clone())
    }

    /// `is_news` is false if the writer will write the record anyway.
    pub(crate) fn served(&self, live: &Arc<Live>, mut draft: Draft, is_news: bool) {
        let mut state = self.state();
        state.write_event(live.number, &mut draft);
        if is_news {
            self.queue(state, Command::Open(live.clone()));
        }
    }

    pub(crate) fn close(&self, live: &Arc<Live>, closed: Closed) {
        let mut draft = Draft::closed(&closed);
        let mut state = self.state();
        state.write_event(live.number, &mut draft);
        state.ended += 1;
        self.queue(state, Command::Close(live.clone(), closed));
    }

    fn queue(&self, mut state: MutexGuard<'_, State>, command: Command) {
        state.queue.push(command);
        if state.queue.len() == self.queue_wakes {
            drop(state);
            self.wake.notify_one();
        }
    }

    pub(crate) fn count(&self, of: TallyOf, at: UnixMs, sums: Sums) {
        let mut state = self.state();
        state.tallies.count(of, at, sums);
        state.tallies_changed = true;
        state.counts.tallied = state.counts.tallied.saturating_add(sums.requests);
    }

    pub(crate) fn stop(&self) {
        self.state().is_stopping = true;
        self.wake.notify_one();
    }

    /// The writer has ended. Another process may lock the directory and use the journal from now on.
    pub(crate) fn stopped(&self) {
        let mut state = self.state();
        state.stuck = Some(NotDurable::Stopped);
        state.journal = None;
        state.queue.clear();
    }

    /// Waits until there is something to write, at most until `due`. Returns true if the log is closing.
    pub(crate) fn wait(&self, due: Instant) -> bool {
        let mut state = self.state();
        loop {
            let left = due.saturating_duration_since(Instant::now());
            let is_stuck = state.stuck.is_some();
            let has_work = !is_stuck && (state.is_urgent || state.queue.len() >= self.queue_wakes);
            if has_work || state.is_stopping || left.is_zero() {
                return state.is_stopping;
            }
            self.wake.wait_for(&mut state, left);
        }
    }

    pub(crate) fn status(&self) -> Status {
        let state = self.state();
        let last_sequence = *self.closed.borrow();
        let counts = state.counts;
        Status {
            log: self.log,
            bytes: state.bytes,
            segments: state.segments.len(),
            open: state.held,
            queued: state.queue.len(),
            last_sequence,
            shipped: state.shipped,
            unshipped: last_sequence.saturating_sub(state.shipped),
            tallies: state.tallies.rows(),
            full: state.full,
            stuck: state.stuck(),
            syncs: counts.syncs,
            sync_failures: counts.sync_failures,
            write_failures: counts.write_failures,
            reserve_failures: counts.reserve_failures,
            rewritten: counts.rewritten,
            marks_skipped: counts.marks_skipped,
            refused: counts.refused,
            tallied: counts.tallied,
            damaged_frames: counts.damaged_frames,
            damaged_bytes: counts.damaged_bytes,
            read_bytes: counts.read_bytes,
        }
    }
}

impl State {
    pub(crate) fn new(
        segments: Segments,
        next_number: u64,
        shipped: u64,
        tallies: Tallies,
        journal: Option<Journal>,
    ) -> Self {
        Self {
            bytes: segments.bytes() + RESERVE_BYTES,
            queue: Vec::new(),
            journal,
            writing_since: None,
            is_stopping: false,
            is_urgent: false,
            next_number,
            held: 0,
            ended: 0,
            segments,
            shipped,
            tallies_changed: false,
            tallies,
            stuck: None,
            full: None,
            counts: Counts::default(),
        }
    }

    /// Updates the cached size after segments have changed.
    pub(crate) fn measure(&mut self) {
        self.bytes = self.segments.bytes() + RESERVE_BYTES;
    }

    /// The space in use, including what open records may still need.
    pub(crate) fn reserved_bytes(&self) -> u64 {
        self.bytes.saturating_add(self.held.saturating_mul(RESERVED_PER_RECORD))
    }

    /// Checks whether a record can begin. The size of one segment is left free for marks.
    pub(crate) fn room(&self, options: &Options) -> Result<(), Full> {
        if let Some(why) = self.stuck() {
            return Err(why.into());
        }
        if self.queue.len() >= QUEUE_MAX {
            return Err(Full::Queue);
        }
        if self.held >= RECORDS_MAX {
            return Err(Full::Records);
        }
        let left = options.bytes_max.saturating_sub(options.segment_bytes);
        match self.reserved_bytes().saturating_add(RESERVED_PER_RECORD).saturating_sub(left) {
            0 => Ok(()),
            missing if missing <= self.ended.saturating_mul(RESERVED_PER_RECORD) => Err(Full::Queue),
            _ => Err(Full::Spool),
        }
    }

    /// A disk that does not answer counts as failing.
    fn stuck(&self) -> Option<NotDurable> {
        self.stuck.or(self.hangs().then_some(NotDurable::Failing))
    }

    fn hangs(&self) -> bool {
        self.writing_since.is_some_and(|since| since.elapsed() > WRITING_MAX)
    }

    /// Writes the opening of the next record to the journal.
    fn open(&mut self, draft: &mut Draft) -> Result<(), Full> {
        let journal = self.journal.as_mut().ok_or(Full::NoSpace)?;
        match journal.write(self.next_number, draft, true) {
            true => Ok(()),
            // The writer has nothing to catch up on, so the write itself has failed.
            false if self.queue.is_empty() && self.writing_since.is_none() => Err(Full::Failing),
            false => Err(Full::Queue),
        }
    }

    /// If the journal is full, the event stays in memory until the disk accepts writes again. The same applies while
    /// the disk hangs, since a write to a mapped page could then block.
    fn write_event(&mut self, number: u64, draft: &mut Draft) {
        if !self.hangs()
            && let Some(journal) = &mut self.journal
        {
            journal.write(number, draft, false);
        }
    }
}

pub(crate) fn now() -> UnixMs {
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    UnixMs(u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX))
}

/// A command stands for about 200 bytes of the journal, so the writer wakes before half of the room for new records is
/// used. With the largest journal, that is at a quarter of [`QUEUE_MAX`].
const JOURNAL_BYTES_PER_COMMAND: u64 = 1024;
/// Slow disks need a tenth of a second.
const WRITING_MAX: Duration = Duration::from_secs(2);
/// For the frames that open it, update it, write it again and close it.
const RESERVED_PER_RECORD: u64 = 4 * RECORD_FRAME_MAX;
