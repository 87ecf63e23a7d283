//! Keeps track of segments: what each still contains, and which can be deleted. Pure.
//!
//! Segments are deleted strictly from the oldest on. Marks in a later segment need the opening in an earlier one, and a
//! closing frame prevents that an earlier opening looks like a lost record.

use std::collections::VecDeque;
use std::fmt;
use std::str::FromStr;

use types::roll_up::LogId;

/// The name of a segment's file. It survives damage to the content, so that sequences are never used twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SegmentName {
    pub(crate) number: u64,
    /// No sequence in this or a later segment is lower.
    pub(crate) first_sequence: u64,
    pub(crate) log: LogId,
}

impl fmt::Display for SegmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:016x}-{}.usage", self.number, self.first_sequence, self.log)
    }
}

impl FromStr for SegmentName {
    type Err = NotASegment;

    fn from_str(name: &str) -> Result<Self, NotASegment> {
        let mut parts = name.strip_suffix(".usage").ok_or(NotASegment)?.split('-');
        let (Some(number), Some(first_sequence), Some(log), None) =
            (parts.next(), parts.next(), parts.next(), parts.next())
        else {
            return Err(NotASegment);
        };
        let hex = |text: &str| u64::from_str_radix(text, 16).map_err(|_| NotASegment);
        let parsed = Self {
            number: hex(number)?,
            first_sequence: hex(first_sequence)?,
            log: log.parse().map_err(|_| NotASegment)?,
        };
        // Rejects other spellings of the same name.
        if parsed.to_string() == name { Ok(parsed) } else { Err(NotASegment) }
    }
}

/// A file that is not a segment.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct NotASegment;

#[derive(Debug, Clone)]
pub(crate) struct Segment {
    pub(crate) name: SegmentName,
    /// The length that is valid and on disk.
    pub(crate) length: u64,
    /// Open records that are only recoverable with this segment.
    pub(crate) open: u64,
    /// The size of their frames.
    pub(crate) open_bytes: u64,
    /// The last sequence in this segment, or 0.
    pub(crate) last_sequence: u64,
    /// The number of successful syncs when a part of it first could not be read.
    pub(crate) unread_at: Option<u64>,
}

impl Segment {
    pub(crate) fn new(name: SegmentName, length: u64) -> Self {
        Self { name, length, open: 0, open_bytes: 0, last_sequence: 0, unread_at: None }
    }
}

/// The latest frame on disk that opens a record.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Base {
    pub(crate) segment: u64,
    pub(crate) bytes: u64,
}

/// From the oldest to the one that is being written.
#[derive(Debug, Default)]
pub(crate) struct Segments(VecDeque<Segment>);

impl Segments {
    pub(crate) fn push(&mut self, segment: Segment) {
        self.0.push_back(segment);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Segment> {
        self.0.iter()
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.0.iter().map(|segment| segment.length).sum()
    }

    pub(crate) fn last(&self) -> Option<&Segment> {
        self.0.back()
    }

    pub(crate) fn get_mut(&mut self, number: u64) -> Option<&mut Segment> {
        self.0.iter_mut().rev().find(|segment| segment.name.number == number)
    }

    /// An open record now depends on this segment.
    pub(crate) fn add_open(&mut self, base: Base) {
        if let Some(segment) = self.get_mut(base.segment) {
            segment.open += 1;
            segment.open_bytes += base.bytes;
        }
    }

    pub(crate) fn remove_open(&mut self, base: Option<Base>) {
        if let Some(base) = base
            && let Some(segment) = self.get_mut(base.segment)
        {
            // Saturating, because damaged logs can have two segments with the highest possible number.
            segment.open = segment.open.saturating_sub(1);
            segment.open_bytes = segment.open_bytes.saturating_sub(base.bytes);
        }
    }

    /// The oldest segment, if it can be deleted. The last one is kept for the sequence in its name. Until there is an
    /// active segment, the one before it is kept too, because it may close records that a failed sync left open in the
    /// last.
    pub(crate) fn to_delete(&self, shipped: u64, is_active: bool) -> Option<SegmentName> {
        let kept = if is_active { 1 } else { 2 };
        let oldest = self.0.front().filter(|_| self.0.len() > kept)?;
        (oldest.open == 0 && oldest.last_sequence <= shipped).then_some(oldest.name)
    }

    pub(crate) fn deleted(&mut self, name: SegmentName) {
        self.0.retain(|segment| segment.name != name);
    }

    /// The segment up to which open records should be written again, so that the old segments can be deleted.
    ///
    /// Only if this frees at least twice as much as it writes. Shipped segments therefore take at most twice the space
    /// of open records, and rewriting never writes more than is deleted.
    pub(crate) fn to_rewrite(&self, shipped: u64) -> Option<u64> {
        let (mut bytes, mut open_bytes) = (0, 0);
        let (mut open, mut through) = (0, None);
        for segment in self.0.iter().take(self.0.len().saturating_sub(1)) {
            if segment.last_sequence > shipped {
                break;
            }
            bytes += segment.length;
            open_bytes += segment.open_bytes;
            open += segment.open;
            if open > 0 && open_bytes * 2 <= bytes {
                through = Some(segment.name.number);
            }
        }
        through
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn segments(of: &[(u64, u64, u64)]) -> Segments {
        let mut segments = Segments::default();
        for (at, (length, open_bytes, last_sequence)) in of.iter().copied().enumerate() {
            let name = SegmentName { number: at as u64 + 1, first_sequence: 1, log: LogId([5; 16]) };
            let open = open_bytes / 100;
            segments.push(Segment { open, open_bytes, last_sequence, ..Segment::new(name, length) });
        }
        segments
    }

    #[test]
    fn only_unneeded_segments_are_deleted_from_the_oldest_on() {
        for (of, shipped, is_active, expected) in [
            (&[(900, 0, 5)][..], 9, true, None),
            (&[(900, 0, 5), (900, 0, 9)], 4, true, None),
            (&[(900, 0, 5), (900, 0, 9)], 5, true, Some(1)),
            (&[(900, 0, 5), (900, 0, 9)], 5, false, None),
            (&[(900, 0, 5), (900, 0, 9), (900, 0, 9)], 5, false, Some(1)),
            (&[(900, 100, 5), (900, 0, 9), (900, 0, 0)], 9, true, None),
        ] {
            let name = segments(of).to_delete(shipped, is_active);
            assert_eq!(name.map(|name| name.number), expected, "{of:?} shipped {shipped}");
        }
    }

    #[test]
    fn open_records_are_rewritten_if_that_frees_twice_as_much() {
        for (of, shipped, expected) in [
            // The last one is still being written.
            (&[(900, 100, 5)][..], 9, None),
            (&[(900, 100, 5), (900, 0, 9)], 9, Some(1)),
            (&[(900, 100, 5), (900, 0, 9)], 4, None),
            (&[(900, 500, 5), (900, 0, 9)], 9, None),
            // The second segment compensates for the first.
            (&[(900, 500, 5), (900, 100, 6), (900, 0, 9)], 9, Some(2)),
            (&[(900, 100, 5), (900, 900, 6), (900, 0, 9)], 9, Some(1)),
            // Nothing is open, so they can be deleted without rewriting.
            (&[(900, 0, 5), (900, 0, 6)], 9, None),
        ] {
            assert_eq!(segments(of).to_rewrite(shipped), expected, "{of:?} shipped {shipped}");
        }
    }

    #[test]
    fn segment_names_round_trip_and_others_are_rejected() {
        let name = SegmentName { number: 7, first_sequence: 1000, log: LogId([0xab; 16]) };
        let text = name.to_string();
        assert_eq!(text.parse(), Ok(name));
        for other in ["lock", "x.usage", &text.to_uppercase(), &text[1..], &format!("+{}", &text[1..])] {
            assert_eq!(other.parse::<SegmentName>(), Err(NotASegment), "{other}");
        }
    }
}
