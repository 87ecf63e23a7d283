//! The rights of tenants: keys, tenants, policies, guards, issuers and tools. They never go back to an older state.
//!
//! An older snapshot is a remedy for routes that crash their process. For permissions, it would undo what operators
//! decided since: a revoked key would open again, and a tenant could leave its regions. So older rights are only a
//! measure of what may be the cause: whatever has changed since is left out of the newest ones, and what depends on it
//! too. The rest allows nothing that the newest rights forbid.
//!
//! That a model is private only forbids, and so does a region that names guards. They are never left out. A guard may be,
//! because edges reject the requests that a missing guard would check.

#![deny(clippy::wildcard_enum_match_arm)]

use crate::resources::Resources;
use types::intent::{Resource, Stored, Tenant};

/// Whether a change can take a right back. A new key or tenant and other limits cannot; `None` is an absent resource.
pub(crate) fn may_restrict(before: Option<&Resource>, after: Option<&Resource>) -> bool {
    match (before, after) {
        (None, Some(new)) => !new.kind().is_right(),
        (Some(Resource::Tenant(before)), Some(Resource::Tenant(after))) => {
            *before
                != Tenant {
                    limits: before.limits.clone(),
                    model_limits: before.model_limits.clone(),
                    ..after.clone()
                }
        }
        _ => true,
    }
}

/// The part of the newest rights that is the same in an older table, and refers to nothing outside of that part.
///
/// `newest` is in the order of ids, in which each resource comes after the one that grants it its rights.
pub(crate) fn unchanged_since<E>(
    older: &Resources,
    newest: impl Iterator<Item = Result<Stored, E>>,
) -> Result<Resources, E> {
    let mut unchanged = Resources::default();
    for stored in newest {
        let stored = stored?;
        let right = &stored.resource;
        if right.forbids() {
            unchanged.insert(stored.into());
        } else if let Some(same) = older.get(&right.id()).filter(|older| older.resource == *right)
            && right.granted_by().is_none_or(|id| unchanged.get(&id).is_some())
        {
            unchanged.insert(same.clone());
        }
    }
    Ok(unchanged)
}

#[cfg(test)]
mod tests;
