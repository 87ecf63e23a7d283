//! Cache of the latest closed records, so that readers need not read them from segments. Pure.
//!
//! Readers come once a second and usually find everything here.

use crate::log::batch::{Entry, Item};
use crate::record::Record;
use std::sync::Arc;

pub(crate) struct Recent {
    /// The cache contains all records from this sequence on.
    first: u64,
    older: Vec<Entry>,
    newer: Vec<Entry>,
    /// Calls of `age` since the last rotation.
    age: u8,
}

impl Recent {
    /// An empty cache for records after this sequence.
    pub(crate) fn after(sequence: u64) -> Self {
        Self { first: sequence.saturating_add(1), older: Vec::new(), newer: Vec::new(), age: 0 }
    }

    /// Adds the next records, in order.
    pub(crate) fn add(&mut self, records: Vec<(u64, Arc<Record>)>) {
        if self.older.len() + self.newer.len() + records.len() > RECORDS_MAX {
            let last = records
                .last()
                .map(|(sequence, _)| *sequence)
                .max(self.newer.last().map(|last| last.sequence));
            return self.forget(last.unwrap_or(self.first - 1));
        }
        let entry = |(sequence, record)| Entry { sequence, item: Item::Record(record) };
        self.newer.extend(records.into_iter().map(entry));
    }

    pub(crate) fn forget(&mut self, sequence: u64) {
        *self = Self::after(sequence);
    }

    /// Called once per sync interval. Every [`ROTATION`] calls, the older half is dropped.
    pub(crate) fn age(&mut self) {
        self.age += 1;
        if self.age == ROTATION {
            self.age = 0;
            if let Some(last) = self.older.last() {
                self.first = last.sequence.saturating_add(1);
            }
            self.older = std::mem::take(&mut self.newer);
        }
    }

    /// The records after this sequence, or `None` if some of them are no longer cached.
    pub(crate) fn closed_after(&self, sequence: u64, records_max: usize) -> Option<Vec<Entry>> {
        if sequence.saturating_add(1) < self.first {
            return None;
        }
        let parts = [&self.older, &self.newer];
        let after = parts.map(|part| &part[part.partition_point(|entry| entry.sequence <= sequence)..]);
        Some(after.into_iter().flatten().take(records_max).cloned().collect())
    }
}

/// Two seconds with the default sync interval. Readers come every second.
const ROTATION: u8 = 8;
/// About 20 MB, reached at 10,000 requests per second. Then readers use the segments instead.
const RECORDS_MAX: usize = 1 << 16;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::tests::usual;

    fn sequences(recent: &Recent, after: u64, most: usize) -> Option<Vec<u64>> {
        recent.closed_after(after, most).map(|entries| entries.iter().map(|entry| entry.sequence).collect())
    }

    #[test]
    fn incomplete_ranges_are_not_returned() {
        let records = |sequences: std::ops::RangeInclusive<u64>| -> Vec<_> {
            sequences.map(|sequence| (sequence, Arc::new(usual(sequence)))).collect()
        };
        let mut recent = Recent::after(3);
        assert_eq!((sequences(&recent, 2, 9), sequences(&recent, 3, 9)), (None, Some(vec![])));
        recent.add(records(4..=6));
        (0..ROTATION).for_each(|_| recent.age());
        recent.add(records(7..=8));
        assert_eq!(sequences(&recent, 3, 4), Some(vec![4, 5, 6, 7]));
        assert_eq!(sequences(&recent, 6, 9), Some(vec![7, 8]));
        (0..ROTATION).for_each(|_| recent.age());
        assert_eq!((sequences(&recent, 5, 9), sequences(&recent, 6, 9)), (None, Some(vec![7, 8])));
        // Tallies are not cached.
        recent.forget(9);
        assert_eq!((sequences(&recent, 8, 9), sequences(&recent, 9, 9)), (None, Some(vec![])));
    }
}
