//! The audit log: who changed what. Each entry contains the hash of the one before, so an entry that was changed or
//! removed is noticed by anybody who has kept a later one.

use super::{Digest, Holder};
use crate::time::UnixMs;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEntry {
    /// Counts from 1, without gaps.
    pub number: u64,
    pub unix_ms: UnixMs,
    pub by: Holder,
    pub what: String,
    pub previous: Digest,
    /// BLAKE3 of the other fields in this order, each as text and followed by a line feed.
    pub hash: Digest,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BrokenChain {
    #[error("entry {0} was changed: it does not have its hash")]
    Changed(u64),
    #[error("entry {found} follows entry {after}")]
    Gap { after: u64, found: u64 },
    #[error("entry {0} was not written after the entry before it: one of them was replaced")]
    Replaced(u64),
}

impl AuditEntry {
    pub fn after(last: Option<&Self>, unix_ms: UnixMs, by: Holder, what: String) -> Self {
        let (number, previous) = last.map_or((1, Digest::default()), |last| (last.number + 1, last.hash));
        let entry = Self { number, unix_ms, by, what, previous, hash: Digest::default() };
        Self { hash: entry.due_hash(), ..entry }
    }

    /// Checks a part of the log, oldest first.
    pub fn verify(entries: &[Self]) -> Result<(), BrokenChain> {
        if let Some(changed) = entries.iter().find(|entry| entry.hash != entry.due_hash()) {
            return Err(BrokenChain::Changed(changed.number));
        }
        for (before, entry) in entries.iter().zip(entries.iter().skip(1)) {
            if entry.number.checked_sub(1) != Some(before.number) {
                return Err(BrokenChain::Gap { after: before.number, found: entry.number });
            }
            if entry.previous != before.hash {
                return Err(BrokenChain::Replaced(entry.number));
            }
        }
        Ok(())
    }

    fn due_hash(&self) -> Digest {
        let Self { number, unix_ms: UnixMs(unix_ms), by, what, previous, hash: _ } = self;
        Digest::from_content(format!("{number}\n{unix_ms}\n{by}\n{what}\n{previous}\n").as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_removed_and_replaced_entries_are_found() {
        let entry = |last: Option<&AuditEntry>, what: &str| {
            AuditEntry::after(last, UnixMs(7), "operator/ada".parse().unwrap(), what.to_owned())
        };
        let first = entry(None, "put tenant/a");
        let second = entry(Some(&first), "put tenant/b");
        let third = entry(Some(&second), "delete tenant/a");
        let with = |middle: Option<AuditEntry>| {
            AuditEntry::verify(
                &[Some(first.clone()), middle, Some(third.clone())].into_iter().flatten().collect::<Vec<_>>(),
            )
        };
        assert_eq!(with(Some(second.clone())), Ok(()));
        assert_eq!(with(Some(AuditEntry { what: String::new(), ..second })), Err(BrokenChain::Changed(2)));
        assert_eq!(with(None), Err(BrokenChain::Gap { after: 1, found: 3 }));
        assert_eq!(with(Some(entry(Some(&first), "nothing"))), Err(BrokenChain::Replaced(3)));
    }
}
