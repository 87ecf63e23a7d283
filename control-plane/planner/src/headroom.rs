//! Whether the other regions would carry the load of one that is lost. Each residency class is judged alone, because a
//! total would hide the tenants that are bound to that region.

use crate::census::Site;
use crate::memory::Memory;
use crate::regions::{RegionSet, requirements};
use types::admin::fleet::Headroom;
use types::{ModelName, Priority, RegionName};

/// One row for each class with requests, and each region of the model.
pub(crate) fn of(model: &ModelName, sites: &[Site<'_>], memory: &Memory) -> Vec<Headroom> {
    let sizing = memory.sizing;
    let classes = memory.classes.iter().filter(|(_, class)| class.idle < sizing.scale_down);
    let mut classes: Vec<(RegionSet, f64)> = classes
        .map(|(regions, class)| {
            // Batch requests give way.
            let urgent: f64 =
                class.sources().filter(|source| source.1 > Priority::Batch).map(|it| it.2).sum();
            let load = class.requests_per_second() * urgent * sizing.request_seconds / sizing.slots;
            (allowed(sites, regions.as_deref()), if urgent > 0.0 { load.max(f64::MIN_POSITIVE) } else { 0.0 })
        })
        .collect();
    classes.retain(|(set, _)| !set.is_empty());
    let mut sets: Vec<RegionSet> = classes.iter().map(|(set, _)| *set).collect();
    sets.sort_unstable();
    sets.dedup();
    let is_known = memory.is_complete && memory.rates.request_seconds().is_some();
    let serving: Vec<u32> = sites.iter().map(Site::serving).collect();
    let mut rows = Vec::new();
    for (lost, site) in sites.iter().enumerate().filter(|_| !sets.is_empty()) {
        let left: Vec<_> = classes.iter().map(|(set, load)| (set.without(lost), *load)).collect();
        let needs: Vec<_> = requirements(&left)
            .into_iter()
            .map(|(set, load)| (set, load, set.sum(|at| serving[at])))
            .collect();
        for set in &sets {
            let own = (
                classes.iter().filter(|(class, _)| class == set).map(|(_, load)| load).sum(),
                set.without(lost).sum(|at| serving[at]),
            );
            let shared = needs.iter().filter(|(union, ..)| {
                set.len() > set.contains(lost).into() && union.includes(set.without(lost))
            });
            let spare = |(load, replicas): &(f64, u32)| f64::from(*replicas) / load;
            let (load, replicas) =
                shared.map(|it| (it.1, it.2)).min_by(|a, b| spare(a).total_cmp(&spare(b))).unwrap_or(own);
            rows.push(Headroom {
                model: model.clone(),
                regions: set.iter().map(|at| sites[at].region.clone()).collect(),
                without: site.region.clone(),
                load: is_known.then(|| (load * 100.0).round() / 100.0),
                replicas,
                is_enough: (is_known || replicas == 0).then(|| f64::from(replicas) >= load),
            });
        }
    }
    rows
}

/// `None` allows all.
pub(crate) fn allowed(sites: &[Site<'_>], regions: Option<&[RegionName]>) -> RegionSet {
    (0..sites.len()).filter(|at| regions.is_none_or(|regions| regions.contains(sites[*at].region))).collect()
}
