//! What a rollout asks of both its versions, beyond the replicas for its steps.
//!
//! Without traffic, neither is held, so the model may scale to zero. After the last step, the new version grows to the size
//! of the old one. If there is no room for both, one old replica gives way, and the next when that has a successor.

use crate::allocate::total_size;
use crate::census::{Health, Member, Site};
use crate::facts::{Facts, Model};
use crate::sites::SiteKey;
use crate::tracks::Track;
use std::collections::BTreeMap;
use std::time::Duration;
use types::admin::rollouts::Supply;
use types::intent::{Placement, Pool, ReplicaState, Rollout, RolloutState};
use types::{ModelName, ModelVersion, Monotonic, RegionName};

#[derive(Debug, Clone, Copy)]
pub(crate) struct Progress {
    to: ModelVersion,
    /// The new version has passed all that needs no clients, and has steps left.
    needs_traffic: bool,
    /// It has passed its last step.
    is_ending: bool,
    is_paused: bool,
    is_undo: bool,
    /// It is rolled back if its version does not serve after this time.
    pub(crate) start_timeout: Duration,
}

/// For one version in one round. The bounds replace those of its placements.
#[derive(Debug, Default)]
pub(crate) struct Orders {
    pub(crate) is_resting: bool,
    /// An old replica has just gone, so a scaler may have capacity again.
    pub(crate) has_new_room: bool,
    /// The size that each region needs.
    pub(crate) min: BTreeMap<RegionName, u32>,
    pub(crate) max: BTreeMap<SiteKey, u32>,
}

/// The end of one rollout.
#[derive(Debug, Default)]
pub(crate) struct Handover {
    /// The greatest size that the old version has had in each region since the last step.
    goals: BTreeMap<RegionName, u32>,
    /// The old version and the new one in the last round.
    supply: [Vec<Supply>; 2],
    drained_at: Monotonic,
    /// An old replica has given way.
    has_begun: bool,
    /// Some replicas of either version do not report, so what looks like a lack of room may be an outage.
    has_silent: [bool; 2],
    /// The old version's replicas in the last round, and whether they were fewer than before.
    old_size: (usize, bool),
}

impl Progress {
    pub(crate) fn new(rollout: &Rollout) -> Option<Self> {
        rollout.is_active().then(|| Self {
            to: rollout.to,
            needs_traffic: rollout.step().is_some() && !rollout.percents.is_empty(),
            is_ending: rollout.step().is_none(),
            is_paused: rollout.state == RolloutState::Paused,
            is_undo: rollout.is_undo(),
            start_timeout: Duration::from_secs(rollout.settings.start_seconds.into()),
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
        name: &ModelName,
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
            Some(handover) if model.is_new() => {
                (orders.min, orders.has_new_room) = (handover.goals.clone(), handover.old_size.1);
            }
            Some(handover) if model.is_deployed => orders.max = handover.ceilings(name, model, facts),
            _ if orders.is_resting && model.is_new() => {
                orders.min = model.pools.keys().map(|it| (it.region.clone(), 0)).collect();
            }
            _ => {}
        }
        orders
    }
}

impl Handover {
    pub(crate) fn observe(&mut self, model: &Model, sites: &[Site<'_>], supply: &[Supply], now: Monotonic) {
        let is_silent = |it: &Member| matches!(it.health, Health::Unknown | Health::Lost);
        let has_silent = sites.iter().flat_map(|site| &site.members).any(is_silent);
        if model.is_new() {
            self.has_silent[1] = has_silent;
            self.note_drains(model, now);
            self.supply[1] = supply.to_vec();
        } else if model.is_deployed {
            self.has_silent[0] = has_silent;
            for old in supply {
                let goal = self.goals.entry(old.region.clone()).or_default();
                *goal = old.size().max(*goal);
            }
            // A lower `max` applies to the new version too.
            self.goals.retain(|region, goal| {
                let placements = model.deployment().into_iter().flat_map(|it| &it.placements);
                let most = |it: &Placement| total_size(it.max.unwrap_or(u32::MAX), model.size(&it.into()));
                let most =
                    placements.filter(|it| it.region == *region).map(most).fold(0, u32::saturating_add);
                *goal = most.min(*goal);
                *goal > 0 && model.pools_in(region).next().is_some()
            });
            self.supply[0] = supply.to_vec();
            let size = model.pools.values().map(|(pool, _)| pool.replicas.len()).sum();
            self.old_size = (size, size < self.old_size.0);
        }
    }

    /// The most replicas that the old version may have, so that it does not take back the room that it has made.
    fn ceilings(&mut self, name: &ModelName, old: &Model, facts: &Facts<'_>) -> BTreeMap<SiteKey, u32> {
        self.goals.retain(|region, _| !facts.intent.is_region_drained(region));
        let active =
            |pool: &Pool| pool.replicas.iter().filter(|it| it.state == ReplicaState::Active).count() as u32;
        let mut ceilings =
            BTreeMap::from_iter(old.pools.iter().map(|(site, (pool, _))| (site.clone(), active(pool))));
        self.note_drains(old, facts.now);
        let new = &self.supply[1];
        let is_cramped = new.iter().any(|new| new.lacks_room);
        let is_halted = self.has_silent.contains(&true)
            || old.rollout.is_some_and(|it| it.is_paused || facts.is_frozen() && !it.is_undo);
        // The old version has to carry the traffic that edges keep away from the new one.
        if is_halted || has_retreated(name, facts) || !is_cramped && !self.has_begun {
            return BTreeMap::new();
        }
        let surplus = |region| {
            i64::from(self.serving(0, region) + self.serving(1, region)) - i64::from(self.goals[region])
        };
        let is_settled = new.iter().all(|new| new.starting == 0 && (new.failures == 0 || new.lacks_room))
            && facts.now.since(self.drained_at) > ROOM_SHOWS_IN;
        if is_cramped && is_settled && self.goals.keys().map(surplus).sum::<i64>() >= 0 {
            // A budget is shared, so room in one region may be of use to another.
            let rank =
                |region| (surplus(region), new.iter().any(|new| new.lacks_room && new.region == *region));
            let has_replica =
                |region: &&RegionName| ceilings.iter().any(|(it, count)| it.region == **region && *count > 0);
            let region = self.goals.keys().filter(has_replica).max_by_key(|region| rank(*region));
            let counts =
                ceilings.iter_mut().filter(|(site, _)| Some(&site.region) == region).map(|(_, count)| count);
            if let Some(count) = counts.max() {
                *count -= 1;
            }
            self.has_begun = true;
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
        self.supply[version].iter().find(|it| it.region == *region).map_or(0, Supply::size)
    }
}

fn has_retreated(model: &ModelName, facts: &Facts<'_>) -> bool {
    let mut trials = facts.edges.values().flat_map(|edge| &edge.evidence).flat_map(|batch| &batch.trials);
    trials.any(|trial| trial.has_retreated && trial.model == *model)
}

/// Whether the planner has to hand these tracks of a model over.
pub(crate) fn is_ending(tracks: &[(&Track, &Model)]) -> bool {
    tracks.iter().any(|(_, model)| model.scaling().is_some() && model.rollout.is_some_and(|it| it.is_ending))
}

/// The agent reports that the GPUs are free, and the new version has its round.
const ROOM_SHOWS_IN: Duration = Duration::from_secs(5);
