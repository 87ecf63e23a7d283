//! Remembers which keys, tenants and other rights were removed, so that an older copy of the intent does not give back
//! by accident what an operator has taken away.
//!
//! A resource is never in this table while it exists. Clusters of version 1 remember no removals.

use std::collections::{BTreeMap, BTreeSet};
use types::UnixMs;
use types::intent::{Kind, Removal, ResourceId, Revision};

/// Kinds without removals are left out.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Removals(BTreeMap<Kind, OfKind>);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct OfKind {
    removed: BTreeMap<ResourceId, Removed>,
    by_age: BTreeSet<(Revision, ResourceId)>,
    /// Only keys that expire.
    by_expiry: BTreeSet<(UnixMs, ResourceId)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Removed {
    revision: Revision,
    at: UnixMs,
    expires: Option<UnixMs>,
    created: Option<UnixMs>,
}

impl Removals {
    pub fn get(&self, id: &ResourceId) -> Option<Removal> {
        let removed = self.0.get(&id.kind())?.removed.get(id)?;
        Some(removed.removal(id))
    }

    /// Remembers a removal. Returns the resource whose removal was forgotten to make room.
    pub fn remember(&mut self, removal: Removal) -> Option<ResourceId> {
        self.remember_up_to(REMEMBERED_MAX, removal)
    }

    fn remember_up_to(&mut self, most: usize, removal: Removal) -> Option<ResourceId> {
        let Removal { id, revision, removed_unix_ms: at, expires_unix_ms: expires, created_unix_ms: created } =
            removal;
        let same_kind = self.0.entry(id.kind()).or_default();
        same_kind.by_age.insert((revision, id.clone()));
        same_kind.by_expiry.extend(expires.map(|expires| (expires, id.clone())));
        same_kind.removed.insert(id, Removed { revision, at, expires, created });
        if same_kind.removed.len() <= most {
            return None;
        }
        // A key that has expired opens nothing, even if it is created again.
        let expired = same_kind.by_expiry.first().filter(|(expires, _)| *expires <= at);
        let oldest = || same_kind.by_age.first().map(|(_, id)| id);
        let forgotten = expired.map(|(_, id)| id).or_else(oldest).cloned()?;
        same_kind.forget(&forgotten);
        Some(forgotten)
    }

    /// Forgets the removal of a resource that exists again. Returns whether there was one.
    pub fn forget(&mut self, id: &ResourceId) -> bool {
        let Some(same_kind) = self.0.get_mut(&id.kind()) else { return false };
        let is_forgotten = same_kind.forget(id);
        // States with equal removals must be equal.
        if same_kind.removed.is_empty() {
            self.0.remove(&id.kind());
        }
        is_forgotten
    }

    pub fn iter(&self) -> impl Iterator<Item = Removal> {
        self.0
            .values()
            .flat_map(|same_kind| same_kind.removed.iter().map(|(id, removed)| removed.removal(id)))
    }
}

impl OfKind {
    fn forget(&mut self, id: &ResourceId) -> bool {
        let Some(Removed { revision, expires, .. }) = self.removed.remove(id) else { return false };
        self.by_age.remove(&(revision, id.clone()));
        if let Some(expires) = expires {
            self.by_expiry.remove(&(expires, id.clone()));
        }
        true
    }
}

impl Removed {
    fn removal(&self, id: &ResourceId) -> Removal {
        let Self { revision, at, expires, created } = *self;
        Removal {
            id: id.clone(),
            revision,
            removed_unix_ms: at,
            expires_unix_ms: expires,
            created_unix_ms: created,
        }
    }
}

/// The limit for each kind. Half a million removed keys take some 150 MB, a small part of what as many keys in use may
/// take.
pub const REMEMBERED_MAX: usize = 500_000;

#[cfg(test)]
mod tests {
    use super::*;

    fn removal(id: &str, revision: u64, expires: Option<u64>) -> Removal {
        Removal {
            id: id.parse().unwrap(),
            revision: Revision(revision),
            removed_unix_ms: UnixMs(10 * revision),
            expires_unix_ms: expires.map(UnixMs),
            created_unix_ms: None,
        }
    }

    #[test]
    fn expired_keys_are_forgotten_first_and_then_the_oldest_of_a_kind() {
        let mut removals = Removals::default();
        let key = |letter: &str| format!("key/{}", letter.repeat(16));
        let mut remember = |id: &str, revision, expires| {
            let forgotten = removals.remember_up_to(3, removal(id, revision, expires));
            forgotten.map(|id| id.to_string())
        };
        assert_eq!(remember("tenant/acme", 1, None), None);
        assert_eq!(remember(&key("a"), 2, None), None);
        assert_eq!(remember(&key("b"), 3, Some(50)), None);
        assert_eq!(remember(&key("c"), 3, Some(1_000)), None);
        assert_eq!(remember(&key("d"), 4, None), Some(key("a")), "no key has expired yet");
        assert_eq!(remember(&key("e"), 5, None), Some(key("b")), "it has expired");
        assert_eq!(remember(&key("f"), 6, None), Some(key("c")), "the oldest");
        let left: Vec<String> = removals.iter().map(|removal| removal.id.to_string()).collect();
        assert_eq!(left, ["tenant/acme".to_owned(), key("d"), key("e"), key("f")]);
    }

    #[test]
    fn a_forgotten_removal_leaves_nothing() {
        let mut removals = Removals::default();
        let key = removal("key/aaaaaaaaaaaaaaaa", 3, Some(50));
        removals.remember(key.clone());
        assert_eq!(removals.get(&key.id), Some(key.clone()));
        assert!(removals.forget(&key.id) && !removals.forget(&key.id));
        assert_eq!(removals, Removals::default());
    }
}
