//! How a resource is tied to others: who grants it its rights, which guards check it, and where it belongs.
//!
//! Each function names every kind, so a new one does not compile until it has an answer.

#![deny(clippy::wildcard_enum_match_arm)]

use super::resource::Resource;
use super::resource_id::ResourceId;
use crate::name::{GuardName, RegionName};

/// A field that can forbid something, in a kind that is no right. Like a right, it must outlast a restore, so
/// `client::restored` has a rule for each variant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Restriction<'a> {
    PrivateModel(bool),
    RegionGuards(&'a [GuardName]),
}

impl Resource {
    /// The resource that grants this one its rights. The audit log records it for keys, so it must not change for a
    /// released kind.
    pub fn granted_by(&self) -> Option<ResourceId> {
        match self {
            Self::Key(key) => Some(ResourceId::Tenant(key.tenant.clone())),
            Self::Tenant(tenant) => tenant.policy.clone().map(ResourceId::Policy),
            Self::Region(_)
            | Self::Zone(_)
            | Self::Node(_)
            | Self::Policy(_)
            | Self::Model(_)
            | Self::Version(_)
            | Self::Deployment(_)
            | Self::Drain(_)
            | Self::Pool(_)
            | Self::Split(_)
            | Self::Rollout(_)
            | Self::Freeze(_)
            | Self::Domain(_)
            | Self::Frontend(_)
            | Self::DnsKey(_)
            | Self::Certificate(_)
            | Self::Acme(_)
            | Self::Guard(_)
            | Self::Issuer(_)
            | Self::Tool(_)
            | Self::FormerStore(_)
            | Self::Erasure(_)
            | Self::GpuJob(_)
            | Self::Adoption(_) => None,
        }
    }

    /// The guards that it names.
    pub fn guards(&self) -> &[GuardName] {
        match self {
            Self::Tenant(tenant) => &tenant.guards,
            Self::Region(region) => &region.guards,
            Self::Zone(_)
            | Self::Node(_)
            | Self::Policy(_)
            | Self::Key(_)
            | Self::Model(_)
            | Self::Version(_)
            | Self::Deployment(_)
            | Self::Drain(_)
            | Self::Pool(_)
            | Self::Split(_)
            | Self::Rollout(_)
            | Self::Freeze(_)
            | Self::Domain(_)
            | Self::Frontend(_)
            | Self::DnsKey(_)
            | Self::Certificate(_)
            | Self::Acme(_)
            | Self::Guard(_)
            | Self::Issuer(_)
            | Self::Tool(_)
            | Self::FormerStore(_)
            | Self::Erasure(_)
            | Self::GpuJob(_)
            | Self::Adoption(_) => &[],
        }
    }

    /// Whether it forbids something although its kind is no right. Voters remember the removal of such a resource, so
    /// the result must not change for one that a released version can hold.
    pub fn forbids(&self) -> bool {
        match self.restriction() {
            Some(Restriction::PrivateModel(is_private)) => is_private,
            Some(Restriction::RegionGuards(guards)) => !guards.is_empty(),
            None => false,
        }
    }

    /// The field with which it can forbid something although its kind is no right.
    pub fn restriction(&self) -> Option<Restriction<'_>> {
        match self {
            Self::Model(model) => Some(Restriction::PrivateModel(model.private)),
            Self::Region(region) => Some(Restriction::RegionGuards(&region.guards)),
            Self::Zone(_)
            | Self::Node(_)
            | Self::Policy(_)
            | Self::Tenant(_)
            | Self::Key(_)
            | Self::Version(_)
            | Self::Deployment(_)
            | Self::Drain(_)
            | Self::Pool(_)
            | Self::Split(_)
            | Self::Rollout(_)
            | Self::Freeze(_)
            | Self::Domain(_)
            | Self::Frontend(_)
            | Self::DnsKey(_)
            | Self::Certificate(_)
            | Self::Acme(_)
            | Self::Guard(_)
            | Self::Issuer(_)
            | Self::Tool(_)
            | Self::FormerStore(_)
            | Self::Erasure(_)
            | Self::GpuJob(_)
            | Self::Adoption(_) => None,
        }
    }
}

impl ResourceId {
    /// The region to which the resource is confined. Subscribers of other regions do not receive it.
    pub fn confined_to(&self) -> Option<&RegionName> {
        match self {
            Self::Zone(region, _) => Some(region),
            Self::Node(key) => Some(&key.region),
            Self::Pool(key) => Some(&key.region),
            Self::Drain(scope) => Some(scope.region()),
            Self::Region(_)
            | Self::Policy(_)
            | Self::Tenant(_)
            | Self::Key(_)
            | Self::Model(_)
            | Self::Version(_)
            | Self::Deployment(_)
            | Self::Split(_)
            | Self::Rollout(_)
            | Self::Freeze
            | Self::Domain(_)
            | Self::Frontend(_)
            | Self::DnsKey(..)
            | Self::Certificate(_)
            | Self::Acme(_)
            | Self::Guard(_)
            | Self::Issuer(_)
            | Self::Tool(_)
            | Self::FormerStore(..)
            | Self::Erasure(_)
            | Self::GpuJob(_)
            | Self::Adoption(_) => None,
        }
    }
}
