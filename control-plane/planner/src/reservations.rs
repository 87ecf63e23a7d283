//! The reservations of a model in one round: where each may be kept, and what edges report of its use.

use crate::census::Site;
use crate::facts::{Facts, Model};
use crate::headroom::allowed;
use crate::sites::SiteSet;
use std::collections::BTreeMap;
use types::intent::Reservation;
use types::{ModelName, RegionName, TenantName};

pub(crate) struct Reserved<'a> {
    pub(crate) tenant: &'a TenantName,
    pub(crate) requests: u32,
    pub(crate) sites: SiteSet,
    /// The region whose edges have had most of its requests.
    pub(crate) origin: Option<&'a RegionName>,
    pub(crate) in_use: u32,
    /// One of its requests has just found no free slot.
    pub(crate) has_missed: bool,
}

pub(crate) fn all<'a>(
    name: &ModelName,
    model: &'a Model,
    sites: &[Site<'_>],
    facts: &Facts<'a>,
) -> Vec<Reserved<'a>> {
    let reserved = |Reservation { tenant, requests }: &'a Reservation| {
        let sites = sites_for(model, sites, tenant);
        let mut reserved =
            Reserved { tenant, requests: *requests, sites, origin: None, in_use: 0, has_missed: false };
        let mut arrived = BTreeMap::<_, u64>::new();
        for (edge, demand) in facts.edges {
            let used =
                demand.shared.as_ref().and_then(|it| it.reserved.models.get(name)?.tenants.get(tenant));
            let Some(used) = used else { continue };
            reserved.in_use = reserved.in_use.saturating_add(used.open);
            reserved.has_missed |= used.has_missed;
            let sum = arrived.entry(&edge.region).or_default();
            *sum = sum.saturating_add(used.arrived);
        }
        reserved.origin = arrived.into_iter().max_by_key(|(_, arrived)| *arrived).map(|(region, _)| region);
        reserved
    };
    model.reservations().iter().map(reserved).collect()
}

/// The sites that its policy and the placements let a tenant use.
pub(crate) fn sites_for(model: &Model, sites: &[Site<'_>], tenant: &TenantName) -> SiteSet {
    let is_open = |at: &usize| {
        let tenants = sites[*at].placement.map(|it| &it.tenants).or(sites[*at].pool().map(|it| &it.tenants));
        tenants.is_some_and(|tenants| tenants.is_empty() || tenants.contains(tenant))
    };
    allowed(sites, model.residencies.get(tenant).map(Vec::as_slice)).iter().filter(is_open).collect()
}
