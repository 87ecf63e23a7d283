//! Test harness: a log without its thread. Tests call the writer's steps themselves.

use crate::log::writer::Writer;
use crate::log::{Entry, Item, Options, Recovered, Ticket, UsageLog};
use crate::record::{Closed, Opened, Outcome, Record, Served};
use std::path::Path;
use std::time::Duration;
use types::{KeyId, ModelVersion, Priority, RequestId, UnixMs};

pub(crate) struct Log {
    pub(crate) log: UsageLog,
    pub(crate) writer: Writer,
}

impl Log {
    pub(crate) fn open(directory: &Path, options: Options) -> (Self, Recovered) {
        let edge = "us-east/edge-1".parse().unwrap();
        let (log, writer, recovered) = UsageLog::prepare(directory, edge, options).unwrap();
        (Self { log, writer }, recovered)
    }

    pub(crate) fn begin(&self, id: u64) -> Ticket {
        self.log.begin(opened(id)).unwrap()
    }

    pub(crate) fn step(&mut self, is_due: bool) {
        self.writer.step(is_due);
    }

    /// True once the record's opening is on disk.
    pub(crate) fn has_synced(&self, ticket: &Ticket) -> bool {
        self.writer.has_synced(ticket.number())
    }

    pub(crate) fn all_after(&self, sequence: u64) -> Vec<Entry> {
        self.log.closed_after(sequence, usize::MAX, u64::MAX).unwrap().entries
    }

    pub(crate) fn records_after(&self, sequence: u64) -> Vec<Record> {
        let entries = self.all_after(sequence).into_iter();
        entries
            .map(|entry| match entry.item {
                Item::Record(record) => std::sync::Arc::unwrap_or_clone(record),
                Item::Tally(tally) => panic!("{tally:?}"),
            })
            .collect()
    }
}

/// Segments as small as possible, so that many are created and deleted.
pub(crate) fn small() -> Options {
    Options { bytes_max: 2 << 20, segment_bytes: 4 << 10, sync_interval: Duration::from_secs(1) }
}

pub(crate) fn request(id: u64) -> RequestId {
    let mut bytes = [0; 16];
    bytes[8..].copy_from_slice(&id.to_be_bytes());
    RequestId::from_random(bytes)
}

pub(crate) fn opened(id: u64) -> Opened {
    Opened {
        subject: None,
        saved_tokens: None,
        user: None,
        response: None,
        id: request(id),
        tenant: "acme".parse().unwrap(),
        key: KeyId::from_random([1; 10]),
        model: "house/small".parse().unwrap(),
        version: ModelVersion::from_digest([9; 32]),
        class: Priority::Standard,
        started_unix_ms: UnixMs(1_795_000_000_000),
        price: Some(crate::record::tests::price()),
    }
}

pub(crate) fn served(prompt_tokens: u64) -> Served {
    Served {
        region: Some("eu-west".parse().unwrap()),
        first_token_ms: Some(180),
        prompt_tokens,
        ..Served::default()
    }
}

pub(crate) fn closed(completion_tokens: u64) -> Closed {
    Closed {
        outcome: Outcome::Complete,
        ended_ms: 5_000,
        completion_tokens,
        witness: Some(completion_tokens),
        served: served(800),
    }
}
