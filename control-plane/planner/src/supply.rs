//! How many replicas each version has in each region, for rollouts and for operators.

use crate::census::{Health, Site};
use crate::facts::{Facts, Model};
use crate::memory::{Memory, SiteMemory};
use crate::rollouts::Orders;
use types::admin::fleet::ModelPlan;
use types::admin::rollouts::Supply;
use types::{ModelName, RegionName};

/// What the round has decided about a version.
#[derive(Clone, Copy)]
pub(crate) struct Decided<'a> {
    /// `None` unless the planner runs it.
    pub(crate) plan: Option<&'a ModelPlan>,
    pub(crate) cramped: &'a [RegionName],
    pub(crate) orders: &'a Orders,
}

pub(crate) fn for_model<'a>(
    name: &'a ModelName,
    model: &'a Model,
    sites: &'a [Site<'_>],
    (memory, Decided { plan, cramped, orders }): (&'a Memory, Decided<'a>),
    facts: &'a Facts<'_>,
) -> impl Iterator<Item = Supply> {
    sites.iter().map(move |site| {
        let planned = plan.and_then(|plan| plan.regions.iter().find(|it| it.region == *site.region));
        let others = &site.waiting_others;
        let has_others = model.servers.iter().any(|server| server.key.region == *site.region)
            || model
                .deployment()
                .and_then(|it| it.placement(site.region))
                .is_some_and(|it| it.replicas_per_node > 0);
        // A lost region is not planned for either, but its replicas are still missed. One that a limit keeps
        // empty is not.
        let is_unwanted = !has_others
            && (planned.is_none_or(|it| it.wanted == 0)
                || model.is_deployed && plan.is_some_and(|it| it.limit.is_some()))
            && site.members.iter().all(|member| member.is_reserve() || member.replica.state.is_leaving());
        let setbacks = memory.sites.get(site.region).map_or(0, SiteMemory::setbacks);
        let problem =
            planned.and_then(|it| it.problems.first()).or(plan.and_then(|plan| plan.limit.as_ref()));
        let starting = site.members.iter().filter(|member| member.health == Health::Starting);
        let detail = starting.clone().map(|member| &member.detail).find(|detail| !detail.is_empty());
        Supply {
            model: name.clone(),
            version: model.version,
            region: site.region.clone(),
            serving: site.serving(),
            starting: starting.count() as u32 + others.starting,
            is_fetching: others.is_fetching || site.members.iter().any(|member| member.is_fetching),
            is_idle: is_unwanted || facts.intent.is_region_drained(site.region),
            failures: setbacks.max(others.failures),
            crashes: memory.sites.get(site.region).map_or(0, |site| site.crashes),
            lacks_room: cramped.contains(site.region),
            is_resting: orders.is_resting,
            goal: orders.min.get(site.region).copied().unwrap_or(0),
            problem: problem.or(others.detail.as_ref()).or(detail).cloned(),
        }
    })
}
