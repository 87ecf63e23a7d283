//! The thread that writes the log. It combines everything that was reported since its last step into one write and one
//! sync.
//!
//! ```text
//! wait → take the queue → add marks → write and sync → free the journal → delete old segments
//! ```
//!
//! If a write fails, its frames stay in memory and are tried again after the next interval. After a failed sync,
//! nothing more is written to that segment. The next one records its valid length, and begins with the frames that are
//! missing there and with all records that are open in it.

use crate::log::disk::{Disk, DiskFile};
use crate::log::frame::{self, BODY_MAX, HEADER, Head, MARKS_MAX, Marks};
use crate::log::journal::{self, Journal};
use crate::log::reserve::Reserve;
use crate::log::segments::{Base, Segment, SegmentName};
use crate::log::shared::{Command, Shared, now};
use crate::log::status::NotDurable;
use crate::log::ticket::Live;
use crate::record::{Closed, Record};
use crate::tally::ROWS_MAX;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

pub(crate) struct Writer {
    pub(crate) shared: Arc<Shared>,
    pub(crate) disk: Arc<Disk>,
    pub(crate) reserve: Reserve,
    /// `None` before the first write, and after a segment was given up.
    active: Option<Active>,
    next_segment: u64,
    /// The name of a segment whose creation failed and that could not be deleted yet.
    leftover: Option<String>,
    /// Open records by number. Records that are waiting for their closing frame are not included.
    open: BTreeMap<u64, Open>,
    /// Frames that are not on disk yet, and what to do once they are.
    frames: Vec<u8>,
    effects: Vec<Effect>,
    next_sequence: u64,
    /// The shipping cursor that is on disk.
    cursor: u64,
    /// The generation of tallies in the reserve, and the generation up to which the log contains them.
    generation: u64,
    drained: u64,
    /// The journal position up to which segments contain everything, and the one up to which `frames` does.
    copied: u64,
    encoded: u64,
    /// After a failed write, tallies may be both in the log and in memory.
    tallies_may_be_logged: bool,
}

struct Active {
    file: DiskFile,
    number: u64,
    length: u64,
    /// Length of the head frame.
    empty: u64,
    previous: u64,
    previous_length: u64,
}

struct Open {
    live: Arc<Live>,
    base: Option<Base>,
    /// Tokens in the last mark.
    marked: u64,
}

enum Effect {
    Opened { number: u64, bytes: u64 },
    Closed { base: Option<Base>, sequence: u64, record: Arc<Record> },
    Tallies { sequence: u64 },
}

/// Why a write failed.
enum WriteError {
    NoSpace,
    Broken,
}

/// Where the previous process stopped.
pub(crate) struct Start {
    pub(crate) next_segment: u64,
    pub(crate) next_sequence: u64,
    pub(crate) shipped: u64,
    pub(crate) drained: u64,
    pub(crate) copied: u64,
    /// Records without a closing frame in any segment: number, final state, and the frame that opened them.
    pub(crate) unwritten: Vec<(u64, Record, Option<Base>)>,
}

impl Writer {
    /// Closes the records that the previous process left open, and begins a segment.
    pub(crate) fn new(shared: Arc<Shared>, disk: Arc<Disk>, reserve: Reserve, start: Start) -> Self {
        let mut writer = Self {
            shared,
            disk,
            generation: reserve.generation().max(start.drained),
            reserve,
            active: None,
            next_segment: start.next_segment,
            leftover: None,
            open: BTreeMap::new(),
            frames: Vec::new(),
            effects: Vec::new(),
            next_sequence: start.next_sequence,
            cursor: start.shipped,
            drained: start.drained,
            copied: start.copied,
            encoded: start.copied,
            tallies_may_be_logged: false,
        };
        writer.shared.state().held = start.unwritten.len() as u64;
        writer.shared.state().ended = start.unwritten.len() as u64;
        for (number, record, base) in start.unwritten {
            let sequence = writer.sequence();
            frame::append_close(&mut writer.frames, number, sequence, &record);
            if let Some(base) = base {
                // Until the closing frame is on disk, the segment with the opening is needed.
                writer.shared.state().segments.add_open(base);
            }
            writer.effects.push(Effect::Closed { base, sequence, record: Arc::new(record) });
        }
        // `frames` now contains everything from the previous process's journal, so this process can use it.
        let journal = writer.shared.state().journal.as_ref().map(Journal::next);
        writer.journal_encoded(journal);
        writer.commit();
        writer.clean();
        writer
    }

    pub(crate) fn run(mut self) {
        let interval = self.shared.options.sync_interval;
        let mut due = Instant::now() + interval;
        loop {
            if self.shared.wait(due) {
                return self.stop();
            }
            let is_due = Instant::now() >= due;
            if is_due {
                due = Instant::now() + interval;
            }
            self.step(is_due);
        }
    }

    /// The last step. The next process finds everything that cannot be written now in the journal.
    pub(crate) fn stop(&mut self) {
        self.step(true);
        if !self.frames.is_empty() {
            // The first step may have freed disk space by deleting shipped segments.
            self.step(true);
        }
        if !self.frames.is_empty()
            && let Some(journal) = &self.shared.state().journal
        {
            // In case the host shuts down now. If this fails, nothing more can be done.
            let _ = journal.sync(&self.disk);
        }
    }

    /// One round. `is_due` means that the interval has ended, so marks are written too.
    pub(crate) fn step(&mut self, is_due: bool) {
        self.shared.state().writing_since = Some(Instant::now());
        self.take_queue();
        if is_due {
            self.mark();
            self.move_cursor();
        }
        self.commit();
        if is_due {
            self.drain_tallies();
            self.save_tallies();
            self.begin_journal();
            self.shared.recent().age();
        }
        self.clean();
        self.shared.state().writing_since = None;
        self.shared.stepped.notify_waiters();
    }

    fn take_queue(&mut self) {
        let (queue, journal) = {
            let mut state = self.shared.state();
            state.is_urgent = false;
            (std::mem::take(&mut state.queue), state.journal.as_ref().map(Journal::next))
        };
        for command in &queue {
            if let Command::Close(live, _) = command {
                live.is_closing.store(true, Ordering::Relaxed);
            }
        }
        for command in queue {
            match command {
                // The closing frame, which follows in this batch, contains everything.
                Command::Open(live) if live.is_closing.load(Ordering::Relaxed) => {}
                Command::Open(live) => self.write_open(live),
                Command::Close(live, closed) => self.write_close(live, closed),
            }
        }
        self.journal_encoded(journal);
    }

    /// Adds a frame that says up to which position the journal was copied.
    fn journal_encoded(&mut self, journal: Option<u64>) {
        if let Some(journal) = journal
            && journal > self.encoded
        {
            self.encoded = journal;
            frame::append_copied(&mut self.frames, journal);
        }
    }

    /// Creates the journal if there was no disk space for it before.
    fn begin_journal(&mut self) {
        if self.shared.state().journal.is_none()
            && let Ok(journal) =
                Journal::open(&self.disk, journal::size(self.shared.options.bytes_max), self.copied)
        {
            self.shared.state().journal = Some(journal);
        }
    }

    fn write_open(&mut self, live: Arc<Live>) {
        let record = live.take();
        let before = self.frames.len();
        frame::append_open(&mut self.frames, live.number, &record);
        let bytes = (self.frames.len() - before) as u64;
        let open = self.open.entry(live.number);
        let open = open.or_insert_with(|| Open { live: live.clone(), base: None, marked: 0 });
        open.marked = open.marked.max(record.completion_tokens);
        self.effects.push(Effect::Opened { number: live.number, bytes });
    }

    fn write_close(&mut self, live: Arc<Live>, closed: Closed) {
        let number = live.number;
        let base = self.open.remove(&number).and_then(|open| open.base);
        let mut record = live.into_record();
        closed.write_to(&mut record);
        let sequence = self.sequence();
        frame::append_close(&mut self.frames, number, sequence, &record);
        self.effects.push(Effect::Closed { base, sequence, record: Arc::new(record) });
    }

    fn sequence(&mut self) -> u64 {
        let sequence = self.next_sequence;
        self.next_sequence = sequence.saturating_add(1);
        sequence
    }

    /// Adds marks for open records that have made progress.
    fn mark(&mut self) {
        let mut moved = Vec::new();
        for (number, open) in &self.open {
            let tokens = open.live.completion_tokens.load(Ordering::Relaxed);
            if tokens > open.marked {
                moved.push((*number, tokens));
            }
        }
        {
            let mut state = self.shared.state();
            let bytes = (moved.len() * MARK_BYTES_MAX) as u64;
            let has_room = state.reserved_bytes().saturating_add(bytes) <= self.shared.options.bytes_max;
            if state.stuck.is_some() || !has_room {
                state.counts.marks_skipped += moved.len() as u64;
                return;
            }
        }
        let at_unix_ms = now().0;
        for part in moved.chunks(MARKS_MAX) {
            let (numbers, completion_tokens) = part.iter().copied().unzip();
            frame::append_marks(&mut self.frames, &Marks { at_unix_ms, numbers, completion_tokens });
        }
        for (number, tokens) in moved {
            if let Some(open) = self.open.get_mut(&number) {
                open.marked = tokens;
            }
        }
    }

    fn move_cursor(&mut self) {
        let Some(active) = &self.active else { return };
        let head = self.head(active.number, active.previous, active.previous_length);
        let state = self.shared.state();
        let syncs = Some(state.counts.syncs);
        let is_wanted = match state.stuck {
            // Tests whether the disk works again, if there is nothing else to write.
            Some(_) => self.frames.is_empty(),
            // A successful sync shows readers that a read error is damage and not a disk that is unavailable.
            None => head.shipped > self.cursor || state.segments.iter().any(|held| held.unread_at == syncs),
        };
        if is_wanted {
            self.cursor = head.shipped;
            frame::append_head(&mut self.frames, &head);
        }
    }

    fn head(&self, segment: u64, previous: u64, previous_length: u64) -> Head {
        let state = self.shared.state();
        Head {
            segment,
            next_sequence: self.next_sequence,
            next_number: state.next_number,
            shipped: state.shipped,
            previous,
            previous_length,
            drained: self.drained,
            copied: self.copied,
            edge: self.shared.edge.to_string(),
        }
    }

    /// Writes and syncs all pending frames, in a new segment if the current one is full or broken.
    fn commit(&mut self) {
        if self.frames.is_empty() && self.active.is_some() {
            return;
        }
        // A second attempt uses a new segment. If that fails too, the problem will probably last.
        let written = match self.write() {
            Err(WriteError::Broken) => self.write(),
            other => other,
        };
        match written {
            Ok(()) => self.committed(),
            // The frames stay in memory.
            Err(WriteError::NoSpace) => self.shared.state().stuck = Some(NotDurable::NoSpace),
            Err(WriteError::Broken) => self.shared.state().stuck = Some(NotDurable::Failing),
        }
    }

    fn write(&mut self) -> Result<(), WriteError> {
        self.remove_leftover()?;
        match &self.active {
            Some(active) if !active.is_full_for(self.frames.len(), self.shared.options.segment_bytes) => {
                self.append()
            }
            _ => self.begin_segment(),
        }
    }

    fn append(&mut self) -> Result<(), WriteError> {
        let Some(active) = &mut self.active else { return Err(WriteError::Broken) };
        if let Err(error) = self.disk.write_at(&active.file, active.length, &self.frames) {
            self.shared.state().counts.write_failures += 1;
            let error = write_error(&error);
            if matches!(error, WriteError::Broken) {
                self.give_up();
            }
            // The segment is still valid: the next write begins at the same offset.
            return Err(error);
        }
        if self.disk.sync(&active.file).is_err() {
            self.shared.state().counts.sync_failures += 1;
            self.give_up();
            return Err(WriteError::Broken);
        }
        active.length += self.frames.len() as u64;
        Ok(())
    }

    /// Stops using the current segment, and writes the records that are open in it again.
    fn give_up(&mut self) {
        if let Some(active) = self.active.take() {
            // Only to free disk space, so errors do not matter.
            let _ = self.disk.cut(&active.file, active.length);
            self.rewrite(|base| base.segment == active.number);
        }
    }

    fn rewrite(&mut self, is_selected: impl Fn(Base) -> bool) {
        let lives: Vec<Arc<Live>> = self
            .open
            .values()
            .filter(|open| open.base.is_some_and(&is_selected))
            .map(|open| open.live.clone())
            .collect();
        self.shared.state().counts.rewritten += lives.len() as u64;
        lives.into_iter().for_each(|live| self.write_open(live));
    }

    /// Begins a new segment with a head frame and all pending frames.
    fn begin_segment(&mut self) -> Result<(), WriteError> {
        let number = self.next_segment;
        let last = self.shared.state().segments.last().map(|last| (last.name.number, last.length));
        let (previous, previous_length) = last.unwrap_or_default();
        let first_sequence = self.shared.closed.borrow().saturating_add(1);
        let name = SegmentName { number, first_sequence, log: self.shared.log };
        let head = self.head(number, previous, previous_length);
        let mut bytes = Vec::with_capacity(self.frames.len() + SHORT);
        frame::append_head(&mut bytes, &head);
        let empty = bytes.len() as u64;
        bytes.extend(&self.frames);

        self.next_segment = number.saturating_add(1);
        let file = match self.make(name.to_string(), &bytes) {
            Ok(file) => file,
            Err(error) => {
                self.leftover = Some(name.to_string());
                // Frees disk space for the next attempt. If this fails, it is repeated before the next write.
                let _ = self.remove_leftover();
                return Err(error);
            }
        };
        let length = bytes.len() as u64;
        self.shared.state().segments.push(Segment::new(name, length));
        self.cursor = self.cursor.max(head.shipped);
        self.active = Some(Active { file, number, length, empty, previous, previous_length });
        Ok(())
    }

    /// Must succeed before anything else is written: the head frame of the incomplete segment has a valid length for
    /// its predecessor, which would otherwise become wrong.
    fn remove_leftover(&mut self) -> Result<(), WriteError> {
        if let Some(name) = &self.leftover {
            let removed = self.disk.remove(name).and_then(|()| self.disk.sync_directory());
            removed.map_err(|_| WriteError::Broken)?;
            self.leftover = None;
        }
        Ok(())
    }

    fn make(&self, name: String, bytes: &[u8]) -> Result<DiskFile, WriteError> {
        let failed = |error: io::Error| {
            self.shared.state().counts.write_failures += 1;
            write_error(&error)
        };
        let file = self.disk.create(name).map_err(failed)?;
        self.disk.write_at(&file, 0, bytes).map_err(failed)?;
        if let Err(error) = self.disk.sync(&file).and_then(|()| self.disk.sync_directory()) {
            self.shared.state().counts.sync_failures += 1;
            return Err(write_error(&error));
        }
        Ok(file)
    }

    /// All pending frames are on disk.
    fn committed(&mut self) {
        let Some(active) = &self.active else { return };
        self.tallies_may_be_logged = false;
        self.copied = self.encoded;
        let effects = std::mem::take(&mut self.effects);
        self.frames.clear();
        self.frames.shrink_to(FRAMES_KEPT);
        let mut last_sequence = 0;
        let mut recent = Vec::new();
        {
            let mut state = self.shared.state();
            let state = &mut *state;
            state.counts.syncs += 1;
            state.stuck = None;
            if let Some(journal) = &mut state.journal {
                journal.copied(self.copied);
            }
            for effect in effects {
                match effect {
                    Effect::Opened { number, bytes } => {
                        // Records that were closed in the meantime do not need their opening.
                        if let Some(open) = self.open.get_mut(&number) {
                            let base = Base { segment: active.number, bytes };
                            state.segments.remove_open(open.base.replace(base));
                            state.segments.add_open(base);
                        }
                    }
                    Effect::Closed { base, sequence, record } => {
                        recent.push((sequence, record));
                        state.segments.remove_open(base);
                        state.held = state.held.saturating_sub(1);
                        state.ended = state.ended.saturating_sub(1);
                        last_sequence = sequence;
                    }
                    Effect::Tallies { sequence } => {
                        last_sequence = sequence;
                        self.shared.recent().forget(sequence);
                    }
                }
            }
            if let Some(segment) = state.segments.get_mut(active.number) {
                segment.length = active.length;
                segment.last_sequence = segment.last_sequence.max(last_sequence);
            }
            state.measure();
        }
        self.shared.recent().add(recent);
        self.shared.closed.send_if_modified(|last| {
            let is_later = last_sequence > *last;
            *last = last_sequence.max(*last);
            is_later
        });
    }

    /// Moves tallies from the reserve to the log once there is room.
    fn drain_tallies(&mut self) {
        if !self.frames.is_empty() || self.active.is_none() {
            return;
        }
        let rows = {
            let mut state = self.shared.state();
            let bytes = state.tallies.rows() as u64 * TALLY_BYTES_MAX;
            let has_room = state.reserved_bytes().saturating_add(bytes) <= self.shared.options.bytes_max;
            if state.tallies.is_empty() || state.room(&self.shared.options).is_err() || !has_room {
                return;
            }
            std::mem::take(&mut state.tallies).list()
        };
        let first_sequence = self.next_sequence;
        self.next_sequence = first_sequence.saturating_add(rows.len() as u64);
        frame::append_tallies(&mut self.frames, self.generation, first_sequence, &rows);
        let bytes = self.frames.len();
        self.effects.push(Effect::Tallies { sequence: self.next_sequence - 1 });
        self.commit();
        let mut state = self.shared.state();
        state.tallies_changed = true;
        if state.stuck.is_some() {
            // The rows stay in memory, together with any that were added in the meantime.
            state.tallies.merge(rows);
            self.frames.drain(..bytes);
            self.effects.remove(0);
            // If the segment is still in use, it has at most an incomplete frame, which is ignored.
            self.tallies_may_be_logged = self.active.is_none() || self.leftover.is_some();
        } else {
            // Only now: otherwise a head frame could claim after a crash that the tallies are in the log.
            self.drained = self.generation;
        }
    }

    /// Saves the tallies in the reserve, unless they might also be in the log and would be counted twice.
    fn save_tallies(&mut self) {
        let rows = {
            let mut state = self.shared.state();
            if !state.tallies_changed || self.tallies_may_be_logged {
                return;
            }
            // Tallies that are added during the write are saved next time.
            state.tallies_changed = false;
            state.tallies.list()
        };
        self.generation += 1;
        if self.reserve.write(&self.disk, self.generation, &rows).is_err() {
            let mut state = self.shared.state();
            state.tallies_changed = true;
            state.counts.reserve_failures += 1;
        }
    }

    /// Deletes old segments, and writes open records again if only they keep old segments from being deleted.
    fn clean(&mut self) {
        self.delete();
        let through = {
            let state = self.shared.state();
            state.segments.to_rewrite(state.shipped).filter(|_| state.stuck.is_none())
        };
        if let Some(through) = through.filter(|_| self.frames.is_empty()) {
            self.rewrite(|base| base.segment <= through);
            self.commit();
            self.delete();
        }
        let mut state = self.shared.state();
        if state.full.is_some() && state.room(&self.shared.options).is_ok() {
            state.full = None;
        }
    }

    /// Each deletion is synced before the next. If a segment reappeared after a crash without its successors, closed
    /// records would look open again.
    fn delete(&mut self) {
        loop {
            let name = {
                let state = self.shared.state();
                state.segments.to_delete(state.shipped, self.active.is_some())
            };
            let Some(name) = name else { return };
            let removed = self.disk.remove(&name.to_string()).and_then(|()| self.disk.sync_directory());
            if removed.is_err() {
                self.shared.state().counts.write_failures += 1;
                return;
            }
            let mut state = self.shared.state();
            state.segments.deleted(name);
            state.measure();
        }
    }
}

#[cfg(test)]
impl Writer {
    pub(crate) fn has_synced(&self, number: u64) -> bool {
        self.open.get(&number).is_some_and(|open| open.base.is_some())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.shared.stopped();
    }
}

impl Active {
    /// A segment has at least one batch, whatever its size.
    fn is_full_for(&self, bytes: usize, segment_bytes: u64) -> bool {
        self.length > self.empty && self.length + bytes as u64 > segment_bytes
    }
}

fn write_error(error: &io::Error) -> WriteError {
    match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge => WriteError::NoSpace,
        _ => WriteError::Broken,
    }
}

/// Two numbers, and a share of the frame's header.
const MARK_BYTES_MAX: usize = 10 + 10 + 1;
/// Chosen so that the maximum number of rows fits into a frame.
const TALLY_BYTES_MAX: u64 = (BODY_MAX / (ROWS_MAX + 1)) as u64;
/// Upper bound for a head frame.
const SHORT: usize = HEADER + 160;
/// Memory that is kept allocated between batches.
const FRAMES_KEPT: usize = 1 << 20;
