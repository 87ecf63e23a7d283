//! What readers of the log get: closed records, and tallies for which there was no record.

use crate::record::Record;
use crate::tally::Tally;
use std::sync::Arc;
use types::roll_up::{LogId, Sums};

/// Consecutive closed records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    pub log: LogId,
    /// The lowest sequence that the batch may contain.
    pub first: u64,
    /// The last sequence. Pass it to `UsageLog::shipped` once the batch was delivered, and to the next
    /// `UsageLog::closed_after`. It moves past records that were lost to damage, so an empty batch still means
    /// progress.
    pub last: u64,
    pub entries: Vec<Entry>,
}

/// One closed record or tally. The log's id and the sequence identify it, so receivers can detect repetitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub sequence: u64,
    pub item: Item,
}

#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Item {
    /// Shared with the cache and the other readers.
    Record(Arc<Record>),
    Tally(Tally),
}

impl Item {
    /// What it adds to the ledger.
    pub fn sums(&self) -> Sums {
        match self {
            Self::Record(record) => record.sums(),
            Self::Tally(tally) => tally.sums,
        }
    }
}
