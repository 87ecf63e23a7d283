//! Whether the other regions would carry the load of one that is lost. Each residency class is judged alone, because a
//! total would hide the tenants that are bound to that region.

use crate::census::Site;
use crate::facts::Model;
use crate::memory::Memory;
use crate::reservations;
use crate::sites::{SiteSet, requirements_without};
use std::collections::BTreeMap;
use types::admin::fleet::Headroom;
use types::{ModelName, Priority, RegionName};

/// One row for each class with requests, and each region of the model.
pub(crate) fn rows(name: &ModelName, model: &Model, sites: &[Site<'_>], memory: &Memory) -> Vec<Headroom> {
    let loads = loads(model, sites, memory);
    let is_known = memory.is_complete && memory.rates.request_seconds().is_some();
    let serving: Vec<u32> = sites.iter().map(Site::serving).collect();
    let replicas_in = |set: SiteSet| set.sum(|at| serving[at]);
    let capacity = |set: SiteSet| set.sum(|at| f64::from(serving[at]) * memory.weight(model, &sites[at].key));
    let ratio = |(set, load): &(SiteSet, f64)| capacity(*set) / load;
    let is_first = |at: &usize| sites[*at].region.iter().next() == Some(*at);
    let mut rows = Vec::new();
    for site in (0..sites.len()).filter(is_first).map(|at| &sites[at]) {
        let lost = site.region;
        let needs = requirements_without(&Vec::from_iter(loads.clone()), lost);
        for (class, own_load) in &loads {
            // A class suffers from the tightest set of regions that it has to share.
            let left = class.without(lost);
            let shared = needs.iter().copied().filter(|(set, _)| !left.is_empty() && set.includes(left));
            let (set, load) =
                shared.min_by(|a, b| ratio(a).total_cmp(&ratio(b))).unwrap_or((left, *own_load));
            let replicas = replicas_in(set);
            // In replicas like those that are left, whatever their kinds of hardware are.
            let load = if replicas > 0 { load * (f64::from(replicas) / capacity(set)) } else { load };
            rows.push(Headroom {
                model: name.clone(),
                regions: class.iter().filter(is_first).map(|at| sites[at].key.region.clone()).collect(),
                without: site.key.region.clone(),
                load: is_known.then(|| (load * 100.0).round() / 100.0),
                replicas,
                is_enough: (is_known || replicas == 0).then(|| f64::from(replicas) >= load),
            });
        }
    }
    rows
}

/// `None` allows all.
pub(crate) fn allowed(sites: &[Site<'_>], regions: Option<&[RegionName]>) -> SiteSet {
    (0..sites.len())
        .filter(|at| regions.is_none_or(|regions| regions.contains(&sites[*at].key.region)))
        .collect()
}

/// In replicas, by the regions that it may use. Batch requests give way, and do not count.
fn loads(model: &Model, sites: &[Site<'_>], memory: &Memory) -> BTreeMap<SiteSet, f64> {
    let (sizing, mut loads) = (memory.sizing, BTreeMap::new());
    for (regions, class) in memory.classes.iter().filter(|(_, class)| class.idle < sizing.scale_down) {
        let urgent = class.sources().filter(|(_, priority, _)| *priority > Priority::Batch);
        let share: f64 = urgent.map(|(_, _, share)| share).sum();
        let load = class.requests_per_second() * share * sizing.request_seconds / sizing.slots;
        // Any request needs a replica, even before its cost is known.
        let least = if share > 0.0 { f64::MIN_POSITIVE } else { 0.0 };
        *loads.entry(allowed(sites, regions.as_deref())).or_default() += load.max(least);
    }
    for reservation in model.reservations() {
        let set = reservations::sites_for(model, sites, &reservation.tenant);
        *loads.entry(set).or_default() += f64::from(reservation.requests) / sizing.slots;
    }
    loads.remove(&SiteSet::default());
    loads
}
