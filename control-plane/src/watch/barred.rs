//! Keeps requests away from an edge that is too old to check them: for guards, or for the networks and the suspension of
//! a key. Pure.
//!
//! Such an edge gets those keys as expired. Every release enforces that, unlike a suspension, and none takes it for a
//! loss, unlike keys that are left out.

use state::{State, Written};
use std::collections::BTreeSet;
use std::sync::Arc;
use types::intent::{Event, Key, Kind, Resource, ResourceId, Stored};
use types::{ClusterVersion, RegionName, TenantName, UnixMs};

/// What one such edge must not serve.
#[derive(Debug)]
pub(super) struct Barred {
    /// The edge's region.
    region: RegionName,
    knows_guards: bool,
    is_region_guarded: bool,
    tenants: BTreeSet<TenantName>,
}

impl Barred {
    /// `None` if an edge that supports this version checks everything.
    pub(super) fn new(state: &State, region: &RegionName, supported: ClusterVersion) -> Option<Self> {
        if supported >= ClusterVersion::RESTRICTS_KEYS {
            return None;
        }
        let (region, knows_guards) = (region.clone(), supported >= ClusterVersion::GUARDS);
        let mut barred = Self { region, knows_guards, is_region_guarded: false, tenants: BTreeSet::new() };
        let guards = state.by_kind(Kind::Guard).filter(|_| !knows_guards);
        for user in guards.flat_map(|it| state.referring_to(&it.resource.id(), None)) {
            match user.resource.id() {
                ResourceId::Tenant(name) => drop(barred.tenants.insert(name)),
                ResourceId::Region(name) => barred.is_region_guarded |= name == barred.region,
                _ => {}
            }
        }
        Some(barred)
    }

    pub(super) fn covers(&self, resource: &Resource) -> bool {
        matches!(resource, Resource::Key(key) if key.is_restricted() || self.is_region_guarded || self.tenants.contains(&key.tenant))
    }

    pub(super) fn shown(&self, stored: &Arc<Stored>) -> Arc<Stored> {
        match &stored.resource {
            Resource::Key(key) if self.covers(&stored.resource) => {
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
            _ if self.knows_guards => true,
            Resource::Tenant(tenant) => tenant.guards.is_empty() != self.tenants.contains(&tenant.name),
            Resource::Region(it) if it.name == self.region => it.guards.is_empty() != self.is_region_guarded,
            _ => true,
        }
    }
}
