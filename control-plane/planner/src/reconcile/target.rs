//! Gathers what each region offers and each class claims, for [`allocate`].

use super::Reconciler;
use crate::allocate::{Allocation, Claim, Limits, Offer, allocate};
use crate::census::Health;
use crate::headroom::allowed;
use crate::regions::RegionSet;
use std::time::Duration;
use types::intent::{Placement, Weights};
use types::{Priority, RegionName};

/// Why the number may not fall below what it is, apart from demand.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Bound {
    #[default]
    Min,
    /// The model has had a request within its idle time.
    NotIdle,
    /// Reports are missing.
    Unknown,
    /// The planner has not watched for `scale_down_seconds` yet, or an edge has just woken a replica.
    Young,
}

impl Reconciler<'_, '_> {
    pub(super) fn keep_numbers(&mut self) {
        let targets: Vec<u32> = self.drafts.iter().map(|draft| draft.usable() + draft.outdated()).collect();
        let (causes, shares) = (vec![None; targets.len()], vec![0.0; targets.len()]);
        self.allocation = Allocation { targets, causes, shares, ..Allocation::default() };
    }

    /// Nodes are searched only in regions that are to grow. If one lacks room, the rest is divided again.
    pub(super) fn allocate(&mut self) {
        let mut offers: Vec<Offer> = (0..self.sites.len()).map(|at| self.offer(at)).collect();
        let (claims, limits) = (self.claims(), self.limits(&offers));
        let order = self.by_preference(RegionSet::all(offers.len()), None);
        let mut searched = vec![0; offers.len()];
        loop {
            self.allocation = allocate(&offers, &order, &claims, limits);
            let mut is_possible = true;
            for (at, offer) in offers.iter_mut().enumerate() {
                let missing = self.allocation.targets[at].saturating_sub(offer.current);
                if missing > searched[at] && self.drafts[at].pool.scaler.is_none() {
                    let warming = self.drafts[at]
                        .count(&[Health::Starting, Health::Serving])
                        .saturating_sub(offer.current);
                    let room = warming + self.places(at, missing).len() as u32;
                    searched[at] = missing;
                    if room < missing {
                        (offer.max, is_possible) = (offer.current + room, false);
                    }
                }
            }
            if is_possible {
                return;
            }
        }
    }

    fn offer(&mut self, at: usize) -> Offer {
        let (site, now) = (&self.sites[at], self.facts.now);
        let stalled =
            self.drafts[at].indexes(|_, member| member.health == Health::Stalled && !member.is_outdated);
        let stalled = stalled.first().map(|index| self.trouble(at, *index));
        let memory = &self.memory.sites[site.region];
        let setback = memory.setback.as_ref().zip(memory.waits_for(now));
        let setback = setback.map(|((why, _), left)| format!("{why}; next try in {} s", left.as_secs() + 1));
        let draft = &mut self.drafts[at];
        draft.barrier = draft.barrier.take().or(stalled).or(setback);
        let current = draft.usable() + draft.outdated();
        let offer = Offer { price: draft.price, min: 0, max: 0, current, unmanaged: site.unmanaged };
        let Some(Placement { min, max, .. }) = site.placement else {
            draft.barrier = Some("it has no placement, or its scaler was changed".to_owned());
            return offer;
        };
        if self.facts.intent.is_region_drained(site.region) {
            draft.barrier = Some("the region is drained".to_owned());
            return offer;
        }
        let possible = if draft.barrier.is_some() { current } else { draft.scaler_max };
        Offer { min: *min, max: possible.min(max.unwrap_or(u32::MAX)), ..offer }
    }

    fn claims(&self) -> Vec<Claim> {
        let (memory, mut claims) = (&*self.memory, Vec::new());
        for (regions, class) in memory.classes.iter().filter(|(_, class)| class.idle < self.idle_time()) {
            let (set, need) = (allowed(self.sites, regions.as_deref()), class.need(memory.sizing));
            claims.extend(class.sources().map(|(origin, priority, share)| Claim {
                regions: self.by_preference(set, Some(origin)),
                priority,
                replicas: (need * share).max(f64::MIN_POSITIVE),
                is_established: class.is_established(),
            }));
        }
        // Requests of edges that do not report still show at the engines. They cannot need more than they have there.
        let occupied = memory.occupied.get() / memory.sizing.slots / memory.sizing.utilization;
        let unclaimed = occupied - claims.iter().map(|claim| claim.replicas).sum::<f64>();
        if (!memory.is_complete || claims.is_empty())
            && unclaimed > OCCUPIED_MIN
            && memory.idle < self.idle_time()
        {
            let regions = self.by_preference(RegionSet::all(self.sites.len()), None);
            claims.push(Claim {
                regions,
                priority: Priority::Standard,
                replicas: unclaimed,
                is_established: false,
            });
        }
        claims
    }

    fn limits(&mut self, offers: &[Offer]) -> Limits {
        let (memory, now) = (&*self.memory, self.facts.now);
        let current: u32 = offers.iter().map(|offer| offer.current).sum();
        let has_just_woken = memory.woken_at.is_some_and(|at| now.since(at) < WAKE_REPORTED_IN);
        let is_alone = offers.iter().all(|offer| offer.unmanaged == 0);
        let (bound, least) = match () {
            () if !memory.is_complete => (Bound::Unknown, current),
            () if now.since(memory.known_since) < memory.sizing.scale_down || has_just_woken => {
                (Bound::Young, current)
            }
            () if memory.idle < self.idle_time() && is_alone => (Bound::NotIdle, current.min(1)),
            () => (Bound::Min, 0),
        };
        let least = least.min(self.scaling.max);
        self.bound = if least > self.scaling.min { bound } else { Bound::Min };
        let lost: u64 =
            self.drafts.iter().map(|draft| u64::from(draft.count(&[Health::Lost])) * draft.price).sum();
        Limits {
            min: least.max(self.scaling.min),
            max: self.scaling.max,
            budget: self.scaling.budget_per_hour.map_or(u64::MAX, |budget| budget.0.saturating_sub(lost)),
            keeps_headroom: self.scaling.headroom,
        }
    }

    pub(crate) fn idle_time(&self) -> Duration {
        let configured = self.scaling.idle_seconds.map(|seconds| Duration::from_secs(seconds.into()));
        configured.unwrap_or(IDLE_MIN.max(IDLE_STARTS * self.memory.sizing.start))
    }

    /// Without an origin, distance does not count.
    pub(super) fn by_preference(&self, regions: RegionSet, origin: Option<&RegionName>) -> Vec<usize> {
        let (Weights { price, distance, energy }, places) = (self.scaling.weights, &self.facts.intent.places);
        let energy_of =
            |at: usize| self.sites[at].placement.map_or(0.0, |placement| f64::from(placement.energy));
        let price_of = |at: usize| self.drafts[at].price as f64;
        let relative =
            |of: &dyn Fn(usize) -> f64, at| of(at) / (0..self.sites.len()).map(of).fold(1.0, f64::max);
        let cost = |at: usize| {
            let ends = origin.and_then(|origin| places.get(origin).zip(places.get(self.sites[at].region)));
            let kilometres = ends.map_or(0.0, |(from, to)| from.kilometres_to(*to));
            f64::from(price) * relative(&price_of, at)
                + f64::from(distance) * kilometres / 10_000.0
                + f64::from(energy) * relative(&energy_of, at)
        };
        let mut order: Vec<(f64, usize)> = regions.iter().map(|at| (cost(at), at)).collect();
        order.sort_by(|one, other| one.0.total_cmp(&other.0));
        order.into_iter().map(|(_, at)| at).collect()
    }
}

/// A mean of past requests never quite reaches zero.
const OCCUPIED_MIN: f64 = 0.01;
const WAKE_REPORTED_IN: Duration = Duration::from_secs(5);
const IDLE_MIN: Duration = Duration::from_secs(900);
/// So at most a tenth of the time is spent on starts.
const IDLE_STARTS: u32 = 10;
