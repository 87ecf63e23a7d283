//! Keeps replicas on standby: the warm pool, and one for each residency class that has no other.
//!
//! Edges wake these without asking the control plane, so each counts towards `max` and the budget as if it ran.

use super::Reconciler;
use crate::census::Health;
use crate::headroom::allowed;
use crate::regions::RegionSet;
use types::intent::ReplicaState;

/// What is left to do.
struct Wishes {
    /// The classes without a replica, the strictest first.
    uncovered: Vec<RegionSet>,
    warm: u32,
    /// Of the allocation and the standbys so far.
    count: u32,
    cost: u64,
}

impl Reconciler<'_, '_> {
    pub(super) fn keep_standbys(&mut self) {
        let targets = &self.allocation.targets;
        let cost =
            targets.iter().zip(&self.drafts).map(|(target, draft)| u64::from(*target) * draft.price).sum();
        let mut wishes = Wishes {
            uncovered: self.uncovered(),
            warm: self.scaling.warm,
            count: targets.iter().sum(),
            cost,
        };
        // Those that have just served are the warmest.
        for is_retired in [true, false] {
            for at in self.by_preference(RegionSet::all(self.drafts.len()), None) {
                let draft = &self.drafts[at];
                let candidates = draft.indexes(|replica, member| match is_retired {
                    true => {
                        draft.retired.contains(&replica.name)
                            && draft.pool.scaler.is_none()
                            && !member.is_outdated
                    }
                    false => {
                        matches!(replica.state, ReplicaState::Standby | ReplicaState::Warming)
                            && !draft.retired.contains(&replica.name)
                    }
                });
                for index in candidates {
                    let is_kept = (is_retired || self.can_wake(at, index)) && self.grant(at, &mut wishes);
                    match (is_kept, is_retired) {
                        (true, true) => self.drafts[at].set(index, ReplicaState::Standby, Health::Standby),
                        (false, false) => drop(self.drafts[at].drain(index)),
                        _ => {}
                    }
                }
            }
        }
        self.add_standbys(&mut wishes);
    }

    fn uncovered(&self) -> Vec<RegionSet> {
        let is_shared =
            |at: &usize| self.sites[*at].placement.is_none_or(|placement| placement.tenants.is_empty());
        let residencies =
            self.facts.intent.residencies.iter().map(|regions| Some(&regions[..])).chain([None]);
        let shared =
            residencies.map(|regions| allowed(self.sites, regions).iter().filter(is_shared).collect());
        let reserved = (0..self.sites.len()).filter(|at| !is_shared(at)).map(RegionSet::only);
        let has_any =
            |set: &RegionSet| set.iter().any(|at| self.allocation.targets[at] + self.sites[at].unmanaged > 0);
        let mut sets: Vec<RegionSet> =
            shared.chain(reserved).filter(|set| !set.is_empty() && !has_any(set)).collect();
        sets.sort_unstable_by_key(|set| (set.len(), *set));
        sets.dedup();
        sets
    }

    /// One whose node is full stays while no other has room, since that may change before a request comes.
    fn can_wake(&mut self, at: usize, index: usize) -> bool {
        let (replica, member) = (&self.drafts[at].pool.replicas[index], &self.drafts[at].members[index]);
        let Some(spec) = self.model.spec.as_ref().filter(|_| !member.is_outdated) else { return false };
        match member.health {
            Health::Standby | Health::Asleep if member.age > crate::census::SILENCE_MAX => {
                self.rooms.fits(self.sites[at].region, &replica.nodes, spec) || self.places(at, 1).is_empty()
            }
            Health::Lost | Health::Displaced | Health::Failed => false,
            _ => true,
        }
    }

    /// Whether a standby in this region is wanted and within the limits. If so, it counts from now on.
    fn grant(&self, at: usize, wishes: &mut Wishes) -> bool {
        let (count, cost) = (wishes.count + 1, wishes.cost + self.drafts[at].price);
        let is_granted = self.is_wanted(at, wishes) && self.limit_on(count, cost).is_none();
        if is_granted {
            wishes.uncovered.retain(|set| !set.contains(at));
            (wishes.warm, wishes.count, wishes.cost) = (wishes.warm.saturating_sub(1), count, cost);
        }
        is_granted
    }

    fn is_wanted(&self, at: usize, wishes: &Wishes) -> bool {
        let is_allowed = self.sites[at].placement.is_some_and(|placement| {
            let resting = self.drafts[at].count(&[Health::Standby, Health::Asleep]).saturating_sub(1);
            placement.max.is_none_or(|max| self.allocation.targets[at] + resting < max)
        });
        // Replacements need its part of the limits.
        is_allowed
            && self.waits_for.is_none()
            && (wishes.warm > 0 || wishes.uncovered.iter().any(|set| set.contains(at)))
    }

    fn add_standbys(&mut self, wishes: &mut Wishes) {
        let everywhere = RegionSet::all(self.drafts.len());
        let warm = std::iter::repeat_n(everywhere, wishes.warm as usize);
        for set in wishes.uncovered.clone().into_iter().chain(warm) {
            if !wishes.uncovered.contains(&set) && (set != everywhere || wishes.warm == 0) {
                continue;
            }
            let mut regions = self.by_preference(set, None);
            regions.sort_by_key(|at| std::cmp::Reverse(self.allocation.targets[*at]));
            let is_placed = regions.into_iter().any(|at| self.add_standby(at, wishes));
            if !is_placed && set == everywhere {
                return;
            }
        }
    }

    fn add_standby(&mut self, at: usize, wishes: &mut Wishes) -> bool {
        let ((count, cost), draft) = (self.committed(), &self.drafts[at]);
        let is_full = self.sites[at].placement.and_then(|it| it.max).is_some_and(|max| draft.size() >= max);
        if draft.pool.scaler.is_some() || is_full || self.limit_on(count + 1, cost + draft.price).is_some() {
            return false;
        }
        // The first start shows that the settings work, how long it takes, and may download the weights.
        let warms = self.scaling.warm > 0 || self.memory.sizing.start.is_zero();
        let Some(nodes) = self.places(at, 1).pop().filter(|_| self.grant(at, wishes)) else { return false };
        self.add(at, nodes, if warms { ReplicaState::Warming } else { ReplicaState::Standby });
        true
    }
}
