//! Drains the replicas that are not needed, and those that replacements take over from.

use super::{Draft, Obstacle, Reconciler, Tally};
use crate::census::{Health, Member};
use crate::peers::Doubt;
use crate::sites::{ROUNDING, SiteSet};
use std::time::Duration;
use types::intent::ReplicaState;

/// A replica that serves, and could go.
#[derive(Debug, Clone, Copy)]
enum Victim {
    Member(usize),
    /// KEDA chooses.
    Any,
}

impl Reconciler<'_, '_> {
    pub(super) fn shrink(&mut self) {
        let mut serving: Vec<u32> = self.drafts.iter().map(Draft::serving).collect();
        let mut allowance = self.allowance(serving.iter().sum());
        // Replicas that return with their region may exceed `max` until they serve again.
        let mut staying = Tally { count: serving.iter().sum(), ..self.tally(Draft::staying) };
        for at in 0..self.drafts.len() {
            let over_max = self.drafts[at].capacity().saturating_sub(self.drafts[at].max) as usize;
            for (nth, victim) in self.drafts[at].surplus().into_iter().enumerate() {
                let is_forced = staying.exceeds(&self.scaling).is_some();
                let is_paced = !is_forced && nth >= over_max && !self.drafts[at].is_outdated(victim);
                let may_go = is_forced || self.is_spare(at, &serving) && (!is_paced || allowance > 0);
                if !may_go || !self.drafts[at].retire(victim) {
                    break;
                }
                if is_paced {
                    (allowance, self.memory.shrunk_at) = (allowance - 1, Some(self.facts.now));
                }
                (serving[at], staying) = (serving[at] - 1, staying.minus_one(self.drafts[at].price));
            }
        }
    }

    /// How many replicas may go because the demand has fallen. Few do at a time, so that a wrong estimate shows before
    /// much is gone.
    fn allowance(&self, serving: u32) -> u32 {
        if self.is_held() && (self.scaling.fixed.is_none() || self.model.rollout.is_some()) {
            return 0;
        }
        if self.scaling.fixed.is_some() || self.drafts.iter().all(|draft| draft.target == 0) {
            return u32::MAX;
        }
        let interval = self.memory.sizing.scale_down / 5;
        let is_due = self.memory.shrunk_at.is_none_or(|at| self.facts.now.since(at) >= interval);
        if is_due { (serving / 10).max(1) } else { 0 }
    }

    /// Whether the replicas that serve are enough without one of this site, for every class that uses it.
    fn is_spare(&self, at: usize, serving: &[u32]) -> bool {
        let own = [SiteSet::only(at), self.sites[at].region, self.everywhere()];
        let mut sets = self.allocation.sets.iter().chain(&own).filter(|set| set.contains(at));
        let left = |set: &SiteSet| {
            set.sum(|it| f64::from(serving[it]) * self.drafts[it].weight) - self.drafts[at].weight
        };
        sets.all(|set| left(set) + ROUNDING >= self.weigh(*set, |draft| draft.target))
    }

    /// Gives up one replica that serves if a needed one can only start in its place. The next follows when that one
    /// serves, so settings that do not work cost one replica.
    pub(super) fn make_room(&mut self) {
        let (now, serving) = (self.facts.now, self.tally(Draft::serving).count);
        for at in 0..self.drafts.len() {
            if self.awaits_room(at) {
                self.drafts[at].memory.room_awaited_at = Some(now);
            }
        }
        // A GPU is not free as soon as its replica has gone.
        self.memory.made_room.take_if(|(at, before)| serving >= *before || now.since(*at) > ROOM_USED_IN);
        let is_stuck = self.drafts.iter().any(|draft| draft.obstacle.is_some())
            && self.drafts.iter().all(Draft::is_settled)
            && self.memory.made_room.is_none();
        if !is_stuck || !self.is_pressing() {
            return;
        }
        for at in 0..self.drafts.len() {
            if self.victim_in_the_way(at).is_some_and(|victim| self.drafts[at].remove(victim)) {
                self.memory.made_room = Some((now, serving));
                return;
            }
        }
    }

    /// Whether a replica that waits for nodes will fit once those that are leaving, of any model, have gone.
    fn awaits_room(&mut self, at: usize) -> bool {
        let site = &self.sites[at];
        self.drafts[at].obstacle == Some(Obstacle::Nodes)
            && site.spec.is_some_and(|spec| {
                self.rooms.fits_somewhere(&site.key.region, spec, |guest| guest.state.is_leaving())
                    && !self.rooms.fits_somewhere(&site.key.region, spec, |_| false)
            })
    }

    fn victim_in_the_way(&mut self, at: usize) -> Option<Victim> {
        let (draft, spec) = (&self.drafts[at], self.sites[at].spec?);
        let has_surplus = draft.up_to_date() > draft.target && !self.is_held();
        let is_unwanted =
            |victim: &Victim| draft.is_outdated(*victim) && draft.is_worth_a_gap(*victim) || has_surplus;
        let mut victims = draft.victims().into_iter().filter(is_unwanted);
        if self.holds_up(at) {
            // Standbys go first.
            let has_standbys = self.drafts.iter().any(|draft| draft.count(Member::is_reserve) > 0);
            return victims.next().filter(|_| !has_standbys || draft.obstacle == Some(Obstacle::RegionMax));
        }
        let is_room_due = draft.memory.room_awaited_at.is_some_and(|at| draft.now.since(at) <= GPU_FREED_IN);
        if draft.obstacle != Some(Obstacle::Nodes) || is_room_due {
            return None;
        }
        victims.find(|victim| match victim {
            Victim::Member(index) => {
                self.rooms.fits_in_place_of(&draft.site.key.region, &draft.members[*index].replica, spec)
            }
            Victim::Any => false,
        })
    }
}

impl Draft<'_> {
    /// Cancels the starts that are no longer needed, the latest first. `kept` replicas stay even beyond its target.
    ///
    /// One that another model has given way to goes only over a limit, where one that serves would go in its place.
    pub(super) fn cancel_starts(&mut self, kept: u32, is_over_limit: bool) {
        let is_forced = is_over_limit || self.staying() > self.max;
        let mut surplus = self.up_to_date().saturating_sub(self.target.max(kept));
        if !self.is_assumed_to_serve() && !self.is_frozen {
            let unborn = surplus.min(self.unborn());
            self.ask_for(-unborn.cast_signed());
            surplus -= unborn;
        }
        for index in
            self.indexes(|member| member.is(ReplicaState::Active, Health::Starting)).into_iter().rev()
        {
            if self.members[index].is_outdated {
                self.drain(index);
            } else if surplus > 0 && (is_forced || !self.is_new_heir(index)) && self.drain(index) {
                surplus -= 1;
            }
        }
    }

    /// Whether no replica is about to come or go, and no replacement has failed.
    fn is_settled(&self) -> bool {
        let is_leaving = !self.is_frozen && self.count_of(&[Health::Draining, Health::Gone]) > 0;
        let has_trouble =
            self.memory.setback.is_some() || self.count_of(&[Health::Stalled, Health::Failing]) > 0;
        self.starting() == 0 && !is_leaving && !(has_trouble && self.outdated() > 0)
    }

    fn surplus(&self) -> Vec<Victim> {
        let surplus = self.capacity().saturating_sub(self.target) as usize;
        if surplus == 0 {
            return Vec::new();
        }
        // It is no part of the target, which only counts replicas with the current settings.
        let stays = |index: &usize| {
            self.members[*index].is_relied_on && self.members[*index].is_outdated && self.target > 0
        };
        let (kept, mut victims): (Vec<_>, Vec<_>) =
            self.victims().into_iter().partition(|it| matches!(it, Victim::Member(index) if stays(index)));
        victims.retain(|it| !matches!(it, Victim::Member(index) if self.is_new_heir(*index)));
        victims.truncate(surplus.saturating_sub(kept.len()));
        victims
    }

    /// Whether another model has given way to it, and it has not yet served for as long as it took to start. Its GPUs
    /// must not change hands again so soon.
    fn is_new_heir(&self, index: usize) -> bool {
        let member = &self.members[index];
        let is_young = member.health == Health::Starting
            || self.memory.starts.usual().is_some_and(|start| member.age < start);
        !member.replica.gpus_from.is_empty() && is_young && self.target > 0 && !member.is_outdated
    }

    /// In the order in which they go: outdated ones, then the emptiest.
    fn victims(&self) -> Vec<Victim> {
        if self.is_assumed_to_serve() {
            return vec![Victim::Any; self.unborn() as usize];
        }
        let mut victims = self.indexes(|member| member.is(ReplicaState::Active, Health::Serving));
        victims.reverse();
        if !self.removes_last {
            victims.sort_by_key(|index| {
                let Member { is_outdated, is_relied_on, load, .. } = &self.members[*index];
                (*is_relied_on, !is_outdated, load.running + load.queued)
            });
        }
        victims.into_iter().map(Victim::Member).collect()
    }

    fn is_outdated(&self, victim: Victim) -> bool {
        matches!(victim, Victim::Member(index) if self.members[index].is_outdated)
    }

    /// Whether an outdated replica may go before its successor starts.
    fn is_worth_a_gap(&self, victim: Victim) -> bool {
        let Victim::Member(index) = victim else { return true };
        match self.members[index].doubt {
            None | Some(Doubt::FailsOften) => true,
            Some(Doubt::Slow) => self.serving() > 1,
            Some(Doubt::AllFail) => false,
        }
    }

    /// Removes a replica that may go on standby instead.
    fn retire(&mut self, victim: Victim) -> bool {
        let is_removed = self.remove(victim);
        if let Victim::Member(index) = victim
            && self.pool.scaler.is_none()
            && !self.is_outdated(victim)
            // The workers of a group cannot tell when its leader has drained, and would stop under its requests.
            && self.members[index].replica.nodes.len() == 1
        {
            self.retired.push(index);
        }
        is_removed
    }

    /// Returns false if its scaler cannot do that now.
    fn remove(&mut self, victim: Victim) -> bool {
        match victim {
            // It would be paid for, and serve nothing.
            _ if self.scaler_min > 0 && self.staying() <= self.scaler_min => false,
            Victim::Member(index) => self.drain(index),
            Victim::Any if self.is_frozen => false,
            Victim::Any => {
                self.ask_for(-1);
                true
            }
        }
    }
}

/// After this time another replica may go, since one can be too small or too cheap to make enough room.
const ROOM_USED_IN: Duration = Duration::from_secs(600);
/// A driver frees the memory of a GPU some seconds after its process has ended.
const GPU_FREED_IN: Duration = Duration::from_secs(30);
