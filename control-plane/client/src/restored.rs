//! What a subscriber does when its cluster was restored from a backup, and an operator has confirmed that.
//!
//! It replaces its state by the older one. Only rights never go back: a key that was revoked after the backup stays
//! revoked, a tenant stays suspended or where it was kept, a model private and a region guarded, until an operator
//! changes them in the restored cluster. Revisions tell what is older, because those of a restored cluster are higher
//! than all earlier ones.

#![deny(clippy::wildcard_enum_match_arm)]

use crate::snapshot::Snapshot;
use proto::v1;
use proto::v1::update::Content;
use std::sync::Arc;
use types::intent::ties::Restriction;
use types::intent::{Kind, Model, Resource, ResourceId, Restore, Stored};

/// The rights that a subscriber keeps, although the restored cluster has others.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct KeptRights {
    /// They exist in the restored cluster, but were removed after the backup.
    pub(crate) removed: Vec<ResourceId>,
    /// The restored cluster has them in an older form.
    pub(crate) newer: Vec<ResourceId>,
}

/// The confirmed restore that a part of a snapshot names.
pub(crate) fn restore_in(update: &v1::Update) -> Option<Restore> {
    let Some(Content::Snapshot(part)) = &update.content else { return None };
    part.restore.as_ref().map(Restore::from)
}

/// Keeps the rights in `new` from going back behind those in `has`, which must be complete.
///
/// This also applies to later snapshots of the restored cluster, since they contain the same old rights.
pub(crate) fn keep_rights(has: &Snapshot, new: &mut Snapshot, restore: &Restore) -> KeptRights {
    let mut kept = KeptRights::default();
    let mut newer = Vec::new();
    let is_old_right =
        |stored: &&Arc<Stored>| stored.resource.kind().is_right() && stored.revision <= restore.revision;
    for stored in new.resources.iter().filter(is_old_right) {
        let id = stored.resource.id();
        match has.get(&id) {
            Some(held) if held.revision > stored.revision => {
                newer.push(held.clone());
                kept.newer.push(id);
            }
            // Whatever existed at this revision, the subscriber has.
            None if stored.revision <= has.position.revision => kept.removed.push(id),
            Some(_) | None => {}
        }
    }
    // Only those who follow guards need the regions that name them.
    let follows_guards = has.count(Kind::Guard) + new.count(Kind::Guard) > 0;
    for held in has.resources() {
        let restricted = match held.resource.restriction() {
            Some(Restriction::PrivateModel(true)) => still_private(held, new, restore),
            Some(Restriction::RegionGuards(_)) if follows_guards => with_later_guards(held, new, restore),
            Some(Restriction::PrivateModel(false) | Restriction::RegionGuards(_)) | None => None,
        };
        if let Some(restricted) = restricted {
            kept.newer.push(restricted.resource.id());
            newer.push(Arc::new(restricted));
        }
    }
    for id in &kept.removed {
        new.resources.remove(id);
    }
    for held in newer {
        // The restored cluster may lack the policy that keeps this tenant in its regions, or a guard.
        let policy = held.resource.granted_by().filter(|id| id.kind() == Kind::Policy);
        for id in held.resource.guards().iter().cloned().map(ResourceId::Guard).chain(policy) {
            if let (None, Some(named)) = (new.get(&id), has.get(&id)) {
                new.resources.insert(named.clone());
            }
        }
        new.resources.insert(held);
    }
    kept
}

/// The restored model as a private one, if `held` became private after the backup. Its other fields go back, because
/// they may refer to models that the restored cluster lacks.
fn still_private(held: &Stored, new: &Snapshot, restore: &Restore) -> Option<Stored> {
    let restored = new.get(&held.resource.id())?;
    let Resource::Model(model) = &restored.resource else { return None };
    if model.private || !is_superseded(restored, held, restore) {
        return None;
    }
    Some(Stored { resource: Resource::Model(Model { private: true, ..Model::clone(model) }.into()), ..*held })
}

/// The region `held`, if its guards have changed after the backup.
fn with_later_guards(held: &Stored, new: &Snapshot, restore: &Restore) -> Option<Stored> {
    let guards = held.resource.guards();
    let has_changed = match new.get(&held.resource.id()) {
        Some(restored) => is_superseded(restored, held, restore) && guards != restored.resource.guards(),
        None => held.revision <= restore.revision && !guards.is_empty(),
    };
    has_changed.then(|| held.clone())
}

/// Whether `restored` comes from the backup, and `held` was written later.
fn is_superseded(restored: &Stored, held: &Stored, restore: &Restore) -> bool {
    restored.revision <= restore.revision && restored.revision < held.revision
}

impl KeptRights {
    pub(crate) fn log(&self, interest: &'static str) {
        if *self == Self::default() {
            return;
        }
        let names = |ids: &[ResourceId]| {
            ids.iter().take(SHOWN_MAX).map(ToString::to_string).collect::<Vec<_>>().join(", ")
        };
        tracing::warn!(
            interest,
            removed = self.removed.len(),
            removed_ids = names(&self.removed),
            newer = self.newer.len(),
            newer_ids = names(&self.newer),
            "the restored cluster has permissions that were removed or changed after its backup; this process keeps the \
             later decisions; make them in the restored cluster too"
        );
    }
}

const SHOWN_MAX: usize = 20;

#[cfg(test)]
mod tests {
    use super::*;
    use types::intent::{Guard, Incarnation, Policy, Position, Region, Revision, Tenant};
    use types::{ApiKey, UnixMs};

    fn stored(resource: Resource, revision: u64) -> Stored {
        Stored { resource, revision: Revision(revision), created_unix_ms: UnixMs(1) }
    }

    fn tenant(name: &str, policy: Option<&str>, revision: u64) -> Stored {
        let policy = policy.map(|policy| policy.parse().unwrap());
        stored(Resource::Tenant(Tenant { policy, ..Tenant::named(name.parse().unwrap()) }), revision)
    }

    fn policy(name: &str, revision: u64) -> Stored {
        stored(Resource::Policy(Policy::named(name.parse().unwrap())), revision)
    }

    fn key(number: u8, revision: u64) -> Stored {
        let key = ApiKey::from_random([number; 10], [0; 32]);
        stored(Resource::Key(types::intent::Key::new(&key, "acme".parse().unwrap())), revision)
    }

    fn snapshot(incarnation: u64, revision: u64, resources: Vec<Stored>) -> Snapshot {
        let position = Position { incarnation: Incarnation(incarnation), revision: Revision(revision) };
        Snapshot::new(position, Revision(0), resources)
    }

    #[test]
    fn what_was_revoked_or_restricted_after_the_backup_stays_so() {
        let restore =
            Restore { continues: vec![Incarnation(1)], revision: Revision(1_000), is_confirmed: true };
        // The backup is of revision 10. After it, key 2 was revoked and `acme` was kept to a new policy.
        let has =
            snapshot(1, 20, vec![policy("eu", 12), tenant("acme", Some("eu"), 13), key(1, 5), key(4, 15)]);
        // Key 3 was created after the restore.
        let restored = || vec![tenant("acme", None, 4), key(1, 5), key(2, 6), key(3, 1_002)];
        let mut new = snapshot(2, 1_002, restored());
        let expected = KeptRights {
            removed: vec![key(2, 0).resource.id()],
            newer: vec!["tenant/acme".parse().unwrap()],
        };
        assert_eq!(keep_rights(&has, &mut new, &restore), expected);
        let after = [policy("eu", 12), tenant("acme", Some("eu"), 13), key(1, 5), key(3, 1_002)];
        assert_eq!(new, snapshot(2, 1_002, after.to_vec()));
        // A later snapshot of the restored cluster has the same old rights.
        let mut later = snapshot(2, 1_010, restored());
        assert_eq!(keep_rights(&new, &mut later, &restore), expected);
        assert_eq!(later, snapshot(2, 1_010, after.to_vec()));
    }

    #[test]
    fn a_suspension_and_a_private_model_outlast_a_restore() {
        let rights = |is_restricted, revision| {
            let tenant = Tenant { suspended: is_restricted, ..Tenant::named("acme".parse().unwrap()) };
            let model = Model { private: is_restricted, ..Model::named("m".parse().unwrap()) };
            vec![stored(Resource::Tenant(tenant), revision), stored(Resource::Model(model.into()), revision)]
        };
        let restore = Restore::new(Incarnation(1), None, Revision(1_000));
        let (has, mut new) = (snapshot(1, 20, rights(true, 15)), snapshot(2, 1_000, rights(false, 5)));
        assert_eq!(keep_rights(&has, &mut new, &restore).newer.len(), 2);
        assert_eq!(new, snapshot(2, 1_000, rights(true, 15)));
        let mut lifted = snapshot(2, 1_001, rights(false, 1_001));
        assert_eq!(keep_rights(&new, &mut lifted, &restore), KeptRights::default());
    }

    #[test]
    fn guards_outlast_a_restore_with_the_regions_that_name_them() {
        let guard = |name: &str, revision| {
            stored(Resource::Guard(Guard::named(name.parse().unwrap()).into()), revision)
        };
        let region = |name: &str, named: &str, revision| {
            let guards = Vec::from_iter(named.split_whitespace().map(|it| it.parse().unwrap())).into();
            stored(
                Resource::Region(Region {
                    name: name.parse().unwrap(),
                    latitude_e6: 0,
                    longitude_e6: 0,
                    guards,
                    store: None,
                    grace_seconds: None,
                }),
                revision,
            )
        };
        let restore = Restore::new(Incarnation(1), None, Revision(1_000));
        // After the backup, one guard was changed, one added and one removed, and `us` was added.
        let later = vec![
            region("ap", "", 14),
            region("eu", "added", 15),
            region("us", "changed", 16),
            guard("added", 12),
            guard("changed", 13),
        ];
        let backup =
            vec![region("ap", "removed", 4), region("eu", "", 5), guard("changed", 2), guard("removed", 3)];
        let mut has = snapshot(1, 20, later.clone());
        for _ in 0..2 {
            let mut new = snapshot(2, 1_000, backup.clone());
            keep_rights(&has, &mut new, &restore);
            assert_eq!(new, snapshot(2, 1_000, later.clone()));
            has = new;
        }
        let mut lifted = snapshot(2, 1_001, vec![region("eu", "", 1_001)]);
        keep_rights(&has, &mut lifted, &restore);
        assert_eq!(lifted.get(&"region/eu".parse().unwrap()).unwrap().resource.guards(), []);
    }

    #[test]
    fn subscriber_that_was_behind_the_backup_gets_all_of_it() {
        let restore = Restore::new(Incarnation(1), None, Revision(1_000));
        let has = snapshot(1, 5, vec![tenant("acme", None, 4), key(1, 5)]);
        let restored = snapshot(2, 1_000, vec![tenant("acme", Some("eu"), 7), policy("eu", 6), key(2, 8)]);
        let mut new = restored.clone();
        assert_eq!(keep_rights(&has, &mut new, &restore), KeptRights::default());
        assert_eq!(new, restored);
    }
}
