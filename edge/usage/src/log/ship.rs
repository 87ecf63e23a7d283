//! Reads closed records, in order, until they have been shipped.

use crate::log::UsageLog;
use crate::log::batch::{Batch, Entry, Item};
use crate::log::frame::{Frame, RECORD_FRAME_MAX};
use crate::log::read::{Piece, SegmentReader};
use std::io::{self, ErrorKind};

/// A segment could not be read. It may succeed later.
#[derive(Debug, thiserror::Error)]
#[error("cannot read segment {name} of the usage log")]
pub struct ReadError {
    pub name: String,
    #[source]
    pub source: io::Error,
}

/// Where to continue reading.
pub(crate) struct NextBatch {
    after: u64,
    segment: u64,
    offset: u64,
}

impl UsageLog {
    /// Returns closed records after this sequence that are on disk, the oldest first. Returns at least one, even if it
    /// exceeds `bytes_max`. Reads files, so do not call it on a thread that must not block.
    ///
    /// # Errors If a segment cannot be read.
    pub fn closed_after(
        &self,
        sequence: u64,
        records_max: usize,
        bytes_max: u64,
    ) -> Result<Batch, ReadError> {
        let mut batch = Batch {
            log: self.shared.log,
            first: sequence.saturating_add(1),
            last: sequence,
            entries: Vec::new(),
        };
        // Read before the segments, so that those contain at least everything up to here.
        let durable = *self.shared.closed.borrow();
        let most =
            usize::try_from(bytes_max / RECORD_FRAME_MAX).unwrap_or(usize::MAX).clamp(1, records_max.max(1));
        if let Some(entries) = self.shared.recent().closed_after(sequence, most) {
            let is_all = entries.len() < most;
            batch.last = entries.last().map_or(sequence, |last| last.sequence);
            batch.last = batch.last.max(if is_all { durable } else { 0 });
            batch.entries = entries;
            return Ok(batch);
        }
        let segments: Vec<_> = {
            let state = self.shared.state();
            let holding = state.segments.iter().filter(|segment| segment.last_sequence > sequence);
            holding.map(|segment| (segment.name, segment.length)).collect()
        };
        let mut bytes_left = bytes_max;
        let next = {
            let mut next = self.next_batches.lock();
            let found = next.iter().position(|next| next.after == sequence);
            found.map(|found| next.remove(found))
        };
        // Where the next batch begins, if this one reads everything.
        let mut reached = next.as_ref().map(|next| (next.segment, next.offset));
        for (name, length) in segments {
            let from = next.as_ref().filter(|next| next.segment == name.number).map_or(0, |next| next.offset);
            let failed = |source| ReadError { name: name.to_string(), source };
            let file = match self.disk.read(&name.to_string()) {
                Ok(file) => file,
                // It was shipped and deleted in the meantime.
                Err(error) if error.kind() == ErrorKind::NotFound && !self.has_segment(name.number) => {
                    continue;
                }
                Err(error) => return Err(failed(error)),
            };
            let mut reader = SegmentReader::new(file, from, length);
            loop {
                let (frame, bytes, end) = match reader.next() {
                    Ok(Some(Piece::Frame { frame, bytes, end })) => {
                        reached = Some((name.number, end));
                        (frame, bytes, end)
                    }
                    Ok(Some(Piece::Damage { bytes } | Piece::Rest { bytes })) => {
                        self.count_damage(name.number, bytes, reader.has_passed_over());
                        continue;
                    }
                    Ok(None) => {
                        self.shared.state().counts.read_bytes += reader.read_bytes();
                        break;
                    }
                    Err(_) if self.is_unreadable(name.number) => {
                        reader.pass_over();
                        continue;
                    }
                    Err(error) => return Err(failed(error)),
                };
                for entry in entries(frame) {
                    if entry.sequence <= batch.last {
                        continue;
                    }
                    let has_room = batch.entries.len() < records_max && bytes <= bytes_left;
                    if !has_room && !batch.entries.is_empty() {
                        self.remember(batch.last, (name.number, end - bytes));
                        self.shared.state().counts.read_bytes += reader.read_bytes();
                        return Ok(batch);
                    }
                    bytes_left = bytes_left.saturating_sub(bytes);
                    batch.last = entry.sequence;
                    batch.entries.push(entry);
                }
            }
        }
        batch.last = batch.last.max(durable);
        if let Some(reached) = reached {
            self.remember(batch.last, reached);
        }
        Ok(batch)
    }

    /// Remembers where the records after this sequence begin, so that the next call does not read anything twice.
    fn remember(&self, after: u64, (segment, offset): (u64, u64)) {
        let mut all = self.next_batches.lock();
        if all.len() >= READERS_MAX {
            all.remove(0);
        }
        all.push(NextBatch { after, segment, offset });
    }

    /// Marks everything up to this sequence as delivered. This is on disk within one sync interval. After an earlier
    /// crash, some records are returned again, with the same sequences.
    pub fn shipped(&self, sequence: u64) {
        let durable = *self.shared.closed.borrow();
        let mut state = self.shared.state();
        state.shipped = state.shipped.max(sequence.min(durable));
    }

    /// Waits until a record after this sequence is closed and on disk.
    pub async fn wait_closed(&self, sequence: u64) {
        let mut closed = self.shared.closed.subscribe();
        // Cannot fail: the sender lives as long as the log.
        let _ = closed.wait_for(|last| *last > sequence).await;
    }

    fn has_segment(&self, segment: u64) -> bool {
        self.shared.state().segments.iter().any(|known| known.name.number == segment)
    }

    /// True if the segment is damaged, rather than the disk unavailable for a while: another write has succeeded since
    /// the first read error.
    fn is_unreadable(&self, segment: u64) -> bool {
        let mut state = self.shared.state();
        let syncs = state.counts.syncs;
        let segment = state.segments.get_mut(segment);
        segment.is_some_and(|segment| *segment.unread_at.get_or_insert(syncs) < syncs)
    }

    /// Damage in segments of earlier processes was counted when the log was opened, but later read errors were not.
    fn count_damage(&self, segment: u64, bytes: u64, is_unread: bool) {
        if segment >= self.first_own_segment || is_unread {
            let mut state = self.shared.state();
            state.counts.damaged_frames += 1;
            state.counts.damaged_bytes += bytes;
        }
    }
}

fn entries(frame: Frame) -> Vec<Entry> {
    match frame {
        Frame::Close { sequence, record, .. } => vec![Entry { sequence, item: Item::Record(record.into()) }],
        Frame::Tallies { first_sequence, rows, .. } => (0..)
            .zip(rows)
            .map(|(at, tally)| Entry {
                sequence: first_sequence.saturating_add(at),
                item: Item::Tally(tally),
            })
            .collect(),
        Frame::Head(_) | Frame::Open { .. } | Frame::Marks(_) | Frame::Journal(_) | Frame::Copied(_) => {
            Vec::new()
        }
    }
}

/// For roll-ups and exports. With more readers, some have to search a segment from its start.
const READERS_MAX: usize = 4;
