//! The frames of segments and of the journal. A checksum tells them from damaged data.
//!
//! ```text
//! magic 2 · kind 1 · length of the body 3, little endian · CRC-32 4 of kind, length and body · body
//! ```
//!
//! Bodies are protobuf messages. Unknown kinds are skipped.

use crate::log::journal_entry::{JournalEntry, JournalEntryBody};
use crate::record::{BadRecord, Fields, Record, RecordBody, TallyBody};
use crate::tally::Tally;
use prost::Message;

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Frame {
    Head(Head),
    /// The current state of an open record. Replaces earlier ones.
    Open {
        number: u64,
        record: Box<Record>,
    },
    Marks(Marks),
    /// A closed record. Does not depend on earlier frames.
    Close {
        number: u64,
        sequence: u64,
        record: Box<Record>,
    },
    Tallies {
        generation: u64,
        first_sequence: u64,
        rows: Vec<Tally>,
    },
    /// Only in the journal.
    Journal(JournalEntry),
    /// Segments contain everything that was in the journal before this position.
    Copied(Copied),
}

/// The state of the log at the start of a segment, and whenever the shipping cursor has moved.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Head {
    #[prost(uint64, tag = "1")]
    pub(crate) segment: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) next_sequence: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) next_number: u64,
    /// All sequences up to this one were shipped.
    #[prost(uint64, tag = "4")]
    pub(crate) shipped: u64,
    /// The number of the previous segment, or 0.
    #[prost(uint64, tag = "5")]
    pub(crate) previous: u64,
    /// The valid length of the previous segment. Anything after it was written again in this one.
    #[prost(uint64, tag = "6")]
    pub(crate) previous_length: u64,
    /// The log contains the tallies of this generation of the reserve, and of earlier ones.
    #[prost(uint64, tag = "7")]
    pub(crate) drained: u64,
    /// The edge that owns the log.
    #[prost(string, tag = "8")]
    pub(crate) edge: String,
    /// As in [`Copied`], for the segments before this one.
    #[prost(uint64, tag = "9")]
    pub(crate) copied: u64,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct Copied {
    #[prost(uint64, tag = "1")]
    pub(crate) position: u64,
}

/// Progress of open records. Both lists have the same length.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Marks {
    #[prost(uint64, tag = "1")]
    pub(crate) at_unix_ms: u64,
    #[prost(uint64, repeated, tag = "2")]
    pub(crate) numbers: Vec<u64>,
    #[prost(uint64, repeated, tag = "3")]
    pub(crate) completion_tokens: Vec<u64>,
}

/// An open record, or a closed one with its sequence.
#[derive(Clone, PartialEq, prost::Message)]
struct NumberedRecord {
    #[prost(uint64, tag = "1")]
    number: u64,
    /// Begins with 1. 0 for open records.
    #[prost(uint64, tag = "2")]
    sequence: u64,
    #[prost(message, optional, tag = "3")]
    record: Option<RecordBody>,
}

/// Tallies that were moved to the log. They are in one frame, so that all of them are valid or none.
#[derive(Clone, PartialEq, prost::Message)]
struct TalliesBody {
    #[prost(uint64, tag = "1")]
    generation: u64,
    /// The sequence of the first row. The other rows have the following ones.
    #[prost(uint64, tag = "2")]
    first_sequence: u64,
    #[prost(message, repeated, tag = "3")]
    rows: Vec<TallyBody>,
}

pub(crate) fn append_head(frames: &mut Vec<u8>, head: &Head) {
    append(frames, HEAD, head);
}

pub(crate) fn append_marks(frames: &mut Vec<u8>, marks: &Marks) {
    append(frames, MARKS, marks);
}

pub(crate) fn append_open(frames: &mut Vec<u8>, number: u64, record: &Record) {
    append_record(frames, OPEN, number, 0, record);
}

pub(crate) fn append_close(frames: &mut Vec<u8>, number: u64, sequence: u64, record: &Record) {
    append_record(frames, CLOSE, number, sequence, record);
}

/// As a [`NumberedRecord`].
fn append_record(frames: &mut Vec<u8>, kind: u8, number: u64, sequence: u64, record: &Record) {
    let at = frames.len();
    begin(frames, kind);
    let mut fields = Fields(frames);
    fields.number(1, number);
    fields.number(2, sequence);
    fields.message(3, |fields| fields.record(record));
    seal(&mut frames[at..]);
}

pub(crate) fn append_tallies(frames: &mut Vec<u8>, generation: u64, first_sequence: u64, rows: &[Tally]) {
    let rows = rows.iter().map(TallyBody::from).collect();
    append(frames, TALLIES, &TalliesBody { generation, first_sequence, rows });
}

pub(crate) fn append_copied(frames: &mut Vec<u8>, position: u64) {
    append(frames, COPIED, &Copied { position });
}

fn append(frames: &mut Vec<u8>, kind: u8, body: &impl Message) {
    let at = frames.len();
    begin(frames, kind);
    body.encode(frames).expect("a vector grows as it must");
    seal(&mut frames[at..]);
}

/// Writes the header of a frame. Append the body, then call [`seal`].
pub(crate) fn begin(frames: &mut Vec<u8>, kind: u8) {
    frames.extend(MAGIC);
    frames.push(kind);
    frames.extend([0; 7]);
}

/// Fills in the length and checksum of a frame.
pub(crate) fn seal(frame: &mut [u8]) {
    let length = frame.len() - HEADER;
    debug_assert!(length <= BODY_MAX, "a body of kind {} has {length} bytes", frame[2]);
    frame[3..6].copy_from_slice(&(length as u32).to_le_bytes()[..3]);
    let crc = checksum(frame);
    frame[6..HEADER].copy_from_slice(&crc.to_le_bytes());
}

/// A frame with a valid checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Raw<'a> {
    kind: u8,
    body: &'a [u8],
}

impl<'a> Raw<'a> {
    /// Reads the frame at the start of `bytes`.
    pub(crate) fn at_start_of(bytes: &'a [u8]) -> Option<Self> {
        let header = bytes.get(..HEADER)?;
        if header[..2] != MAGIC {
            return None;
        }
        let length = u32::from_le_bytes([header[3], header[4], header[5], 0]) as usize;
        let whole = bytes.get(..HEADER + length)?;
        let crc = u32::from_le_bytes([header[6], header[7], header[8], header[9]]);
        (length <= BODY_MAX && checksum(whole) == crc)
            .then(|| Self { kind: header[2], body: &whole[HEADER..] })
    }

    pub(crate) fn length(&self) -> usize {
        HEADER + self.body.len()
    }

    /// `None` for a kind that only newer releases know.
    pub(crate) fn decode(&self) -> Result<Option<Frame>, BadRecord> {
        let frame = match self.kind {
            HEAD => Frame::Head(Head::decode(self.body).map_err(BadRecord::Malformed)?),
            MARKS => Frame::Marks(Marks::decode(self.body).map_err(BadRecord::Malformed)?),
            OPEN | CLOSE => {
                let NumberedRecord { number, sequence, record } =
                    NumberedRecord::decode(self.body).map_err(BadRecord::Malformed)?;
                let record = record.ok_or(BadRecord::Field { field: "record" })?;
                let record = Box::new(Record::try_from(record)?);
                if self.kind == OPEN {
                    Frame::Open { number, record }
                } else {
                    Frame::Close { number, sequence, record }
                }
            }
            TALLIES => {
                let body = TalliesBody::decode(self.body).map_err(BadRecord::Malformed)?;
                let rows = body.rows.into_iter().map(Tally::try_from).collect::<Result<_, _>>()?;
                Frame::Tallies { generation: body.generation, first_sequence: body.first_sequence, rows }
            }
            JOURNAL => {
                Frame::Journal(JournalEntryBody::decode(self.body).map_err(BadRecord::Malformed)?.try_into()?)
            }
            COPIED => Frame::Copied(Copied::decode(self.body).map_err(BadRecord::Malformed)?),
            _ => return Ok(None),
        };
        Ok(Some(frame))
    }
}

/// Covers everything but the magic bytes and the checksum itself.
fn checksum(frame: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&frame[2..6]);
    hasher.update(&frame[HEADER..]);
    hasher.finalize()
}

/// The first byte never occurs in UTF-8.
const MAGIC: [u8; 2] = [0xf7, 0xc5];
/// Magic, kind, length and checksum.
pub(crate) const HEADER: usize = 10;
/// The longest body is that of all tallies. A greater length means damage.
pub(crate) const BODY_MAX: usize = 128 << 10;
/// Upper bound for a frame with one record.
pub(crate) const RECORD_FRAME_MAX: u64 = 624;
/// Lower bound for a frame with a sequence.
pub(crate) const CLOSE_FRAME_MIN: u64 = 96;
/// Entries in one `Marks` frame, so that its body stays below `BODY_MAX`.
pub(crate) const MARKS_MAX: usize = 4096;

const HEAD: u8 = 1;
const OPEN: u8 = 2;
const MARKS: u8 = 3;
const CLOSE: u8 = 4;
const TALLIES: u8 = 5;
pub(crate) const JOURNAL: u8 = 6;
const COPIED: u8 = 7;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::tests::{longest, usual};
    use crate::tally::{self, Tallies};
    use proptest::prelude::*;
    use types::UnixMs;
    use types::roll_up::Sums;

    fn only(frames: &[u8]) -> Frame {
        let raw = Raw::at_start_of(frames).unwrap();
        assert_eq!(raw.length(), frames.len());
        raw.decode().unwrap().unwrap()
    }

    #[test]
    fn frames_round_trip() {
        let mut frames = Vec::new();
        append_close(&mut frames, 3, 4, &usual(1));
        assert_eq!(only(&frames), Frame::Close { number: 3, sequence: 4, record: Box::new(usual(1)) });
        frames.clear();
        append_open(&mut frames, 3, &usual(2));
        assert_eq!(only(&frames), Frame::Open { number: 3, record: Box::new(usual(2)) });
        frames.clear();
        let head = Head { segment: 1, shipped: 7, ..Head::default() };
        append_head(&mut frames, &head);
        assert_eq!(only(&frames), Frame::Head(head));
    }

    #[test]
    fn longest_frame_of_each_kind_fits_its_limit() {
        let mut frames = Vec::new();
        append_close(&mut frames, u64::MAX, u64::MAX, &longest());
        assert!(frames.len() as u64 <= RECORD_FRAME_MAX, "{}", frames.len());

        frames.clear();
        let numbers = vec![u64::MAX; MARKS_MAX];
        let marks = Marks { at_unix_ms: u64::MAX, completion_tokens: numbers.clone(), numbers };
        append_marks(&mut frames, &marks);
        assert_eq!(only(&frames), Frame::Marks(marks));

        frames.clear();
        let most = u64::MAX;
        let amounts = Sums {
            requests: most,
            prompt_tokens: most,
            cached_tokens: most,
            completion_tokens: most,
            cost_nanos: most,
            unpriced_requests: most,
            saved_tokens: 0,
        };
        let mut tallies = Tallies::default();
        for number in 0..=tally::ROWS_MAX as u64 {
            tallies.count(tally::tests::subject(number), UnixMs(most), amounts);
        }
        append_tallies(&mut frames, most, most, &tallies.list());
        assert!(matches!(only(&frames), Frame::Tallies { rows, .. } if rows == tallies.list()));

        let shortest = Record {
            tenant: "a".parse().unwrap(),
            model: "a".parse().unwrap(),
            edge: "a/a".parse().unwrap(),
            region: None,
            started_unix_ms: UnixMs(0),
            first_token_ms: None,
            ended_ms: 0,
            prompt_tokens: 0,
            cached_tokens: 0,
            completion_tokens: 0,
            price: None,
            witness: None,
            ..usual(1)
        };
        frames.clear();
        append_close(&mut frames, 1, 1, &shortest);
        assert!(frames.len() as u64 >= CLOSE_FRAME_MIN, "{}", frames.len());
    }

    #[test]
    fn flipped_bits_are_detected() {
        let mut frames = Vec::new();
        append_close(&mut frames, 3, 4, &usual(1));
        for bit in 0..frames.len() * 8 {
            frames[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Raw::at_start_of(&frames), None, "bit {bit}");
            frames[bit / 8] ^= 1 << (bit % 8);
        }
        for length in 0..frames.len() {
            assert_eq!(Raw::at_start_of(&frames[..length]), None, "{length} bytes");
        }
    }

    #[test]
    fn unknown_kinds_are_skipped() {
        let mut frames = Vec::new();
        append(&mut frames, 99, &Head::default());
        assert_eq!(Raw::at_start_of(&frames).unwrap().decode(), Ok(None));
    }

    proptest! {
        #[test]
        fn decoding_never_panics(kind in 0u8..9, body in proptest::collection::vec(any::<u8>(), 0..300)) {
            let _ = Raw { kind, body: &body }.decode();
        }
    }
}
