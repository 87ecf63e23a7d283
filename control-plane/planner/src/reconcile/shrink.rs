//! Drains the replicas that are not needed, and those that replacements have taken over from.

use super::Reconciler;
use super::heal::{GIVEN_UP_AFTER, NO_CAPACITY};
use crate::allocate::Limit;
use crate::census::{Health, Member};
use crate::regions::RegionSet;
use types::intent::{Replica, ReplicaState};

impl Reconciler<'_, '_> {
    pub(super) fn shrink(&mut self) {
        for at in 0..self.drafts.len() {
            self.cancel_starts(at);
            self.remove_useless(at);
        }
        let (now, interval) = (self.facts.now, self.memory.sizing.scale_down / 5);
        let serving: u32 = self.drafts.iter().map(super::Draft::serving).sum();
        let is_due = self.memory.shrunk_at.is_none_or(|at| now.since(at) >= interval);
        let is_ordered =
            self.scaling.fixed.is_some() || self.allocation.targets.iter().all(|target| *target == 0);
        // Gradually, so that a wrong estimate shows before much is gone.
        let mut allowance = if is_ordered { u32::MAX } else { u32::from(is_due) * (serving / 10).max(1) };
        let mut is_stuck = self.is_stuck();
        let mut serving: Vec<u32> = self.drafts.iter().map(super::Draft::serving).collect();
        let (mut count, mut cost) = self.staying();
        for at in 0..self.drafts.len() {
            let surplus = (self.drafts[at].usable() + self.drafts[at].outdated())
                .saturating_sub(self.allocation.targets[at]);
            for victim in self.victims(at).into_iter().take(surplus as usize) {
                let is_outdated = victim.is_some_and(|index| self.drafts[at].members[index].is_outdated);
                let is_forced = self.limit_on(count, cost).is_some();
                if self.is_spare(at, &serving) && (is_outdated || allowance > 0) {
                    if !is_outdated {
                        (allowance, self.memory.shrunk_at) = (allowance - 1, Some(now));
                    }
                } else if !is_forced && !std::mem::take(&mut is_stuck) {
                    break;
                }
                let draft = &mut self.drafts[at];
                match victim {
                    Some(index) if draft.drain(index) => {
                        draft.retired.push(draft.pool.replicas[index].name.clone())
                    }
                    Some(_) => break,
                    None => draft.ask_for(-1),
                }
                (serving[at], count, cost) = (serving[at] - 1, count - 1, cost - draft.price);
            }
        }
    }

    fn cancel_starts(&mut self, at: usize) {
        let draft = &mut self.drafts[at];
        let mut surplus = draft.usable().saturating_sub(self.allocation.targets[at]);
        if !draft.is_opaque() && !draft.is_frozen {
            let unborn = surplus.min(draft.unborn());
            draft.ask_for(-unborn.cast_signed());
            surplus -= unborn;
        }
        let is_starting = |it: &Replica, member: &Member| {
            it.state == ReplicaState::Active && member.health == Health::Starting
        };
        for index in draft.indexes(is_starting).into_iter().rev() {
            if draft.members[index].is_outdated {
                draft.drain(index);
            } else if surplus > 0 && draft.drain(index) {
                surplus -= 1;
            }
        }
    }

    /// Removes replicas that are no capacity, once nothing is gained by waiting for them.
    fn remove_useless(&mut self, at: usize) {
        let serving: u32 = self.drafts.iter().map(super::Draft::serving).sum();
        let are_replaced = serving >= self.allocation.targets.iter().sum();
        let is_met = are_replaced && self.allocation.shortfall.is_none();
        let is_in_the_way = matches!(self.waits_for, Some(Limit::Max | Limit::Budget));
        let is_unwanted = self.sites[at].placement.is_none();
        let is_useless = |_: &Replica, member: &Member| match member.health {
            Health::Displaced => is_met || is_in_the_way || is_unwanted && are_replaced,
            Health::Stalled => is_met || is_in_the_way || member.is_outdated,
            // Edges may still reach it, although the control plane does not.
            Health::Lost => is_met && member.age > GIVEN_UP_AFTER,
            _ => false,
        };
        for index in self.drafts[at].indexes(is_useless).into_iter().rev() {
            let (why, now, member) =
                (self.trouble(at, index), self.facts.now, &self.drafts[at].members[index]);
            let (health, is_outdated) = (member.health, member.is_outdated);
            if self.drafts[at].drain(index) && health == Health::Stalled && !is_outdated {
                self.site_memory(at).set_back(why, NO_CAPACITY, now);
            }
        }
        // No agent will say that they have drained.
        self.drafts[at].retain(|replica, member| {
            replica.external.is_some()
                || !replica.state.is_leaving()
                || member.health != Health::Lost
                || member.age <= GIVEN_UP_AFTER
        });
    }

    /// The replicas that serve, in the order in which they go: outdated ones, then the emptiest. `None` stands for one
    /// that the scaler chooses.
    fn victims(&self, at: usize) -> Vec<Option<usize>> {
        let draft = &self.drafts[at];
        if draft.is_frozen {
            return Vec::new();
        }
        if draft.is_opaque() {
            return vec![None; draft.unborn() as usize];
        }
        let mut victims =
            draft.indexes(|it, member| it.state == ReplicaState::Active && member.health == Health::Serving);
        victims.reverse();
        if !draft.removes_last {
            victims.sort_by_key(|index| {
                let Member { is_outdated, load, .. } = &draft.members[*index];
                (!is_outdated, load.running.saturating_add(load.queued))
            });
        }
        victims.into_iter().map(Some).collect()
    }

    /// Whether the replicas that serve are enough without one of this region, for every class that uses it.
    fn is_spare(&self, at: usize, serving: &[u32]) -> bool {
        let own = [RegionSet::only(at), RegionSet::all(serving.len())];
        let mut sets = self.allocation.sets.iter().chain(&own).filter(|set| set.contains(at));
        sets.all(|set| set.sum(|at| serving[at]) > set.sum(|at| self.allocation.targets[at]))
    }

    /// Whether a replica that is needed can start only after one that serves has gone. A mere preference for another
    /// region is not worth that.
    fn is_stuck(&self) -> bool {
        let is_moving = |draft: &super::Draft| {
            draft.starting() + draft.count(&[Health::Draining, Health::Standby, Health::Asleep]) > 0
        };
        let has = |at: usize| self.drafts[at].usable();
        let lacks = |set: &RegionSet| set.sum(has) < set.sum(|at| self.allocation.targets[at]);
        let is_below_min = |at: usize| {
            self.sites[at].placement.is_some_and(|it| has(at) < it.min.min(self.allocation.targets[at]))
        };
        let everywhere = RegionSet::all(self.drafts.len());
        self.waits_for.is_some()
            && !self.drafts.iter().any(is_moving)
            && (self.allocation.sets.iter().chain([&everywhere]).any(lacks)
                || everywhere.iter().any(is_below_min))
    }

    /// The number and the cost of the replicas that are capacity.
    fn staying(&self) -> (u32, u64) {
        self.drafts.iter().fold((0, 0), |(count, cost), draft| {
            let replicas = draft.usable() + draft.outdated();
            (count + replicas, cost + u64::from(replicas) * draft.price)
        })
    }
}
