//! A row of the export: one entry of a log.

use crate::log::{Entry, Item};
use types::roll_up::LogId;

/// The log's id and the sequence identify the row, so readers can detect repetitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    pub log: LogId,
    pub sequence: u64,
    pub item: Item,
}

impl Row {
    pub fn new(log: LogId, entry: Entry) -> Self {
        Self { log, sequence: entry.sequence, item: entry.item }
    }

    /// Hours since 1970. For a record, the hour in which the request ended.
    pub fn hour(&self) -> u32 {
        match &self.item {
            Item::Record(record) => record.ended_hour(),
            Item::Tally(tally) => u32::try_from(tally.hour).unwrap_or(u32::MAX),
        }
    }
}
