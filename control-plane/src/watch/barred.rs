//! Keeps requests away from an edge that is too old to check them, for each field that declares that precaution: guards,
//! for example, or the networks of a key. Pure.
//!
//! Such an edge gets those keys as expired. Every release enforces that, unlike a suspension, and none takes it for a
//! loss, unlike keys that are left out.

#![deny(clippy::wildcard_enum_match_arm)]

use state::{State, Written};
use std::collections::BTreeSet;
use std::sync::Arc;
use types::intent::{EdgePrecaution, Event, Guard, Key, Kind, Resource, ResourceId, Stored};
use types::{ClusterVersion, RegionName, UnixMs};

/// What one such edge must not serve.
#[derive(Debug)]
pub(super) struct Barred {
    /// The edge's region.
    region: ResourceId,
    /// The newest version that the edge supports.
    supported: ClusterVersion,
    /// The guards, policies and tenants whose keys are barred, and the region if all are.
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
        // Tenants come last, because they inherit the bar.
        let customers = BARRING_KINDS.into_iter().flat_map(|kind| state.by_kind(kind));
        for stored in customers.chain(state.get(&barred.region)) {
            if barred.bars(&stored.resource) {
                barred.barring.insert(stored.resource.id());
            }
        }
        Some(barred)
    }

    /// Whether a cluster of this version can ever have barred a key at the edge.
    pub(super) fn is_possible_at(&self, cluster: ClusterVersion) -> bool {
        cluster >= ClusterVersion::GUARDS && cluster > self.supported
    }

    /// Whether the resource has a field that the edge cannot check, or has a policy or a guard with one.
    fn bars(&self, resource: &Resource) -> bool {
        resource.bars_keys_at(self.supported)
            || resource.granted_by().is_some_and(|id| self.barring.contains(&id))
            || resource.guards().iter().any(|name| self.barring.contains(&ResourceId::Guard(name.clone())))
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
        // Jobs outlast the expiry of their key, so the guard itself must stop their lines.
        if let Resource::Guard(guard) = &stored.resource
            && self.bars(&stored.resource)
        {
            let closed = Guard { patterns: vec![ANY_TEXT.to_owned()], ..(**guard).clone() };
            return Arc::new(Stored { resource: Resource::Guard(closed.into()), ..**stored });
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
        let concerns_keys = id == self.region || BARRING_KINDS.contains(&id.kind());
        !concerns_keys || self.bars(resource) == self.barring.contains(&id)
    }
}

const BARRING_KINDS: [Kind; 3] = [Kind::Guard, Kind::Policy, Kind::Tenant];
const ANY_TEXT: &str = "(?s).";
