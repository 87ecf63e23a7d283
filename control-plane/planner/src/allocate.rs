//! Divides a model's replicas among its regions, and among the kinds of hardware in each.
//!
//! Replicas are handed out one at a time, for the most important unmet requirement, until all are met or a limit is
//! reached. So a budget that is too small costs the spare first, then batch requests, and never breaks residency. Each
//! goes to the allowed region that is furthest below its share of the demand, and there to the preferred kind that can grow.

use crate::sites::{SiteSet, lacking, requirements, requirements_without};
use types::Priority;

/// What one site offers.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Offer {
    /// The price of a replica, in nanos per hour.
    pub(crate) price: u64,
    pub(crate) min: u32,
    pub(crate) max: u32,
    pub(crate) current: u32,
    /// Replicas that serve anyway, and cost nothing here.
    pub(crate) unmanaged: u32,
    /// The sites of its region with other hardware.
    pub(crate) siblings: SiteSet,
    /// The load that a replica carries. Loads are counted in replicas of the kind with the fewest slots.
    pub(crate) weight: f64,
    /// The same by the configured slots, on which all versions of a model agree.
    pub(crate) size: f64,
    /// The size that a rollout needs in its region, on any hardware.
    pub(crate) region_min: u32,
}

/// The need of the requests with one residency, priority and origin.
#[derive(Debug, Clone)]
pub(crate) struct Claim {
    /// The allowed sites, the preferred one first.
    pub(crate) regions: Vec<usize>,
    pub(crate) priority: Priority,
    pub(crate) replicas: f64,
    /// It may move a replica even if it needs only a part of one.
    pub(crate) is_established: bool,
    /// It is a reservation, and comes before all demand.
    pub(crate) is_reserved: bool,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) min: u32,
    pub(crate) max: u32,
    /// In nanos per hour.
    pub(crate) budget: u64,
    pub(crate) keeps_headroom: bool,
    /// No replica is to make way for one of a cheaper kind.
    pub(crate) keeps_hardware: bool,
}

/// What a set of sites must have.
#[derive(Debug, Clone, Copy)]
enum Amount {
    Replicas(u32),
    Load(f64),
    Size(u32),
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Allocation {
    pub(crate) targets: Vec<u32>,
    /// Why each region got its last replica, and why the model did.
    pub(crate) causes: Vec<Option<Cause>>,
    pub(crate) cause: Option<Cause>,
    /// Each region's share of the need.
    pub(crate) shares: Vec<f64>,
    /// The sets of regions in which some requests must be served.
    pub(crate) sets: Vec<SiteSet>,
    /// The most important requirement that is not met.
    pub(crate) shortfall: Option<Shortfall>,
    /// The load that the replicas could carry which only headroom requires.
    pub(crate) spare: f64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    RegionMin,
    Reserved,
    Demand(SiteSet),
    Min,
    /// To survive the loss of the region of this site.
    Spare(usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Shortfall {
    pub(crate) cause: Cause,
    pub(crate) regions: SiteSet,
    pub(crate) missing: u32,
    pub(crate) limit: Limit,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Limit {
    Max,
    Budget,
    /// Each of the regions is at its own maximum.
    Regions,
}

struct Allocator<'a> {
    offers: &'a [Offer],
    limits: Limits,
    /// All regions, the preferred one first.
    order: &'a [usize],
    /// The shares, stretched to whole replicas.
    ideal: Vec<f64>,
    total: u32,
    spent: u64,
    result: Allocation,
}

pub(crate) fn allocate(offers: &[Offer], order: &[usize], claims: &[Claim], limits: Limits) -> Allocation {
    let shares = shares(offers, claims);
    let all: f64 = shares.iter().sum();
    let stretch = if claims.iter().any(|it| it.is_established) && all > 0.0 { all.ceil() / all } else { 1.0 };
    let ideal = shares.iter().map(|share| share * stretch).collect();
    let (targets, causes) = (vec![0; offers.len()], vec![None; offers.len()]);
    let result = Allocation { targets, causes, shares, ..Allocation::default() };
    let mut allocator = Allocator { offers, limits, order, ideal, total: 0, spent: 0, result };
    allocator.run(claims);
    if limits.keeps_headroom {
        let load = |targets: &[u32]| -> f64 {
            targets.iter().zip(offers).map(|(count, offer)| f64::from(*count) * offer.weight).sum()
        };
        let without = allocate(offers, order, claims, Limits { keeps_headroom: false, ..limits });
        allocator.result.spare = (load(&allocator.result.targets) - load(&without.targets)).max(0.0);
    }
    allocator.result
}

impl Allocator<'_> {
    fn run(&mut self, claims: &[Claim]) {
        let (offers, everywhere) = (self.offers, SiteSet::all(self.offers.len()));
        let classes = |lowest: Priority| -> Vec<(SiteSet, f64)> {
            let claims = claims.iter().filter(|claim| claim.priority >= lowest);
            claims.map(|claim| (claim.regions.iter().copied().collect(), claim.replicas)).collect()
        };
        let regions = || (0..offers.len()).filter(|at| offers[*at].siblings.iter().all(|other| other > *at));
        for (site, offer) in offers.iter().enumerate() {
            self.require(
                SiteSet::only(site),
                Amount::Replicas(offer.min + offer.unmanaged),
                Cause::RegionMin,
            );
        }
        for site in regions().filter(|site| offers[*site].region_min > 0) {
            self.require(self.region(site), Amount::Size(offers[site].region_min), Cause::RegionMin);
        }
        self.require_reserved(claims, regions());
        let all = requirements(&classes(Priority::Batch));
        self.result.sets = all.iter().map(|(set, _)| *set).collect();
        // One replica for each class comes first, so that a large one cannot leave another without any.
        for (set, _) in &all {
            self.require(*set, Amount::Replicas(1), Cause::Demand(*set));
        }
        let higher = [Priority::Interactive, Priority::Standard].map(|lowest| requirements(&classes(lowest)));
        for (set, load) in higher.into_iter().flatten().chain(all) {
            self.require(set, Amount::Load(load), Cause::Demand(set));
        }
        let least = self.limits.min + everywhere.sum(|at| offers[at].unmanaged);
        self.require(everywhere, Amount::Replicas(least), Cause::Min);
        if !self.limits.keeps_headroom {
            return;
        }
        // Batch requests run in the spare, and give way when a region is lost.
        for lost in regions() {
            for (set, load) in requirements_without(&classes(Priority::Standard), self.region(lost)) {
                self.require(set, Amount::Load(load), Cause::Spare(lost));
            }
        }
    }

    /// `regions` has one site of each. Edges keep no slots at added servers, so those do not count.
    fn require_reserved(&mut self, claims: &[Claim], regions: impl Iterator<Item = usize>) {
        let reserved = claims.iter().filter(|claim| claim.is_reserved);
        let reserved =
            Vec::from_iter(reserved.map(|it| (SiteSet::from_iter(it.regions.iter().copied()), it.replicas)));
        if reserved.is_empty() {
            return;
        }
        let losses =
            regions.filter(|_| self.limits.keeps_headroom).map(|at| (self.region(at), Cause::Spare(at)));
        for (lost, cause) in Vec::from_iter([(SiteSet::NONE, Cause::Reserved)].into_iter().chain(losses)) {
            for (set, load) in requirements_without(&reserved, lost) {
                let unmanaged = self.weigh(set, |at| self.offers[at].unmanaged);
                self.require(set, Amount::Load(load + unmanaged), cause);
            }
        }
    }

    fn require(&mut self, regions: SiteSet, amount: Amount, cause: Cause) {
        while let missing @ 1.. = self.missing(regions, amount) {
            let next = match self.next(regions) {
                Ok(_) if self.total >= self.limits.max => Err(Limit::Max),
                next => next,
            };
            let site = match next {
                Ok(site) => site,
                Err(Limit::Max)
                    if !matches!(amount, Amount::Replicas(_))
                        && let Some((small, large)) = self.enlargement(regions) =>
                {
                    self.total -= 1;
                    self.spent -= self.offers[small].price;
                    self.result.targets[small] -= 1;
                    large
                }
                Err(limit) => {
                    // A later pass for the same regions knows all that is missing.
                    if self.result.shortfall.is_none_or(|first| first.cause == cause) {
                        self.result.shortfall = Some(Shortfall { cause, regions, missing, limit });
                    }
                    return;
                }
            };
            self.total += 1;
            self.spent += self.offers[site].price;
            self.result.targets[site] += 1;
            self.result.causes[site] = Some(cause);
            self.result.cause = Some(cause);
        }
    }

    fn missing(&self, sites: SiteSet, amount: Amount) -> u32 {
        let count = |at: usize| self.result.targets[at] + self.offers[at].unmanaged;
        match amount {
            Amount::Replicas(replicas) => replicas.saturating_sub(sites.sum(count)),
            Amount::Load(load) => lacking(load, self.weigh(sites, count)),
            Amount::Size(size) => {
                size.saturating_sub(sites.sum(|at| total_size(count(at), self.offers[at].size)))
            }
        }
    }

    fn next(&self, regions: SiteSet) -> Result<usize, Limit> {
        let is_open = |at: usize| regions.contains(at) && self.has_room(at);
        let mut open = self.order.iter().copied().filter(|at| is_open(*at)).peekable();
        open.peek().ok_or(Limit::Regions)?;
        let is_affordable = |at: usize| self.offers[at].price <= self.limits.budget - self.spent;
        let has_more = |at: usize| self.result.targets[at] < self.offers[at].current;
        let is_second = |at: usize| {
            self.limits.keeps_hardware
                && !has_more(at)
                && self.offers[at].siblings.iter().any(|it| is_open(it) && is_affordable(it) && has_more(it))
        };
        let affordable = open.filter(|at| is_affordable(*at) && !is_second(*at));
        // The kinds of a region lack the same, so the preferred one wins.
        let neediest = |has_replica: bool| {
            let sites = affordable.clone().filter(|at| self.has_replicas_left(*at) == has_replica);
            sites.reduce(|best, at| if self.lack(at) > self.lack(best) { at } else { best })
        };
        // A replica that exists is kept unless another region clearly lacks one, because a move costs a start.
        let is_worth_a_move = |from: usize, to: usize| {
            self.lack(to) > self.lack(from).max(0.0) + INERTIA + INERTIA_PER_REPLICA * self.ideal(to)
        };
        match (neediest(true), neediest(false)) {
            (Some(kept), Some(new)) if is_worth_a_move(kept, new) => Ok(new),
            (kept, new) => kept.or(new).ok_or(Limit::Budget),
        }
    }

    /// At `max`, a replica of a larger kind can still take the place of a small one. Returns the sites of both.
    fn enlargement(&self, sites: SiteSet) -> Option<(usize, usize)> {
        let offers = self.offers;
        self.order.iter().copied().filter(|at| sites.contains(*at) && self.has_room(*at)).find_map(|large| {
            let may_go = |small: &usize| {
                self.result.targets[*small] > offers[*small].min
                    && offers[*small].weight < offers[large].weight
                    && offers[large].price <= self.limits.budget - (self.spent - offers[*small].price)
            };
            let smaller = offers[large].siblings.iter().filter(may_go);
            Some((smaller.min_by(|one, other| offers[*one].weight.total_cmp(&offers[*other].weight))?, large))
        })
    }

    fn has_room(&self, site: usize) -> bool {
        self.result.targets[site] < self.offers[site].max
    }

    /// Whether the region of a site has more replicas than it has been given so far.
    fn has_replicas_left(&self, site: usize) -> bool {
        let region = self.region(site);
        self.weigh(region, |at| self.result.targets[at]) < self.weigh(region, |at| self.offers[at].current)
    }

    /// How far the region of a site is below its share.
    fn lack(&self, site: usize) -> f64 {
        self.ideal(site)
            - self.weigh(self.region(site), |at| self.result.targets[at] + self.offers[at].unmanaged)
    }

    fn ideal(&self, site: usize) -> f64 {
        self.region(site).sum(|at| self.ideal[at])
    }

    fn weigh(&self, sites: SiteSet, replicas: impl Fn(usize) -> u32) -> f64 {
        sites.sum(|at| f64::from(replicas(at)) * self.offers[at].weight)
    }

    fn region(&self, site: usize) -> SiteSet {
        self.offers[site].siblings.with(site)
    }
}

/// The size of some replicas that each have the size `each`.
pub(crate) fn total_size(replicas: u32, each: f64) -> u32 {
    (f64::from(replicas) * each + crate::sites::ROUNDING) as u32
}

/// Pours each claim into its regions in the order of preference, the strictest claims first.
fn shares(offers: &[Offer], claims: &[Claim]) -> Vec<f64> {
    let mut claims: Vec<&Claim> = claims.iter().collect();
    claims.sort_by_key(|claim| claim.regions.len());
    let mut shares = vec![0.0; offers.len()];
    for claim in claims {
        let mut left = claim.replicas;
        for &region in &claim.regions {
            let Offer { max, unmanaged, weight, .. } = offers[region];
            let room = (f64::from(max) + f64::from(unmanaged)) * weight - shares[region];
            let poured = left.min(room).max(0.0);
            (shares[region], left) = (shares[region] + poured, left - poured);
        }
    }
    shares
}

/// In replicas: how far a region must be below its share before it takes a replica from another.
const INERTIA: f64 = 0.5;
const INERTIA_PER_REPLICA: f64 = 0.05;

#[cfg(test)]
mod tests;
