//! Turns the need of one model into changes of its pools. Each step edits [`Draft`]s of them.
//!
//! **Invariants.** No replica is added while all that exist, draining ones included, would then exceed `max` or the
//! budget. A replica that serves is removed only if the others that *serve* are enough, unless a limit forces it.

mod draft;
mod fallback;
mod grow;
mod heal;
mod reserve;
mod scaler;
mod shrink;
mod standby;
mod target;
mod want;
mod worth;
mod zones;

pub(crate) use draft::{Draft, replica_name};
pub(crate) use grow::Obstacle;
pub(crate) use target::Floor;

use crate::allocate::{Allocation, Cause, Limit};
use crate::census::{Health, Member, SILENCE_MAX, Site};
use crate::explain;
use crate::facts::{Facts, Model};
use crate::memory::Memory;
use crate::reservations::{self, Reserved};
use crate::rollouts::Orders;
use crate::room::Rooms;
use crate::sites::SiteSet;
use crate::spending;
use crate::supply::Cramped;
use crate::tracks::Track;
use crate::transfers::{REFUSALS_MAX, Want};
use types::admin::fleet::ModelPlan;
use types::intent::{Change, Deployment, Scaling};
use types::spending::{Account, Spent};
use types::{Money, NodeKey, NodeName};

pub(crate) struct Reconciler<'r, 'a> {
    pub(crate) track: &'r Track,
    pub(crate) model: &'r Model,
    pub(crate) facts: &'r Facts<'r>,
    pub(crate) sites: &'r [Site<'r>],
    /// Without that of the sites, which the drafts have for this round.
    pub(crate) memory: &'r mut Memory,
    rooms: &'r mut Rooms<'a>,
    /// With `min` and `max` as they apply now.
    pub(crate) scaling: Scaling,
    /// One for each site.
    pub(crate) drafts: Vec<Draft<'r>>,
    pub(crate) reserved: Vec<Reserved<'r>>,
    /// In replicas, for all classes together.
    pub(crate) need: f64,
    pub(crate) floor: Floor,
    pub(crate) allocation: Allocation,
    /// Why no replica moves to a cheaper kind in this round.
    pub(crate) keeps_hardware: Option<Floor>,
    is_resting: bool,
}

pub(crate) struct Outcome {
    pub(crate) changes: Vec<Change>,
    pub(crate) gone_hosts: Vec<NodeKey>,
    pub(crate) plan: ModelPlan,
    pub(crate) spending: Vec<(Account, Spent)>,
    pub(crate) cramped: Cramped,
    /// One for each site.
    pub(crate) targets: Vec<u32>,
    /// Where its clients wait for the GPUs of other models, the preferred site first.
    pub(crate) wants: Vec<Want>,
    /// Its replicas that wait on full nodes.
    pub(crate) homeless: Vec<NodeName>,
    /// What its clients need beyond the budget, in nanos per hour, if prefill replicas could make way for that.
    pub(crate) lacking: u64,
}

/// What some replicas take of `max` and of the budget.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Tally {
    count: u32,
    /// In nanos per hour.
    pub(crate) cost: u64,
}

impl<'r, 'a> Reconciler<'r, 'a> {
    pub(crate) fn new(
        track: &'r Track,
        model: &'r Model,
        facts: &'r Facts<'r>,
        sites: &'r [Site<'r>],
        memory: &'r mut Memory,
        rooms: &'r mut Rooms<'a>,
    ) -> Self {
        let mut scaling = model.scaling_at(facts.wall).unwrap_or(Scaling::up_to(0));
        scaling.fixed = scaling.fixed.filter(|fixed| facts.wall < fixed.until_unix_ms);
        if let Some(fixed) = scaling.fixed {
            (scaling.min, scaling.max) = (fixed.replicas, fixed.replicas);
        }
        let draft = |site: &'r Site<'r>| {
            let own = memory.sites.remove(&site.key).unwrap_or_default();
            Draft::new(track, model, facts, (site, memory.weight(model, &site.key)), own)
        };
        let mut drafts: Vec<Draft<'r>> = sites.iter().map(draft).collect();
        worth::compare(&mut drafts, memory);
        let (need, floor, allocation) = Default::default();
        Self {
            track,
            model,
            facts,
            sites,
            memory,
            rooms,
            scaling,
            drafts,
            reserved: reservations::all(&track.model, model, sites, facts),
            need,
            floor,
            allocation,
            keeps_hardware: None,
            is_resting: false,
        }
    }

    /// `spent` is what the model's other versions take of its budget.
    pub(crate) fn run(mut self, spent: u64, orders: &Orders) -> Outcome {
        self.is_resting = orders.is_resting;
        self.drafts.iter_mut().for_each(|draft| draft.follow(orders));
        // If the budget is lowered, the deployed version is the last to give way.
        let Model { is_deployed, is_prefill, cost, reserve, .. } = *self.model;
        let kept = |all: u64| match (is_deployed, is_prefill) {
            (true, _) => cost.min(all.saturating_sub(reserve)),
            (_, true) => reserve.min(self.committed().cost),
            _ => 0,
        };
        // Another version starts only if there is room for a whole pair. The deployed one's reserve is part of `spent`.
        let spent = if is_deployed || is_prefill { spent } else { spent.saturating_add(reserve) };
        let own = |all: Money| Money(all.0.saturating_sub(spent).max(kept(all.0)));
        self.scaling.budget_per_hour = self.scaling.budget_per_hour.map(own);
        if self.is_held() {
            self.memory.held_at = Some(self.facts.now);
        }
        let mut gone_hosts = Vec::new();
        for draft in &mut self.drafts {
            gone_hosts.extend(draft.follow_scaler(&self.scaling));
            draft.settle(self.memory);
        }
        if self.scaling.paused {
            self.keep_numbers();
        } else {
            self.decide();
        }
        self.reserve_slots();
        let plan = explain::plan(&self);
        let cramped = if self.scaling.paused { Cramped::default() } else { self.cramped() };
        let targets = self.drafts.iter().map(|draft| draft.target).collect();
        let (wants, homeless) = self.wants();
        Outcome {
            lacking: self.lacking(),
            spending: spending::of_replicas(&self, &plan.reservations),
            changes: self.finish(),
            gone_hosts,
            plan,
            cramped,
            targets,
            wants,
            homeless,
        }
    }

    fn cramped(&self) -> Cramped {
        let lacks_room = |draft: &&Draft<'_>| {
            let region = || draft.site.region.iter().map(|at| &self.drafts[at]);
            if !self.model.has_kinds() {
                return draft.lacks_room();
            }
            let size: u32 = region().map(|it| it.size_with(it.capacity() + it.site.unmanaged)).sum();
            size < draft.region_min.max(draft.min) && region().all(Draft::is_stuck)
        };
        // A cloud without capacity is asked again from time to time. No rollout waits for that.
        let is_unavailable = |at: &usize| {
            let draft = &self.drafts[*at];
            let is_overdue = |member: &Member| member.lacks_node && member.age >= self.node_wait(*at);
            draft.lacks_room() || draft.memory.lacks_capacity() || draft.members.iter().any(is_overdue)
        };
        Cramped {
            regions: self.drafts.iter().filter(lacks_room).map(|it| it.site.key.region.clone()).collect(),
            sites: (0..self.drafts.len())
                .filter(is_unavailable)
                .map(|at| self.sites[at].key.clone())
                .collect(),
        }
    }

    fn lacking(&self) -> u64 {
        let can_do_without =
            !self.model.is_prefill && !self.model.deployment().is_some_and(Deployment::depends_on_prefill);
        let shortfall = self.allocation.shortfall.filter(|it| {
            can_do_without
                && it.limit == Limit::Budget
                && (self.model.is_deployed || it.cause != Cause::RegionMin)
        });
        shortfall.map_or(0, |it| {
            let prices = it
                .regions
                .iter()
                .map(|at| &self.drafts[at])
                .filter(|it| it.target < it.max)
                .map(|it| it.price);
            prices.min().unwrap_or(0).saturating_mul(
                it.missing.min(self.scaling.max.saturating_sub(self.committed().count)).into(),
            )
        })
    }

    fn decide(&mut self) {
        self.rest_homeless();
        for draft in &mut self.drafts {
            draft.remove_failed();
            draft.remove_unproven();
            draft.evict_from_faulty_gpus();
            draft.hold_off();
        }
        if self.model.is_prefill {
            self.follow_decoders();
        }
        self.allocate();
        // What a new scaler has may be enough already, and counts towards the limits.
        let is_new = |since| self.facts.now.since(since) <= SILENCE_MAX;
        if self.drafts.iter().any(|draft| draft.memory.unheard_since.is_some_and(is_new)) {
            return;
        }
        self.grow();
        // In a few seconds such a replica is back, or lost. Until then, no other may go in its favour.
        let is_uncertain = |member: &Member| member.health == Health::Unknown && member.age <= SILENCE_MAX;
        if self.drafts.iter().flat_map(|draft| &draft.members).any(is_uncertain) {
            return;
        }
        for at in 0..self.drafts.len() {
            let kept = self.awaited_fallback(at);
            let is_over_limit = self.tally(Draft::staying).exceeds(&self.scaling).is_some();
            self.drafts[at].cancel_starts(kept, is_over_limit);
        }
        self.remove_useless();
        self.shrink();
        self.make_room();
        // No edge would wake a prefill replica.
        if !self.model.is_prefill {
            self.keep_standbys();
        }
    }

    /// Whether replicas stay although the demand falls. A rollback needs all of the old ones.
    pub(crate) fn is_held(&self) -> bool {
        self.model.rollout.is_some() && !self.is_resting || self.facts.is_frozen()
    }

    fn finish(mut self) -> Vec<Change> {
        let blocked: Vec<bool> = (0..self.drafts.len()).map(|at| self.is_blocked(at)).collect();
        let mut changes = Vec::new();
        for (mut draft, is_blocked) in std::mem::take(&mut self.drafts).into_iter().zip(blocked) {
            draft.note_requests();
            changes.extend(draft.change(is_blocked, self.memory));
            self.memory.sites.insert(draft.site.key.clone(), draft.memory);
        }
        changes
    }

    /// Whether a request would wait in vain for a replica in this region.
    fn is_blocked(&self, at: usize) -> bool {
        let draft = &self.drafts[at];
        // A new leader has to ask the scaler first.
        if draft.is_frozen && draft.site.report.is_none() {
            return draft.pool.is_blocked;
        }
        // The next scaler starts one as soon as this one is empty.
        let placement = self.model.placement(&draft.site.key);
        if draft.site.placement.is_none()
            && placement.is_some()
            && !draft.is_frozen
            && self.model.scaling().is_some()
        {
            return self.scaling.paused;
        }
        // Another model may give way when the next request comes.
        if draft.is_contended && self.memory.refusals < REFUSALS_MAX {
            return false;
        }
        let has = |at: usize| self.drafts[at].target + self.sites[at].unmanaged;
        let is_wanted_in_vain = self.allocation.sets.iter().any(|set| set.contains(at) && set.sum(has) == 0);
        draft.target == 0 && (is_wanted_in_vain || self.scaling.paused || self.scaling.max == 0)
    }

    /// All replicas that may be running. A lost one may still cost money, but `max` must not prevent its replacement.
    pub(crate) fn committed(&self) -> Tally {
        Tally { count: self.tally(Draft::alive).count, cost: self.tally(Draft::size).cost }
    }

    /// The load that some replicas of each of these sites carry.
    pub(crate) fn weigh(&self, sites: SiteSet, replicas: impl Fn(&Draft<'r>) -> u32) -> f64 {
        sites.sum(|at| f64::from(replicas(&self.drafts[at])) * self.drafts[at].weight)
    }

    pub(crate) fn everywhere(&self) -> SiteSet {
        SiteSet::all(self.drafts.len())
    }

    fn tally(&self, replicas: impl Fn(&Draft<'r>) -> u32) -> Tally {
        self.drafts.iter().fold(Tally::default(), |tally, draft| tally.plus(replicas(draft), draft.price))
    }
}

impl Tally {
    fn plus(self, replicas: u32, price: u64) -> Self {
        Self {
            count: self.count + replicas,
            cost: self.cost.saturating_add(price.saturating_mul(replicas.into())),
        }
    }

    fn minus_one(self, price: u64) -> Self {
        Self { count: self.count.saturating_sub(1), cost: self.cost.saturating_sub(price) }
    }

    fn exceeds(self, scaling: &Scaling) -> Option<Limit> {
        if self.count > scaling.max {
            return Some(Limit::Max);
        }
        scaling.budget_per_hour.is_some_and(|budget| self.cost > budget.0).then_some(Limit::Budget)
    }
}
