//! Keeps guarded tenants away from an edge that is too old for guards, and would serve them unchecked. Pure.
//!
//! Such an edge gets their keys as expired. Every release enforces that, unlike a suspension, and none takes it for a
//! loss, unlike keys that are left out.

use state::{State, Written};
use std::collections::BTreeSet;
use std::sync::Arc;
use types::intent::{Event, Key, Kind, Resource, ResourceId, Stored};
use types::{RegionName, TenantName, UnixMs};

/// The tenants that one such edge must not serve.
#[derive(Debug)]
pub(super) struct Barred {
    /// The edge's region.
    region: RegionName,
    is_region_guarded: bool,
    tenants: BTreeSet<TenantName>,
}

impl Barred {
    pub(super) fn new(state: &State, region: RegionName) -> Self {
        let mut barred = Self { region, is_region_guarded: false, tenants: BTreeSet::new() };
        for user in state.by_kind(Kind::Guard).flat_map(|it| state.referring_to(&it.resource.id(), None)) {
            match user.resource.id() {
                ResourceId::Tenant(name) => drop(barred.tenants.insert(name)),
                ResourceId::Region(name) => barred.is_region_guarded |= name == barred.region,
                _ => {}
            }
        }
        barred
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.is_region_guarded && self.tenants.is_empty()
    }

    pub(super) fn shown(&self, stored: &Arc<Stored>) -> Arc<Stored> {
        match &stored.resource {
            Resource::Key(key) if self.is_region_guarded || self.tenants.contains(&key.tenant) => {
                let expired = Key { expires_unix_ms: Some(UnixMs(1)).into(), ..key.clone() };
                Arc::new(Stored { resource: Resource::Key(expired), ..**stored })
            }
            _ => stored.clone(),
        }
    }

    /// The write as the edge receives it. `None` if it changes who is barred: that concerns keys which it does not
    /// touch, so the edge needs a snapshot.
    pub(super) fn filter(&self, written: &Written) -> Option<Arc<Written>> {
        let shown = |event: &Event| match event {
            Event::Put(stored) => self.holds_for(&stored.resource).then(|| Event::Put(self.shown(stored))),
            Event::Delete(_) => Some(event.clone()),
        };
        let events = written.events.iter().map(shown).collect::<Option<_>>()?;
        Some(Arc::new(Written { events, ..written.clone() }))
    }

    fn holds_for(&self, resource: &Resource) -> bool {
        match resource {
            Resource::Tenant(tenant) => tenant.guards.is_empty() != self.tenants.contains(&tenant.name),
            Resource::Region(it) if it.name == self.region => it.guards.is_empty() != self.is_region_guarded,
            _ => true,
        }
    }
}
