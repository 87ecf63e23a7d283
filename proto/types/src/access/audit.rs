//! The audit log: who changed what. Each entry contains the hash of the one before, so an entry that was changed or
//! removed is noticed by anybody who has kept a later one.

use super::{Digest, Holder};
use crate::intent::{Resource, ResourceId};
use crate::name::TenantName;
use crate::time::UnixMs;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeSet;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEntry {
    /// Counts from 1, without gaps.
    pub number: u64,
    pub unix_ms: UnixMs,
    pub by: Holder,
    pub what: String,
    pub previous: Digest,
    /// BLAKE3 of the fields above in this order, each as text and followed by a line feed.
    pub hash: Digest,
    /// More about the first resources in `what`, from cluster version 13 on. The hash leaves it out, because earlier
    /// releases must be able to verify the log.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<Touched>,
}

/// What a write did to one resource. It has no values, since they may be secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Touched {
    /// `KIND/NAME`, as text because the reader may not know the kind.
    pub id: String,
    pub effect: Effect,
    /// The owner of a key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<TenantName>,
    /// The fields that a change has given other values. A secret that was replaced is not among them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fields: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Effect {
    Added,
    Changed,
    Unchanged,
    Removed,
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
        let entry =
            Self { number, unix_ms, by, what, previous, hash: Digest::default(), changes: Vec::new() };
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
        let Self { number, unix_ms: UnixMs(unix_ms), by, what, previous, hash: _, changes: _ } = self;
        Digest::from_content(format!("{number}\n{unix_ms}\n{by}\n{what}\n{previous}\n").as_bytes())
    }
}

impl Touched {
    /// `None` if there is neither. Voters replicate the result, so it must never change for the same resources. That
    /// is why it names only the outermost fields: a later release may write more within them.
    pub fn new(before: Option<&Resource>, after: Option<&Resource>) -> Option<Self> {
        let (effect, fields) = match (before, after) {
            (None, _) => (Effect::Added, Vec::new()),
            (_, None) => (Effect::Removed, Vec::new()),
            _ if before == after => (Effect::Unchanged, Vec::new()),
            (Some(before), Some(after)) => {
                let (before, after) = (fields(before), fields(after));
                let differing =
                    before.keys().chain(after.keys()).filter(|name| before.get(*name) != after.get(*name));
                (Effect::Changed, BTreeSet::from_iter(differing.cloned()).into_iter().collect())
            }
        };
        let resource = after.or(before)?;
        let tenant =
            if let Some(ResourceId::Tenant(name)) = resource.granted_by() { Some(name) } else { None };
        Some(Self { id: resource.id().to_string(), effect, tenant, fields })
    }
}

fn fields(resource: &Resource) -> Map<String, Value> {
    let Ok(Value::Object(by_kind)) = serde_json::to_value(resource) else { return Map::new() };
    let Some((_, Value::Object(fields))) = by_kind.into_iter().next() else { return Map::new() };
    fields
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
