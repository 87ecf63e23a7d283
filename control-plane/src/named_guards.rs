//! Finds the guards that a change makes a tenant or a region use. Pure.

use state::State;
use types::GuardName;
use types::intent::{Change, Operation, Resource};

/// The guards that a tenant or region names before and after it is written. `None` for other changes.
pub(crate) fn named_guards<'a>(state: &'a State, change: &'a Change) -> Option<[&'a [GuardName]; 2]> {
    let named = |resource: &'a Resource| match resource {
        Resource::Tenant(tenant) => Some(&tenant.guards[..]),
        Resource::Region(region) => Some(&region.guards[..]),
        _ => None,
    };
    let Operation::Put(resource) = &change.operation else { return None };
    let after = named(resource)?;
    Some([state.get(&resource.id()).and_then(|it| named(&it.resource)).unwrap_or_default(), after])
}
