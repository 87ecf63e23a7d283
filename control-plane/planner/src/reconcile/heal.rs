//! Follows what has happened to replicas, and removes those that are broken.

use super::{Draft, Reconciler};
use crate::census::{Health, Member};
use crate::memory::{Lack, Memory};
use crate::sites::ROUNDING;
use std::time::Duration;
use types::intent::{ReplicaState, Scaler};

impl Draft<'_> {
    /// Completes what earlier rounds and edges have begun. That happens even during a pause.
    pub(super) fn settle(&mut self, memory: &mut Memory) {
        self.members.retain(|member| {
            // No agent will say that a lost replica has drained.
            let is_gone =
                member.health == Health::Gone || member.replica.state.is_leaving() && is_given_up(member);
            !is_gone || member.replica.external.is_some()
        });
        let may_be_awaited = memory.waiting > 0 && self.serving() == 0;
        for member in &mut self.members {
            if member.is_woken {
                member.replica.state = ReplicaState::Active;
                memory.woken_at = Some(self.now);
            } else if member.is(ReplicaState::Warming, Health::Serving) && !may_be_awaited {
                member.set(ReplicaState::Standby, Health::Standby);
            }
        }
    }

    pub(super) fn remove_failed(&mut self) {
        let timeout = self.site.start_timeout();
        let stall_timeout = self.memory.stall_timeout(timeout);
        let has_pods = matches!(self.pool.scaler, Some(Scaler::Kubernetes(_)));
        let has_failed = |member: &Member| match member.health {
            // It has died or hangs, and has had the time to start again.
            Health::Stalled if self.is_odd_one(member) => member.age > stall_timeout,
            // Probably `port`, `secret` or the network is wrong. Another pod would be no better, and others may use it.
            Health::Stalled if has_pods && !member.is_held_up => member.is_outdated,
            Health::Stalled => member.age > timeout || member.is_outdated,
            health => health == Health::Failed,
        };
        for index in self.indexes(has_failed).into_iter().rev() {
            self.give_up(index);
        }
    }

    /// A replica that has never worked is a failed start. The last one stays, so that clients can prove the test wrong.
    pub(super) fn remove_unproven(&mut self) {
        for index in self.indexes(|member| member.health == Health::Failing).into_iter().rev() {
            self.memory.failed_on(&self.members[index].replica.nodes);
            let is_needed = self.members[index].replica.state == ReplicaState::Active
                && !self.memory.has_fallback
                && self.serving() == 0
                && self.count_of(&[Health::Failing]) == 1;
            if !self.members[index].has_served && (!is_needed || self.members[index].is_outdated) {
                self.give_up(index);
            }
        }
    }

    /// The brake: if all fail alike, the cause may be their settings or a false alarm. So replacements come one at a time
    /// until one works.
    pub(super) fn starts_max(&self) -> u32 {
        let fails = self.count(|member| member.health == Health::Failing && !member.is_outdated) > 0;
        if fails && self.working() == 0 { 1_u32.saturating_sub(self.starting()) } else { u32::MAX }
    }

    /// Without room for both, failing replicas go before their successors start: one, and then as many as have worked.
    fn replace_failing_in_place(&mut self) {
        let changing = self.starting() + self.count_of(&[Health::Draining, Health::Gone]);
        let most = if self.barrier.is_some() { 0 } else { self.working().max(1).saturating_sub(changing) };
        let is_due = |it: &Member| it.health == Health::Failing && (it.has_served || it.age >= UNPROVEN_KEPT);
        for index in self.indexes(is_due).into_iter().rev().take(most as usize) {
            if self.members[index].has_served {
                self.drain(index)
            } else {
                self.give_up(index)
            };
        }
    }

    /// The replicas that show that the current settings work.
    fn working(&self) -> u32 {
        self.count(|member| member.is(ReplicaState::Active, Health::Serving) && !member.is_outdated)
    }

    /// Whether a pod or a server is at fault itself, since it has served or others like it do.
    fn is_odd_one(&self, member: &Member) -> bool {
        member.replica.nodes.is_empty() && !member.is_held_up && (member.has_served || self.serving() > 0)
    }

    /// The brake: a false alarm for all GPUs must not empty a pool. Replacements start at once, and a replica goes
    /// before they serve only while two thirds of the pool stay.
    pub(super) fn evict_from_faulty_gpus(&mut self) {
        let faulty = self.indexes(|member| member.health == Health::FaultyGpu);
        if faulty.is_empty() {
            return;
        }
        let mut serving = self.serving() + faulty.len() as u32;
        let kept = (self.memory.size_before_evictions(serving, self.now) * 2 / 3).max(1);
        for index in faulty {
            if serving > kept && self.drain(index) {
                serving -= 1;
            }
        }
    }

    /// Lets no replica start after a setback, or while starts are stalled for a reason that is not one node's.
    pub(super) fn hold_off(&mut self) {
        let stalled: Vec<&Member> = self.members.iter().filter(|it| it.health == Health::Stalled).collect();
        stalled.iter().for_each(|member| self.memory.failed_on(&member.replica.nodes));
        let stall = stalled.iter().find(|member| !self.is_odd_one(member)).filter(|first| {
            self.pool.scaler.is_some()
                || stalled.iter().any(|other| other.replica.nodes != first.replica.nodes)
        });
        let setback = self.memory.setback.as_ref().zip(self.memory.retry_in(self.now));
        let setback =
            setback.map(|(setback, left)| format!("{}; next try in {} s", setback.why, left.as_secs() + 1));
        self.barrier = self.barrier.take().or(stall.map(|member| member.trouble())).or(setback);
    }

    /// Edges may still reach a lost replica, so it stays until the others are enough, or an operator has given it up.
    fn write_off_lost(&mut self, are_others_enough: bool) {
        let is_unwanted = |member: &Member| member.is_displaced || self.site.placement.is_none();
        let is_due = |it: &Member| {
            it.health == Health::Lost && is_unwanted(it) || are_others_enough && is_given_up(it)
        };
        for index in self.indexes(is_due).into_iter().rev() {
            self.drain(index);
        }
    }

    /// Drains a replica that does not start, and remembers where that was.
    fn give_up(&mut self, index: usize) -> bool {
        let member = self.members[index].clone();
        let is_drained = self.drain(index);
        if is_drained && !member.is_outdated {
            // A rollout leaves out a kind that lacks capacity, so a pod that crashes there must not count as that.
            let is_broken = self.memory.has_fallback && member.is_held_up && !member.lacks_node;
            let lacks_capacity = member.health == Health::Stalled
                && self.pool.scaler.is_some()
                && !self.is_odd_one(&member)
                && !is_broken;
            self.memory.set_back(
                member.trouble(),
                if lacks_capacity { Lack::Capacity } else { Lack::Start },
                self.now,
            );
            self.memory.failed_on(&member.replica.nodes);
        }
        is_drained
    }
}

impl Reconciler<'_, '_> {
    /// Removes replicas that are no capacity, once nothing is gained by waiting for them or a limit demands it.
    pub(super) fn remove_useless(&mut self) {
        let is_old = |member: &Member| member.is(ReplicaState::Active, Health::Serving) && member.is_outdated;
        let serving = self.weigh(self.everywhere(), Draft::serving);
        let wanted = self.weigh(self.everywhere(), |draft| draft.target) - ROUNDING;
        let is_met = serving >= wanted && self.allocation.shortfall.is_none();
        // Otherwise a stalled replica may still become the replacement of an outdated one.
        let is_met_by_new =
            is_met && serving - self.weigh(self.everywhere(), |draft| draft.count(is_old)) >= wanted;
        let mut staying = self.tally(Draft::staying);
        let intent = self.facts.intent;
        for at in 0..self.drafts.len() {
            let is_in_the_way = self.holds_up(at) && self.is_pressing();
            let node_wait = self.node_wait(at);
            let awaits_node = |member: &Member| member.lacks_node && member.age < node_wait;
            let draft = &mut self.drafts[at];
            draft.write_off_lost(is_met && self.memory.is_complete);
            if is_in_the_way || draft.no_room.is_some() && self.allocation.shortfall.is_some() {
                draft.replace_failing_in_place();
            }
            let is_over_max = draft.staying() > draft.max;
            for index in (0..draft.members.len()).rev() {
                let is_forced = staying.exceeds(&self.scaling).is_some();
                // Such a replica serves nobody, and its GPUs may be the only ones for its replacement.
                let is_drained_alone = || {
                    !intent.is_region_drained(&draft.site.key.region)
                        && intent.is_drained(&draft.pool.node(&draft.members[index].replica.name))
                };
                let is_removed = match draft.members[index].health {
                    Health::Failing if is_met || is_forced => draft.drain(index),
                    Health::Stalled if is_in_the_way || is_forced => draft.give_up(index),
                    Health::Stalled if is_met_by_new && !awaits_node(&draft.members[index]) => {
                        draft.give_up(index)
                    }
                    Health::Displaced if is_met || is_in_the_way || is_forced => draft.drain(index),
                    Health::Displaced if draft.members[index].is_outdated => draft.drain(index),
                    Health::Displaced if draft.no_room.is_some() && is_drained_alone() => draft.drain(index),
                    Health::FaultyGpu if is_met || is_forced || is_over_max => draft.drain(index),
                    _ => false,
                };
                if is_removed {
                    staying = staying.minus_one(draft.price);
                }
            }
        }
    }
}

fn is_given_up(member: &Member) -> bool {
    member.health == Health::Lost && member.age > GIVEN_UP_AFTER
}

/// Long enough for a client's request that no test resembles, such as one for speech.
const UNPROVEN_KEPT: Duration = Duration::from_secs(60);
/// A host that reboots is back sooner.
pub(super) const GIVEN_UP_AFTER: Duration = Duration::from_secs(600);
