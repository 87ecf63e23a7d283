//! Entries of the journal: each is one event in the life of a record.

use crate::log::frame;
use crate::record::{BadRecord, Closed, ClosedBody, Fields, Record, RecordBody, Served, ServedBody};

/// An event of the record with this number.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct JournalEntry {
    pub(crate) number: u64,
    /// The position at which it was written. Elsewhere, it is a remainder from before the journal wrapped around.
    pub(crate) position: u64,
    pub(crate) event: JournalEvent,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum JournalEvent {
    Opened(Box<Record>),
    Served(Served),
    Closed(Box<Closed>),
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct JournalEntryBody {
    #[prost(message, optional, tag = "1")]
    opened: Option<RecordBody>,
    #[prost(message, optional, tag = "2")]
    served: Option<ServedBody>,
    #[prost(message, optional, tag = "3")]
    closed: Option<ClosedBody>,
    // `Draft` always writes these two fields, after the others.
    #[prost(fixed64, tag = "14")]
    number: u64,
    #[prost(fixed64, tag = "15")]
    position: u64,
}

impl TryFrom<JournalEntryBody> for JournalEntry {
    type Error = BadRecord;

    fn try_from(body: JournalEntryBody) -> Result<Self, BadRecord> {
        let JournalEntryBody { opened, served, closed, number, position } = body;
        let event = match (opened, served, closed) {
            (Some(record), None, None) => JournalEvent::Opened(Box::new(record.try_into()?)),
            (None, Some(served), None) => JournalEvent::Served(served.try_into()?),
            (None, None, Some(closed)) => JournalEvent::Closed(Box::new(closed.try_into()?)),
            _ => return Err(BadRecord::Field { field: "kind" }),
        };
        Ok(Self { number, position, event })
    }
}

/// An encoded entry whose number and position are still missing. They are only known under the lock, which should be
/// held as briefly as possible.
pub(crate) struct Draft(Vec<u8>);

impl Draft {
    pub(crate) fn opened(record: &Record) -> Self {
        Self::new(1, |fields| fields.record(record))
    }

    pub(crate) fn served(served: &Served) -> Self {
        Self::new(2, |fields| fields.served(served))
    }

    pub(crate) fn closed(closed: &Closed) -> Self {
        Self::new(3, |fields| fields.closed(closed))
    }

    /// `tag` is that of the event in a [`JournalEntryBody`].
    fn new(tag: u64, write: impl FnOnce(&mut Fields<'_>)) -> Self {
        let mut bytes = Vec::with_capacity(BYTES_USUAL);
        frame::begin(&mut bytes, frame::JOURNAL);
        Fields(&mut bytes).message(tag, write);
        bytes.extend([0; TAIL]);
        Self(bytes)
    }

    pub(crate) fn length(&self) -> u64 {
        self.0.len() as u64
    }

    /// Fills in the number and position, and returns the whole frame.
    pub(crate) fn finish(&mut self, number: u64, position: u64) -> &[u8] {
        let at = self.0.len() - TAIL;
        let (first, second) = self.0[at..].split_at_mut(TAIL / 2);
        for (field, tag, value) in [(first, 14, number), (second, 15, position)] {
            field[0] = tag << 3 | FIXED_64;
            field[1..].copy_from_slice(&value.to_le_bytes());
        }
        frame::seal(&mut self.0);
        &self.0
    }
}

/// Two protobuf fields with a one-byte tag and eight bytes each.
const TAIL: usize = 2 * 9;
const FIXED_64: u8 = 1;
const BYTES_USUAL: usize = 256;
