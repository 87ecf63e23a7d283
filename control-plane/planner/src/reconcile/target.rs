//! Gathers what each site offers and each class claims, for [`allocate`].

use super::{Draft, Reconciler};
use crate::allocate::{Allocation, Claim, Limits, Offer, allocate};
use crate::census::{Health, Member};
use crate::headroom::allowed;
use crate::sites::SiteSet;
use std::time::Duration;
use types::intent::{ReplicaState, Weights};
use types::{Priority, RegionName};

/// Why the number may not fall further, whatever the demand is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Floor {
    #[default]
    Min,
    /// The model has had a request within its idle time.
    NotIdle,
    /// Reports are missing.
    Unknown,
    /// A rollout or a freeze is in effect, or has just ended.
    Held,
    /// The planner has not watched for `scale_down_seconds` yet, or an edge has just woken a replica.
    Young,
}

impl Reconciler<'_, '_> {
    pub(super) fn keep_numbers(&mut self) {
        self.drafts.iter_mut().for_each(|draft| draft.target = draft.capacity());
        self.allocation = Allocation { causes: vec![None; self.drafts.len()], ..Allocation::default() };
    }

    pub(super) fn allocate(&mut self) {
        let mut offers: Vec<Offer> = (0..self.drafts.len()).map(|at| self.drafts[at].offer(at)).collect();
        if let Some(at) = self.site_to_measure().filter(|at| offers[*at].min == 0) {
            offers[at].min = offers[at].max.min(1);
            self.drafts[at].is_being_measured = true;
        }
        let claims = self.claims();
        let limits = self.limits();
        self.divide(&mut offers, &claims, limits);
        // What one doubted kind loses may go to the next, which may have failed too.
        let mut doubted = SiteSet::default();
        while let more = self.doubt(&mut offers).without(doubted)
            && !more.is_empty()
        {
            doubted = doubted.iter().chain(more.iter()).collect();
            self.divide(&mut offers, &claims, limits);
        }
        self.add_trials(doubted);
        self.need = claims.iter().map(|claim| claim.replicas).sum();
        if self.is_sure() {
            self.memory.last_wanted = self.allocation.targets.iter().sum();
        }
    }

    /// Nodes are searched only at sites that are to grow. If one lacks room, the rest is divided again.
    fn divide(&mut self, offers: &mut [Offer], claims: &[Claim], limits: Limits) {
        let order = self.order_of_sites();
        let mut is_possible = false;
        while !is_possible {
            self.allocation = allocate(offers, &order, claims, limits);
            is_possible = true;
            for (draft, target) in self.drafts.iter_mut().zip(&self.allocation.targets) {
                draft.target = *target;
            }
            for &at in &order {
                if let Some(most) = self.short_of_nodes(at) {
                    offers[at].max = most;
                    is_possible = false;
                }
            }
            self.rooms.release_holds();
        }
    }

    /// The order in which sites get replicas that may run anywhere, and nodes that suit several kinds of hardware.
    pub(super) fn order_of_sites(&self) -> Vec<usize> {
        let mut order = self.by_preference(self.everywhere(), None);
        // A replica that only meets the minimum should be of use to all tenants.
        order.sort_by_key(|at| self.sites[*at].is_reserved());
        order
    }

    /// The most replicas that the region's nodes can run, if that is below its target.
    fn short_of_nodes(&mut self, at: usize) -> Option<u32> {
        let draft = &self.drafts[at];
        let is_warming =
            |member: &Member| member.replica.state == ReplicaState::Warming && is_ready_to_use(member);
        let has = draft.capacity() + draft.count(is_warming);
        let missing = draft.target.checked_sub(has).filter(|missing| *missing > 0)?;
        let is_alone = !self.has_rival(at) && !self.model.is_prefill && self.model.partners.is_empty();
        let region = &draft.site.key.region;
        if is_alone && draft.site.spec.is_some_and(|spec| self.rooms.has_plenty(region, spec, missing)) {
            return None;
        }
        let found = self.hold_nodes(at, missing);
        self.drafts[at].no_room = Some(found.lack?);
        Some(has + found.places.len() as u32)
    }

    fn claims(&self) -> Vec<Claim> {
        let (memory, mut claims) = (&*self.memory, Vec::new());
        // Reservations may take all slots of their replicas, so any other request needs a whole one.
        let least = if self.reserved.is_empty() { 0.0 } else { 1.0 / memory.sizing.slots };
        for (regions, class) in memory.classes.iter().filter(|(_, class)| class.idle < self.idle_time()) {
            let (set, need) = (allowed(self.sites, regions.as_deref()), class.need(memory.sizing));
            claims.extend(class.sources().map(|(origin, priority, share)| Claim {
                regions: self.by_preference(set, Some(origin)),
                priority,
                replicas: (need.max(least) * share).max(f64::MIN_POSITIVE),
                is_reserved: false,
                is_established: class.is_established(),
            }));
        }
        // Requests of edges that do not report still show at the engines.
        let occupied = memory.occupied.get() / memory.sizing.slots / memory.sizing.utilization;
        let replicas = occupied - claims.iter().map(|claim| claim.replicas).sum::<f64>();
        if memory.unreported.get() > 0.0 && replicas > OCCUPIED_MIN && memory.idle < self.idle_time() {
            let regions = self.by_preference(self.everywhere(), None);
            claims.push(Claim {
                regions,
                priority: Priority::Standard,
                replicas,
                is_established: false,
                is_reserved: false,
            });
        }
        claims.extend(self.reserved.iter().filter(|it| !it.sites.is_empty()).map(|reserved| Claim {
            regions: self.by_preference(reserved.sites, reserved.origin),
            priority: Priority::Interactive,
            replicas: f64::from(reserved.requests) / memory.sizing.slots,
            is_established: true,
            is_reserved: true,
        }));
        claims
    }

    fn limits(&mut self) -> Limits {
        let (floor, least) = self.least();
        let least = least.min(self.scaling.max);
        self.floor = if least > self.scaling.min { floor } else { Floor::Min };
        // These floors count replicas, so each one that is started for a move would raise them.
        self.keeps_hardware = matches!(floor, Floor::Unknown | Floor::Held | Floor::Young).then_some(floor);
        let lost = self.tally(|draft| draft.count_of(&[Health::Lost]));
        Limits {
            min: least.max(self.scaling.min),
            max: self.scaling.max,
            budget: self
                .scaling
                .budget_per_hour
                .map_or(u64::MAX, |budget| budget.0.saturating_sub(lost.cost)),
            keeps_headroom: self.scaling.headroom,
            keeps_hardware: self.keeps_hardware.is_some(),
        }
    }

    /// The fewest replicas to keep, apart from `min`.
    fn least(&self) -> (Floor, u32) {
        // A replica and its replacement are one, also if that is in another region because its own may not keep it.
        // A trial is in addition to the target, so counting it would raise the floor with each one.
        let kept =
            self.tally(|draft| draft.up_to_date().saturating_sub(draft.on_trial()).min(draft.max)).count;
        let current = kept.max(self.tally(Draft::outdated).count);
        let is_alone = self.sites.iter().all(|site| site.unmanaged == 0);
        if !self.memory.is_complete {
            (Floor::Unknown, current.max(self.memory.last_wanted))
        } else if self
            .memory
            .held_at
            .is_some_and(|at| self.facts.now.since(at) < self.memory.sizing.scale_down)
        {
            (Floor::Held, current)
        } else if !self.is_sure() {
            (Floor::Young, current)
        } else if self.memory.idle < self.idle_time() && is_alone {
            (Floor::NotIdle, current.min(1))
        } else {
            (Floor::Min, 0)
        }
    }

    /// Whether the demand is known well enough to remove replicas.
    fn is_sure(&self) -> bool {
        let (memory, now) = (&*self.memory, self.facts.now);
        memory.is_complete
            && now.since(memory.known_since) >= memory.sizing.scale_down
            && memory.woken_at.is_none_or(|at| now.since(at) >= WAKE_REPORTED_IN)
    }

    pub(crate) fn idle_time(&self) -> Duration {
        self.memory.idle_time(&self.scaling)
    }

    /// Without an origin, distance does not count.
    pub(crate) fn by_preference(&self, regions: SiteSet, origin: Option<&RegionName>) -> Vec<usize> {
        let (Weights { price, distance, energy }, places) = (self.scaling.weights, &self.facts.intent.places);
        let price_of = |draft: &Draft<'_>| draft.price as f64 / draft.weight * draft.price_factor;
        let energy_of = |draft: &Draft<'_>| draft.site.placement.map_or(0.0, |it| f64::from(it.energy));
        let dearest = self.drafts.iter().map(price_of).fold(1.0, f64::max);
        let dirtiest = self.drafts.iter().map(energy_of).fold(1.0, f64::max);
        let cost = |draft: &Draft<'_>| {
            let ends = origin.and_then(|origin| places.get(origin).zip(places.get(&draft.site.key.region)));
            let kilometres = ends.map_or(0.0, |(from, to)| from.kilometres_to(*to));
            f64::from(price) * price_of(draft) / dearest
                + f64::from(distance) * kilometres / 10_000.0
                + f64::from(energy) * energy_of(draft) / dirtiest
        };
        let mut order: Vec<(f64, usize)> = regions.iter().map(|at| (cost(&self.drafts[at]), at)).collect();
        // Kinds of hardware that cost the same keep the order in which the deployment names them.
        let rank = |at: usize| {
            let (draft, key) = (&self.drafts[at], &self.sites[at].key);
            let kinds = self.model.deployment().into_iter().flat_map(|it| &it.hardware);
            let named = kinds.take_while(|kind| Some(&kind.name) != key.hardware.as_ref()).count();
            (&key.region, price_of(draft) as u64, draft.slowness > 1.0, named)
        };
        order.sort_by(|one, other| one.0.total_cmp(&other.0).then_with(|| rank(one.1).cmp(&rank(other.1))));
        order.sort_by_key(|(_, at)| self.drafts[*at].misses_targets);
        order.into_iter().map(|(_, at)| at).collect()
    }
}

impl Draft<'_> {
    /// `at` is its index among the sites.
    fn offer(&self, at: usize) -> Offer {
        let possible = if self.barrier.is_some() { self.capacity() } else { self.scaler_max };
        Offer {
            price: self.price,
            min: self.min,
            max: possible.min(self.max),
            // A standby draws the next replica to its region. An edge may have woken it already.
            current: self.capacity() + self.count(|member| member.is_reserve() && is_ready_to_use(member)),
            unmanaged: self.site.unmanaged,
            siblings: self.site.region.without(SiteSet::only(at)),
            weight: self.weight,
            size: self.model.size(&self.site.key),
            region_min: self.region_min,
        }
    }
}

fn is_ready_to_use(reserve: &Member) -> bool {
    let is_well =
        matches!(reserve.health, Health::Starting | Health::Serving | Health::Standby | Health::Asleep);
    is_well && !reserve.is_outdated
}

/// A mean of past requests never quite reaches zero.
const OCCUPIED_MIN: f64 = 0.01;
const WAKE_REPORTED_IN: Duration = Duration::from_secs(5);
