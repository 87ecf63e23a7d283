//! Tenants as registers: the value is their limit of tokens per day.

use history::{Change, Key, Observed, Value};
use types::intent::{Change as Wire, Limits, Operation, Resource, ResourceId, Stored, Tenant};

/// As clients of the control plane write it.
pub fn to_wire(change: &Change) -> Wire {
    let operation = match change.put {
        Some(value) => Operation::Put(tenant(&change.key, value)),
        None => Operation::Delete(change.key.parse().expect(IS_TENANT)),
    };
    Wire { expect: change.expect, operation }
}

/// `None` for the tenants of other loads.
pub fn observed(stored: &Stored) -> Option<Observed> {
    let value = match &stored.resource {
        Resource::Tenant(tenant) => tenant.limits.tokens_per_day.unwrap_or_default(),
        _ => 0,
    };
    Some(Observed { key: own(&stored.resource.id())?, value, revision: stored.revision })
}

pub fn own(id: &ResourceId) -> Option<Key> {
    Some(id.to_string()).filter(|key| key.starts_with(PREFIX)).map(Key::from)
}

fn tenant(key: &Key, value: Value) -> Resource {
    let name = key.strip_prefix("tenant/").and_then(|name| name.parse().ok()).expect(IS_TENANT);
    let limits = Limits { tokens_per_day: Some(value), ..Limits::default() };
    Resource::Tenant(Tenant { limits: limits.into(), ..Tenant::named(name) })
}

pub const PREFIX: &str = "tenant/history-";
const IS_TENANT: &str = "drills write tenants only";

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use types::UnixMs;
    use types::intent::{Expect, Revision};

    #[test]
    fn what_is_written_can_be_read() {
        let change = Change { key: Arc::from("tenant/history-1"), put: Some(7), expect: Expect::Anything };
        let Operation::Put(resource) = to_wire(&change).operation else { panic!("it was deleted") };
        let stored = Stored { resource, revision: Revision(3), created_unix_ms: UnixMs(0) };
        assert_eq!(observed(&stored), Some(Observed { key: change.key, value: 7, revision: Revision(3) }));
    }
}
