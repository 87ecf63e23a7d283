//! Resources of any kind, as they were read.

use crate::error::{Error, Result};
use std::collections::BTreeMap;
use types::intent::{
    AcmeState as Acme, Adoption, Certificate, Deployment, DnsKey, Domain, Drain, Erasure, Fault, FormerStore,
    Freeze, Frontend, GpuJob, Guard, Issuer, Key, Model, Node, Policy, Pool, Reason, Region, Resource,
    ResourceId, Revision, Rollout, Split, Stored, Tenant, Tool, Version,
};

/// Stored resources by id, ordered by kind.
pub type Resources = BTreeMap<ResourceId, Stored>;

/// The fields of one kind of resource.
pub trait Fields: 'static {
    fn from_resource(resource: &Resource) -> Option<&Self>;
}

macro_rules! fields {
    ($($kind:ident),+) => {$(
        impl Fields for $kind {
            fn from_resource(resource: &Resource) -> Option<&Self> {
                let Resource::$kind(fields) = resource else { return None };
                Some(fields)
            }
        }
    )+};
}

fields!(Region, Node, Policy, Tenant, Key, Model, Version, Deployment, Drain, Pool, Split, Rollout, Freeze);
fields!(Domain, Frontend, DnsKey, Certificate, Acme, Guard, Issuer, Tool, FormerStore, Erasure, Adoption);
fields!(GpuJob);

/// All resources of one kind.
pub fn all<T: Fields>(known: &Resources) -> impl Iterator<Item = (&T, &Stored)> {
    known.values().filter_map(|stored| Some((T::from_resource(&stored.resource)?, stored)))
}

pub fn find<'a, T: Fields>(known: &'a Resources, id: &ResourceId) -> Option<&'a T> {
    T::from_resource(&known.get(id)?.resource)
}

/// The same for a resource that must exist.
pub fn require<'a, T: Fields>(known: &'a Resources, id: &ResourceId) -> Result<(&'a T, &'a Stored)> {
    find(known, id).zip(known.get(id)).ok_or_else(|| Error::NotFound(id.clone()))
}

/// Fails as a voter would if the caller expects another revision.
pub(crate) fn check_revision(id: &ResourceId, actual: Revision, expected: Option<Revision>) -> Result<()> {
    let Some(expected) = expected.filter(|expected| *expected != actual) else { return Ok(()) };
    let reason = Reason::Stale { expected, actual };
    Err(Error::Rejected(vec![Fault { subject: id.to_string(), field: String::new(), reason }]))
}
