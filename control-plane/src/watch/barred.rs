//! Keeps requests away from an edge that is too old to check them, for each field that declares that precaution: guards,
//! for example, or the networks of a key. Pure.
//!
//! Such an edge gets those keys as expired. Every release enforces that, unlike a suspension, and none takes it for a
//! loss, unlike keys that are left out.

#![deny(clippy::wildcard_enum_match_arm)]

use state::{State, Written};
use std::collections::BTreeSet;
use std::sync::Arc;
use types::intent::{EdgePrecaution, Event, Key, Kind, Resource, ResourceId, Stored};
use types::{ClusterVersion, RegionName, UnixMs};

/// What one such edge must not serve.
#[derive(Debug)]
pub(super) struct Barred {
    /// The edge's region.
    region: ResourceId,
    /// The newest version that the edge supports.
    supported: ClusterVersion,
    /// The policies and tenants whose keys are barred, and the region if all are.
    barring: BTreeSet<ResourceId>,
}

impl Barred {
    /// `None` if an edge that supports this version checks everything.
    pub(super) fn new(state: &State, region: &RegionName, supported: ClusterVersion) -> Option<Self> {
        if supported >= EdgePrecaution::BARS_KEYS_BEFORE {
            return None;
        }
        let region = ResourceId::Region(region.clone());
        let mut barred = Self { region, supported, barring: BTreeSet::new() };
        // Policies come first, because their tenants inherit the bar.
        let customers = state.by_kind(Kind::Policy).chain(state.by_kind(Kind::Tenant));
        for stored in customers.chain(state.get(&barred.region)) {
            if barred.bars(&stored.resource) {
                barred.barring.insert(stored.resource.id());
            }
        }
        Some(barred)
    }

    /// Whether the resource has a field that the edge cannot check, or gets its rights from one that has.
    fn bars(&self, resource: &Resource) -> bool {
        resource.bars_keys_at(self.supported)
            || resource.granted_by().is_some_and(|id| self.barring.contains(&id))
    }

    pub(super) fn covers(&self, resource: &Resource) -> bool {
        resource.kind() == Kind::Key && (self.barring.contains(&self.region) || self.bars(resource))
    }

    pub(super) fn shown(&self, stored: &Arc<Stored>) -> Arc<Stored> {
        if let Resource::Key(key) = &stored.resource
            && self.covers(&stored.resource)
        {
            let expired = Key { expires_unix_ms: Some(UnixMs(1)).into(), ..key.clone() };
            return Arc::new(Stored { resource: Resource::Key(expired), ..**stored });
        }
        stored.clone()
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
        let id = resource.id();
        let concerns_keys = id == self.region || [Kind::Policy, Kind::Tenant].contains(&id.kind());
        !concerns_keys || self.bars(resource) == self.barring.contains(&id)
    }
}
