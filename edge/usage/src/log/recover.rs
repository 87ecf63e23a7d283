//! Rebuilds the state of the log from its segments and journal, after a crash or damage.

use crate::log::frame::{CLOSE_FRAME_MIN, Frame, Head};
use crate::log::journal_entry::{JournalEntry, JournalEvent};
use crate::log::read::{Piece, SegmentReader};
use crate::log::segments::{Base, Segment, SegmentName};
use crate::record::Record;
use std::collections::{BTreeMap, HashSet};
use types::RequestId;
use types::roll_up::EdgeId;

/// A segment and its first frame, if that is valid.
#[derive(Debug, Clone)]
pub(crate) struct Found {
    pub(crate) name: SegmentName,
    pub(crate) head: Option<Head>,
}

/// Sorts segments by age, and adds the valid length that the next segment has recorded for each.
pub(crate) fn chain(mut found: Vec<Found>) -> Vec<(SegmentName, Option<u64>)> {
    found.sort_by_key(|segment| segment.name);
    let heads = found.iter().filter_map(|segment| segment.head.as_ref());
    let lengths: BTreeMap<u64, u64> = heads.map(|head| (head.previous, head.previous_length)).collect();
    found.iter().map(|segment| (segment.name, lengths.get(&segment.name.number).copied())).collect()
}

#[derive(Debug, Default)]
pub(crate) struct Recovery {
    pub(crate) segments: Vec<Segment>,
    /// The edge that owns the log, if that can be read.
    pub(crate) edge: Option<EdgeId>,
    /// Records without an end, and the frames that opened them.
    pub(crate) open: BTreeMap<u64, (Record, Option<Base>)>,
    /// Records whose end is only in the journal.
    pub(crate) ended: Vec<(u64, Record, Option<Base>)>,
    /// Segments contain everything in the journal before this position.
    pub(crate) copied: u64,
    /// Numbers of the records that were closed in the current segment and in the one before. After a failed sync, the
    /// next segment may open a closed record again, but no later one does.
    closed: HashSet<u64>,
    closed_before: HashSet<u64>,
    /// The ids that were asked for, and that no record so far has.
    pub(crate) missing: HashSet<RequestId>,
    pub(crate) records: u64,
    pub(crate) shipped: u64,
    pub(crate) drained: u64,
    last_sequence: u64,
    last_number: u64,
    pub(crate) damaged_frames: u64,
    pub(crate) damaged_bytes: u64,
    pub(crate) cut_bytes: u64,
}

impl Recovery {
    pub(crate) fn missing(ids: impl Iterator<Item = RequestId>) -> Self {
        Self { missing: ids.collect(), ..Self::default() }
    }

    /// Reads a segment. Call it from the oldest to the newest. `limit` is the valid length, if known.
    pub(crate) fn read(&mut self, name: SegmentName, mut reader: SegmentReader, limit: Option<u64>) {
        self.closed_before = std::mem::take(&mut self.closed);
        self.last_sequence = self.last_sequence.max(name.first_sequence.saturating_sub(1));
        let mut segment = Segment::new(name, 0);
        loop {
            match reader.next() {
                Ok(Some(Piece::Frame { frame, bytes, end })) => {
                    segment.length = end;
                    self.apply(frame, bytes, &mut segment);
                }
                Ok(Some(Piece::Damage { bytes })) => self.damaged(bytes),
                // If the length is unknown, an incomplete end is normal after a crash.
                Ok(Some(Piece::Rest { bytes })) if limit.is_none() => {
                    if reader.has_passed_over() {
                        self.damaged(bytes);
                    } else {
                        self.cut_bytes += bytes;
                    }
                }
                Ok(Some(Piece::Rest { .. }) | None) => break,
                // Unreadable data counts as damage, because the edge must start anyway.
                Err(_) => reader.pass_over(),
            }
        }
        if let Some(limit) = limit {
            let missing = limit.saturating_sub(segment.length);
            if missing > 0 {
                self.damaged(missing);
            }
        }
        self.segments.push(segment);
    }

    /// Applies a journal entry that is in no segment, or in one whose last write was incomplete.
    pub(crate) fn replay(&mut self, entry: JournalEntry) {
        let JournalEntry { number, position: _, event } = entry;
        self.last_number = self.last_number.max(number);
        if self.closed.contains(&number) || self.closed_before.contains(&number) {
            return;
        }
        match event {
            // The record in the segment is the same or newer.
            JournalEvent::Opened(record) => {
                self.missing.remove(&record.id);
                self.edge.get_or_insert_with(|| record.edge.clone());
                self.open.entry(number).or_insert((*record, None));
            }
            JournalEvent::Served(served) => {
                if let Some((record, _)) = self.open.get_mut(&number) {
                    served.write_to(record);
                }
            }
            JournalEvent::Closed(closed) => {
                if let Some((mut record, base)) = self.open.remove(&number) {
                    closed.write_to(&mut record);
                    self.ended.push((number, record, base));
                }
            }
        }
    }

    /// After all sequences that were ever used, including those that may be in damaged frames.
    pub(crate) fn next_sequence(&self) -> u64 {
        self.last_sequence.saturating_add(1).saturating_add(self.lost_frames_max())
    }

    pub(crate) fn next_number(&self) -> u64 {
        self.last_number.saturating_add(1).saturating_add(self.lost_frames_max())
    }

    /// Upper bound for the number of frames in the damaged data.
    fn lost_frames_max(&self) -> u64 {
        self.damaged_bytes.saturating_add(self.cut_bytes).div_ceil(CLOSE_FRAME_MIN)
    }

    fn damaged(&mut self, bytes: u64) {
        self.damaged_frames += 1;
        self.damaged_bytes = self.damaged_bytes.saturating_add(bytes);
    }

    fn apply(&mut self, frame: Frame, bytes: u64, segment: &mut Segment) {
        if let Frame::Open { record, .. } | Frame::Close { record, .. } = &frame {
            self.missing.remove(&record.id);
            // Older releases did not store the owner in the head frame, and let other edges continue the log.
            self.edge.get_or_insert_with(|| record.edge.clone());
        }
        match frame {
            Frame::Head(head) => {
                self.edge = self.edge.take().or_else(|| head.edge.parse().ok());
                self.shipped = self.shipped.max(head.shipped);
                self.drained = self.drained.max(head.drained);
                self.copied_up_to(head.copied);
                self.last_sequence = self.last_sequence.max(head.next_sequence.saturating_sub(1));
                self.last_number = self.last_number.max(head.next_number.saturating_sub(1));
            }
            Frame::Open { number, record } => {
                self.last_number = self.last_number.max(number);
                if self.closed.contains(&number) || self.closed_before.contains(&number) {
                    return;
                }
                let base = Base { segment: segment.name.number, bytes };
                self.open.insert(number, (*record, Some(base)));
            }
            Frame::Marks(marks) => {
                for (number, tokens) in marks.numbers.iter().zip(&marks.completion_tokens) {
                    if let Some((record, _)) = self.open.get_mut(number) {
                        record.completion_tokens = record.completion_tokens.max(*tokens);
                        let lasted = marks.at_unix_ms.saturating_sub(record.started_unix_ms.0);
                        record.ended_ms = record.ended_ms.max(lasted);
                    }
                }
            }
            Frame::Close { number, sequence, .. } => {
                self.last_number = self.last_number.max(number);
                self.open.remove(&number);
                self.closed.insert(number);
                self.sequence(sequence, segment);
            }
            Frame::Tallies { generation, first_sequence, rows } => {
                self.drained = self.drained.max(generation);
                for at in 0..rows.len() as u64 {
                    self.sequence(first_sequence.saturating_add(at), segment);
                }
            }
            Frame::Copied(copied) => self.copied_up_to(copied.position),
            // Never in segments.
            Frame::Journal(_) => {}
        }
    }

    /// Limited, so that a damaged value cannot overflow later positions.
    fn copied_up_to(&mut self, position: u64) {
        self.copied = self.copied.max(position.min(u64::MAX / 2));
    }

    fn sequence(&mut self, sequence: u64, segment: &mut Segment) {
        self.records += 1;
        segment.last_sequence = segment.last_sequence.max(sequence);
        self.last_sequence = self.last_sequence.max(sequence);
    }
}
