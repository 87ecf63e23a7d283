//! Which replicas a model can spare for another, and what it loses with each.
//!
//! A model keeps its `min`, its headroom, and a replica for each class that has traffic. Against the same priority it also
//! keeps what its present load needs, so it has no reason to take a GPU back.

use super::Planned;
use crate::census::{DRAIN_AWAITED_MAX, Health, Member, Site};
use crate::facts::Facts;
use crate::memory::{CLIENTS_LEFT_AFTER, Memory};
use crate::sites::{ROUNDING, SiteSet};
use std::cmp::Reverse;
use std::time::Duration;
use types::intent::{Pool, Replica, ReplicaState, Scaling};
use types::{ModelName, RegionName};

/// A model that may give way to one particular other.
pub(super) struct Giver<'a> {
    pub(super) planned: &'a Planned<'a>,
    memory: &'a Memory,
    scaling: Scaling,
    /// The other has a higher priority.
    is_outranked: bool,
    /// How long a replica must have served. With its own start that makes two, so that GPUs do not mostly start engines.
    served_min: Duration,
    loads: Vec<(SiteSet, f64)>,
    /// The replicas that serve at each site.
    serving: Vec<u32>,
}

/// A replica that could give way.
#[derive(Clone, Copy)]
pub(super) struct Spare<'a> {
    pub(super) giver: &'a Giver<'a>,
    /// Its index among the giver's sites.
    site: usize,
    member: &'a Member,
}

/// What a model loses with a replica. The least goes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Loss {
    kind: LossKind,
    priority: u32,
    /// How full the replicas that are left would be.
    load_percent: u32,
    idle: Reverse<Duration>,
    /// The new replica has to wait for these.
    requests: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum LossKind {
    /// It is on standby, or drains anyway.
    Nothing,
    /// The planner would soon remove it.
    Surplus,
    /// It is kept for a peak, or for a request that may come.
    Margin,
    /// Requests will wait without it.
    Service,
}

impl<'a> Giver<'a> {
    /// `None` if it gives that model nothing.
    pub(super) fn new(
        planned: &'a Planned<'a>,
        memory: &'a Memory,
        (taker, takers): (&Planned<'_>, &Memory),
    ) -> Option<Self> {
        let model = planned.model;
        let scaling = planned
            .scaling
            .filter(|it| !it.paused && it.fixed.is_none() && it.priority <= taker.priority())?;
        if planned.track.model == taker.track.model
            || model.rollout.is_some()
            || model.is_prefill
            || !memory.is_complete
        {
            return None;
        }
        let mut loads = memory.present_loads(&planned.sites);
        // The lines of batches, and the requests of edges that do not report, show only at the engines.
        if loads.is_empty() && memory.idle < CLIENTS_LEFT_AFTER {
            loads.push((SiteSet::all(planned.sites.len()), memory.occupied.get() / memory.sizing.slots));
        }
        let serving = planned
            .sites
            .iter()
            .map(|site| site.members.iter().filter(|it| serves(it)).count() as u32)
            .collect();
        let start = memory.sizing.start;
        let served_min = (2 * start.max(takers.sizing.start)).saturating_sub(start);
        Some(Self {
            planned,
            memory,
            scaling,
            is_outranked: scaling.priority < taker.priority(),
            served_min,
            loads,
            serving,
        })
    }

    pub(super) fn spares(&'a self, region: &RegionName) -> Vec<Spare<'a>> {
        let mut spares = Vec::new();
        for (site, Site { key, members, .. }) in self.planned.sites.iter().enumerate() {
            let on_agents =
                members.iter().filter(|it| key.region == *region && it.replica.external.is_none());
            spares.extend(
                on_agents
                    .map(|member| Spare { giver: self, site, member })
                    .filter(|it| it.loss(&[]).is_some()),
            );
        }
        spares
    }
}

impl<'a> Spare<'a> {
    pub(super) fn replica(&self) -> &'a Replica {
        &self.member.replica
    }

    pub(super) fn model(&self) -> &'a ModelName {
        &self.giver.planned.track.model
    }

    pub(super) fn pool(&self) -> Option<&'a Pool> {
        self.giver.planned.sites[self.site].pool()
    }

    /// An agent that cannot divide GPUs is too old to know of giving way, and ends requests after `drain_seconds`.
    pub(super) fn keeps_its_streams(&self, facts: &Facts<'_>) -> bool {
        let node = self.pool().zip(self.replica().nodes.first()).map(|(pool, node)| pool.node(node));
        let inventory = node.and_then(|node| facts.nodes.get(&node));
        self.member.load.running + self.member.load.queued == 0
            || inventory.is_some_and(|it| it.gpus.iter().all(|gpu| gpu.is_divisible))
    }

    /// What its model loses if it goes in addition to the `taken` ones. `None` if it must stay.
    pub(super) fn loss(&self, taken: &[Self]) -> Option<Loss> {
        let (giver, member) = (self.giver, self.member);
        let (kind, load) = match member.replica.state {
            _ if member.is_woken => return None,
            ReplicaState::Active if member.health == Health::Serving && member.age >= giver.served_min => {
                self.loss_of_capacity(taken)?
            }
            ReplicaState::Active => return None,
            ReplicaState::Draining if member.age > DRAIN_AWAITED_MAX => return None,
            // Requests that have found no other replica may already wait for it.
            ReplicaState::Warming if giver.memory.waiting > 0 => return None,
            ReplicaState::Warming
            | ReplicaState::Standby
            | ReplicaState::Draining
            | ReplicaState::Stopping => (LossKind::Nothing, 0.0),
        };
        Some(Loss {
            kind,
            priority: giver.scaling.priority,
            load_percent: (100.0 * load) as u32,
            idle: Reverse(giver.memory.idle),
            requests: member.load.running + member.load.queued,
        })
    }

    /// With the share of the capacity that would then be busy.
    fn loss_of_capacity(&self, taken: &[Self]) -> Option<(LossKind, f64)> {
        let Giver { planned: Planned { track, model, sites, targets, .. }, memory, scaling, .. } = self.giver;
        let left = |at: usize| {
            let is_here = |it: &&Self| it.giver.planned.track == *track && it.site == at && serves(it.member);
            self.giver.serving[at] - taken.iter().chain([self]).filter(is_here).count() as u32
        };
        let weight = |at: usize| memory.weight(model, &sites[at].key);
        // A replica is no surplus while its successor elsewhere still starts.
        let meets_targets = |set: SiteSet| {
            set.sum(|at| (f64::from(left(at)) - f64::from(targets[at])) * weight(at)) >= -ROUNDING
        };
        let is_surplus = [SiteSet::only(self.site), sites[self.site].region, SiteSet::all(sites.len())]
            .into_iter()
            .all(meets_targets);
        let keeps_minimum = SiteSet::all(sites.len()).sum(left) >= scaling.min
            && left(self.site) >= sites[self.site].placement.map_or(0, |placement| placement.min);
        // Prompts would pass unchecked or fail for as long as the other model has traffic. A tenant may use only this region.
        let is_last_of_guard = model.is_guard && sites[self.site].region.sum(left) == 0;
        let is_reserved =
            self.pool().is_some_and(|pool| pool.reserved_slots.contains_key(&self.replica().name));
        if !keeps_minimum || is_last_of_guard || is_reserved && !is_surplus || scaling.headroom && !is_surplus
        {
            return None;
        }
        let mut busy: f64 = 0.0;
        for (set, load) in self.giver.loads.iter().filter(|(set, _)| set.contains(self.site)) {
            let capacity = set.sum(|at| f64::from(left(at) + sites[at].unmanaged) * weight(at));
            if capacity == 0.0 {
                return None;
            }
            busy = busy.max(load / capacity);
        }
        if busy > BUSY_MAX * memory.sizing.utilization {
            return self.giver.is_outranked.then_some((LossKind::Service, busy));
        }
        Some((if is_surplus { LossKind::Surplus } else { LossKind::Margin }, busy))
    }
}

fn serves(member: &Member) -> bool {
    member.is(ReplicaState::Active, Health::Serving)
}

/// A model takes a GPU only when it is more than full. The gap keeps two models from taking turns.
const BUSY_MAX: f64 = 0.9;
