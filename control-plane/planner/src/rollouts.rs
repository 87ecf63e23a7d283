//! What a rollout asks of both its versions, beyond the replicas for its steps.
//!
//! Without traffic, neither is held, so the model may scale to zero. After the last step, the new version grows to the size
//! of the old one. If there is no room for both, one old replica gives way, and the next when that has a successor.

use crate::facts::{Facts, Model};
use crate::tracks::Track;
use std::collections::BTreeMap;
use std::time::Duration;
use types::admin::rollouts::Supply;
use types::intent::{ReplicaState, Rollout, RolloutState};
use types::{ModelVersion, Monotonic, RegionName};

#[derive(Debug, Clone, Copy)]
pub(crate) struct Progress {
    to: ModelVersion,
    /// The new version has passed all that needs no clients, and has steps left.
    needs_traffic: bool,
    /// It has passed its last step.
    is_ending: bool,
    is_paused: bool,
}

/// For one version in one round. The bounds replace those of its placements.
#[derive(Debug, Default)]
pub(crate) struct Orders {
    pub(crate) is_resting: bool,
    pub(crate) min: BTreeMap<RegionName, u32>,
    pub(crate) max: BTreeMap<RegionName, u32>,
}

/// The end of one rollout.
#[derive(Debug, Default)]
pub(crate) struct Handover {
    /// The most replicas that the old version has had in each region since the last step.
    goals: BTreeMap<RegionName, u32>,
    /// The old version and the new one in the last round.
    supply: [Vec<Supply>; 2],
    drained_at: Monotonic,
}

impl Progress {
    pub(crate) fn new(rollout: &Rollout) -> Option<Self> {
        rollout.is_active().then(|| Self {
            to: rollout.to,
            needs_traffic: rollout.step().is_some() && !rollout.percents.is_empty(),
            is_ending: rollout.step().is_none(),
            is_paused: rollout.state == RolloutState::Paused,
        })
    }
}

impl Model {
    fn is_new(&self) -> bool {
        self.rollout.is_some_and(|rollout| rollout.to == self.version)
    }
}

impl Orders {
    /// `is_idle` says that no version of the model has had a client's request within its idle time.
    pub(crate) fn new(
        model: &Model,
        is_idle: bool,
        handover: Option<&mut Handover>,
        facts: &Facts<'_>,
    ) -> Self {
        let mut orders = Self {
            is_resting: is_idle && model.rollout.is_some_and(|it| it.needs_traffic),
            ..Self::default()
        };
        match handover {
            Some(handover) if model.is_new() => orders.min = handover.goals.clone(),
            Some(handover) if model.is_deployed => orders.max = handover.ceilings(model, facts),
            _ if orders.is_resting && model.is_new() => {
                orders.min = model.pools.keys().map(|it| (it.clone(), 0)).collect()
            }
            _ => {}
        }
        orders
    }
}

impl Handover {
    pub(crate) fn observe(&mut self, model: &Model, supply: &[Supply], now: Monotonic) {
        if model.is_new() {
            self.note_drains(model, now);
            self.supply[1] = supply.to_vec();
        } else if model.is_deployed {
            for old in supply {
                let goal = self.goals.entry(old.region.clone()).or_default();
                *goal = old.serving.max(*goal);
            }
            // A lower `max` applies to the new version too.
            let placement = |region: &RegionName| model.deployment()?.placement(region);
            self.goals.retain(|region, goal| {
                *goal = placement(region).and_then(|it| it.max).unwrap_or(u32::MAX).min(*goal);
                *goal > 0 && placement(region).is_some() && model.pools.contains_key(region)
            });
            self.supply[0] = supply.to_vec();
        }
    }

    /// The most replicas that the old version may have, so that it does not take back the room that it has made.
    fn ceilings(&mut self, old: &Model, facts: &Facts<'_>) -> BTreeMap<RegionName, u32> {
        self.goals.retain(|region, _| !facts.intent.is_region_drained(region));
        let count =
            |region, state| old.pools[region].0.replicas.iter().filter(|it| it.state == state).count() as u32;
        let mut ceilings =
            BTreeMap::from_iter(old.pools.keys().map(|it| (it.clone(), count(it, ReplicaState::Active))));
        self.note_drains(old, facts.now);
        let new = &self.supply[1];
        let is_cramped = new.iter().any(|new| new.lacks_room);
        if !is_cramped && self.goals.iter().all(|(region, goal)| self.serving(0, region) >= *goal) {
            return BTreeMap::new();
        }
        let surplus = |region| {
            i64::from(self.serving(0, region) + self.serving(1, region)) - i64::from(self.goals[region])
        };
        let is_proven = new.iter().any(|new| new.serving > 0) && new.iter().all(|new| new.failures == 0);
        let is_settled = is_proven
            && new.iter().all(|new| new.starting == 0)
            && facts.now.since(self.drained_at) > ROOM_SHOWS_IN;
        let is_halted = facts.is_frozen() || old.rollout.is_some_and(|rollout| rollout.is_paused);
        if is_cramped && is_settled && !is_halted && self.goals.keys().map(surplus).sum::<i64>() >= 0 {
            // A budget is shared, so room in one region may be of use to another.
            let rank =
                |region| (surplus(region), new.iter().any(|new| new.lacks_room && new.region == *region));
            let has_replica = |region: &&RegionName| ceilings.get(*region).is_some_and(|count| *count > 0);
            let region = self.goals.keys().filter(has_replica).max_by_key(|region| rank(*region));
            region.and_then(|region| ceilings.get_mut(region)).into_iter().for_each(|count| *count -= 1);
        }
        ceilings
    }

    fn note_drains(&mut self, model: &Model, now: Monotonic) {
        if model.pools.values().flat_map(|(pool, _)| &pool.replicas).any(|replica| replica.state.is_leaving())
        {
            self.drained_at = now;
        }
    }

    fn serving(&self, version: usize, region: &RegionName) -> u32 {
        self.supply[version].iter().find(|it| it.region == *region).map_or(0, |it| it.serving)
    }
}

/// Whether the planner has to hand these tracks of a model over.
pub(crate) fn is_ending(tracks: &[(&Track, &Model)]) -> bool {
    tracks.iter().any(|(_, model)| model.scaling().is_some() && model.rollout.is_some_and(|it| it.is_ending))
}

/// The agent reports that the GPUs are free, and the new version has its round.
const ROOM_SHOWS_IN: Duration = Duration::from_secs(5);
