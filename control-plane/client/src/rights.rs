//! The rights of tenants: keys, tenants, policies, guards and issuers. They never go back to an older state.
//!
//! An older snapshot is a remedy for routes that crash their process. For permissions, it would undo what operators
//! decided since: a revoked key would open again, and a tenant could leave its regions. So older rights are only a
//! measure of what may be the cause: whatever has changed since is left out of the newest ones, and what depends on it
//! too. The rest allows nothing that the newest rights forbid.
//!
//! That a model is private only forbids, and so does a region that names guards. They are never left out. A guard may be,
//! because edges reject the requests that a missing guard would check.

use crate::resources::Resources;
use types::intent::{Kind, Resource, ResourceId, Stored, Tenant};

pub(crate) fn is_right(kind: Kind) -> bool {
    matches!(kind, Kind::Policy | Kind::Tenant | Kind::Key | Kind::Guard | Kind::Issuer)
}

pub(crate) fn is_private_model(resource: &Resource) -> bool {
    matches!(resource, Resource::Model(model) if model.private)
}

pub(crate) fn is_guarded_region(resource: &Resource) -> bool {
    matches!(resource, Resource::Region(region) if !region.guards.is_empty())
}

/// Whether a change can take a right back. A new key or tenant and other limits cannot; `None` is an absent resource.
pub(crate) fn may_restrict(before: Option<&Resource>, after: Option<&Resource>) -> bool {
    match (before, after) {
        (None, Some(new)) => !is_right(new.id().kind()),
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
        if is_private_model(right) || is_guarded_region(right) {
            unchanged.insert(stored.into());
        } else if let Some(same) = older.get(&right.id()).filter(|older| older.resource == *right)
            && refers_to(right).is_none_or(|id| unchanged.get(&id).is_some())
        {
            unchanged.insert(same.clone());
        }
    }
    Ok(unchanged)
}

/// The resource that grants this one its rights.
fn refers_to(right: &Resource) -> Option<ResourceId> {
    match right {
        Resource::Key(key) => Some(ResourceId::Tenant(key.tenant.clone())),
        Resource::Tenant(tenant) => tenant.policy.clone().map(ResourceId::Policy),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
