//! What must hold whichever part lies. Each check compares what Rhumb does with what is really so.

use super::world::{Flaw, MIN, World};
use rollout::tally::Draw;
use std::collections::BTreeMap;
use types::intent::RolloutState;
use types::{ModelVersion, NodeKey, RegionName};

#[derive(Default)]
pub struct Promises {
    disturbed_at: u64,
    /// When the fatal prompt at each edge has ended an engine.
    crashes: BTreeMap<NodeKey, Vec<u64>>,
    /// For a version that fails at an edge: since when, and the conversations that it and the old one have got after that.
    failing: BTreeMap<Trial, (u64, [u32; 2])>,
    failures: BTreeMap<Trial, u32>,
    /// The replicas that worked before one was removed in a shortage, until they are as many again.
    owed: Option<usize>,
    /// When each version was first flawed.
    flawed_at: BTreeMap<ModelVersion, u64>,
    was_rolling_out: bool,
}

/// An edge keeps the regions of a rollout apart.
type Trial = (NodeKey, RegionName, ModelVersion);

impl Promises {
    pub fn disturbed(&mut self, second: u64) {
        (self.disturbed_at, self.owed) = (second, None);
    }
}

impl World {
    /// A good request has found no server among these versions.
    pub fn failed(&self, versions: &[ModelVersion], has_room: impl Fn(&NodeKey) -> bool) {
        let could_serve =
            |key: &NodeKey| has_room(key) && versions.contains(&Self::version(self.reach(key).unwrap()));
        // A request has only a few attempts, and the edge needs a moment to learn where not to spend them.
        let is_known = self.second > self.promises.disturbed_at + LEARNED_IN;
        self.require(
            !is_known || !self.working().iter().any(could_serve),
            "no request fails while a server works",
        );
    }

    pub fn crashed(&mut self, edge: &NodeKey, replica: &NodeKey) {
        self.end_engine(replica, true);
        let (second, crashes) = (self.second, self.promises.crashes.entry(edge.clone()).or_default());
        crashes.retain(|at| second < at + 300);
        crashes.push(second);
        let count = crashes.len();
        self.require(count <= 2, "a fatal prompt ends at most two engines in five minutes");
    }

    /// At a small step, ten seconds may not even hold the three attempts that an edge waits for.
    pub fn new_version_failed(&mut self, edge: &NodeKey, version: ModelVersion, draw: &Draw) {
        let trial = (edge.clone(), draw.region.clone(), version);
        if matches!(self.flawed_versions.get(&version), Some(Flaw::Fails | Flaw::Stalls)) {
            let failures = self.promises.failures.entry(trial.clone()).or_default();
            *failures += 1;
            if draw.percent >= 95 || *failures >= 3 {
                self.promises.failing.entry(trial.clone()).or_insert((self.second, [0; 2]));
            }
        }
    }

    pub fn drawn(&mut self, edge: &NodeKey, region: RegionName, is_new: bool) {
        let (second, rollout) = (self.second, self.rollout().unwrap());
        let (to, from) = (rollout.to, rollout.from);
        // Without an old version that works, there is nowhere to go.
        let is_old_well =
            |it: &fleet_model::Process| Self::version(it) != from || self.working().contains(&it.key);
        let is_old_well = self.fleet.processes().all(is_old_well);
        let Some((since, drawn)) = self.promises.failing.get_mut(&(edge.clone(), region, to)) else { return };
        if is_old_well {
            drawn[usize::from(is_new)] += u32::from(second >= *since + 10);
        } else {
            (*since, *drawn) = (second + LEARNED_IN, [0; 2]);
        }
        let [old, new] = *drawn;
        self.require(new <= 2 + (old + new) / 20, "traffic leaves a failing version within ten seconds");
    }

    /// `before` are the replicas that worked before the planner's and the judge's writes.
    pub fn check_round(&mut self, before: &[NodeKey]) {
        let (second, working) = (self.second, self.working());
        for version in self.flawed_versions.keys() {
            self.promises.flawed_at.entry(*version).or_insert(second);
        }
        let rollout = self.latest_rollout().cloned();
        // The replicas of a version that has lost its rollout go at once.
        let has_lost = |version| {
            rollout.as_ref().is_some_and(|it| it.state == RolloutState::RolledBack && it.to == version)
        };
        let is_removed = |key: &NodeKey| {
            !working.contains(key) && !has_lost(Self::version(self.fleet.replica(key).unwrap()))
        };
        let removed = before.iter().filter(|key| is_removed(key)).count();
        self.promises.owed.take_if(|owed| before.len() >= *owed);
        if removed > 0 && working.len() < MIN {
            let is_alone = removed == 1 && self.promises.owed.is_none();
            self.require(
                working.len() + 1 >= MIN || is_alone,
                "a working replica goes only for a successor that works, or one at a time",
            );
            self.promises.owed = Some(before.len().min(MIN));
        }
        let most = self.store.pools().fold(BTreeMap::<_, usize>::new(), |mut sizes, pool| {
            let runs = |it: &&types::intent::Replica| {
                self.reach(&pool.node(&it.name)).is_some_and(|it| self.flaw(it).is_none())
            };
            *sizes.entry(pool.key.track).or_default() += pool.replicas.iter().filter(runs).count();
            sizes
        });
        self.require(
            most.values().all(|size| *size <= REPLICAS_MAX),
            "no report and no rejected request fills the fleet",
        );
        let is_rolling_out = self.rollout().is_some();
        if let Some(rollout) = rollout.filter(|_| {
            std::mem::replace(&mut self.promises.was_rolling_out, is_rolling_out) && !is_rolling_out
        }) {
            let is_flawed =
                self.promises.flawed_at.get(&rollout.to).is_some_and(|at| second > at + LEARNED_IN);
            self.require(
                rollout.state != RolloutState::Promoted || !is_flawed,
                "a flawed version is not promoted",
            );
        }
    }
}

/// Seconds: three missed probes, or a response that stalls and two tests.
const LEARNED_IN: u64 = 10;
/// Twice `min` while replicas are replaced or return, and what an agent that lies can add.
const REPLICAS_MAX: usize = 10;
