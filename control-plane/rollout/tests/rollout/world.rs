//! Three regions with two edges each, in rounds of a second. Requests belong to conversations, which are drawn as edges
//! draw them.

use fastrand::Rng;
use rollout::tally::{Attempt, Draw, End, Output, Tally};
use rollout::{Facts, Rollouts, Subject};
use serde_json::{from_value, json};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;
use types::admin::rollouts::{HardwareSupply, Standing, Supply};
use types::evidence::{Arm, Evaluated};
use types::fleet::{Demand, Flow};
use types::intent::{Deployment, Operation, Resource, Revision, Rollout, RolloutState, Version};
use types::{ModelVersion, Monotonic, NodeKey, Priority, RegionName, TenantName, UnixMs};

pub const REGIONS: [&str; 3] = ["us", "eu", "ap"];

pub struct World {
    pub rollout: Rollout,
    pub deployed: Option<Deployment>,
    pub second: u64,
    /// The behaviour of the old version and the new one.
    pub versions: [Behaviour; 2],
    /// Requests per second in each region.
    pub load: [u32; 3],
    /// The share of requests that come from a tenant whose requests always fail.
    pub hopeless: f64,
    /// The share of conversations whose every turn fails.
    pub poisoned: f64,
    /// The chance in each second that a replica dies with 50 requests, and that it is slow for 15 s.
    pub mishaps: f64,
    /// The chance that a connection breaks, whatever it leads to.
    pub resets: f64,
    /// How many times as busy replicas are in the steps above a quarter, when the old version has little to do.
    pub surge: f64,
    pub is_streamed: bool,
    pub max_tokens: u64,
    pub lost: Option<&'static str>,
    /// A region whose edges have died.
    pub dark: Option<&'static str>,
    pub is_frozen: bool,
    pub standing: Option<Standing>,
    /// The most replicas of the new version that fit into a region.
    pub room: usize,
    /// Further replicas are started, but never serve.
    pub is_stuck: bool,
    /// The only region whose edges have clients.
    pub has_flows_in: Option<&'static str>,
    /// What every edge reports about the evaluation.
    pub evaluated: Option<Evaluated>,
    /// The new version's kinds of hardware, in each region.
    pub hardware: Vec<HardwareSupply>,
    /// The attempts of the new version.
    pub attempts: u64,
    voters: [Rollouts; 2],
    edges: Vec<(NodeKey, Tally)>,
    replicas: Vec<NodeKey>,
    slow_until: BTreeMap<NodeKey, u64>,
    tenants: [TenantName; 2],
    seed: u64,
    rng: Rng,
}

#[derive(Clone, Copy)]
pub struct Behaviour {
    /// The chance of this end, instead of a good one.
    pub bad: (f64, End),
    pub first_token_ms: f64,
    pub token_ms: f64,
    /// The mean length of a response, unless the client's limit is lower.
    pub tokens: f64,
    pub crashes: u32,
    pub misses_golden: bool,
    /// Failed starts; `None` if it starts.
    pub failures: Option<u32>,
    /// The kind of hardware that gets its requests.
    pub hardware: Option<u32>,
}

impl World {
    /// With the default settings, it takes an hour.
    pub fn new(seed: u64) -> Self {
        let rollout = json!({
            "model": "m", "from": version(Arm::Old), "to": version(Arm::New), "regions": REGIONS,
            "started_unix_ms": 1, "state": "running",
        });
        let usual = Behaviour {
            bad: (0.001, End::Failed),
            first_token_ms: 300.0,
            token_ms: 8.0,
            tokens: 30.0,
            crashes: 0,
            misses_golden: false,
            failures: None,
            hardware: None,
        };
        let hosts = |kind: &'static str, count| {
            REGIONS
                .into_iter()
                .flat_map(move |it| (0..count).map(move |at| format!("{it}/{kind}{at}").parse().unwrap()))
        };
        Self {
            rollout: from_value(rollout).unwrap(),
            deployed: None,
            second: 0,
            versions: [usual; 2],
            load: [50; 3],
            hopeless: 0.0,
            poisoned: 0.0,
            mishaps: 0.0,
            resets: 0.0,
            surge: 1.0,
            is_streamed: true,
            max_tokens: 4_000,
            room: REPLICAS,
            is_stuck: false,
            has_flows_in: None,
            evaluated: None,
            lost: None,
            dark: None,
            is_frozen: false,
            standing: None,
            hardware: Vec::new(),
            attempts: 0,
            voters: Default::default(),
            edges: hosts("e", EDGES).map(|key| (key, Tally::default())).collect(),
            replicas: hosts("r", 2 * REPLICAS).collect(),
            slow_until: BTreeMap::new(),
            tenants: ["good", "hopeless"].map(|name| name.parse().unwrap()),
            seed,
            rng: Rng::with_seed(seed),
        }
    }

    /// Until it ends, or for this long.
    pub fn run(&mut self, seconds: u64) -> RolloutState {
        let until = self.second + seconds;
        while self.second < until && self.rollout.is_active() {
            self.step();
        }
        self.rollout.state
    }

    /// The follower takes over, or a voter that has just started.
    pub fn change_leader(&mut self, is_fresh: bool) {
        self.voters.swap(0, 1);
        if is_fresh {
            self.voters[0] = Rollouts::default();
        }
    }

    pub fn waits_for(&self) -> &str {
        &self.standing.as_ref().unwrap().waits_for
    }

    pub fn last_event(&self) -> &str {
        &self.rollout.timeline.last().unwrap().text
    }

    fn step(&mut self) {
        self.second += 1;
        let mut supply = Vec::new();
        for (at, region) in REGIONS.into_iter().enumerate() {
            let (name, is_lost): (RegionName, _) = (region.parse().unwrap(), self.lost == Some(region));
            supply.extend([Arm::Old, Arm::New].map(|arm| self.supply(&name, arm, is_lost)));
            if !is_lost && self.dark != Some(region) {
                self.serve(at, &name);
            }
        }
        let (now, (arrived, served, open, held, idle_ms)) = (self.now(), Default::default());
        let (model, priority) = (self.rollout.model.clone(), Priority::Standard);
        let flow =
            Flow { model, version: None, regions: None, priority, arrived, served, open, held, idle_ms };
        let usual = Demand {
            flows: Vec::from_iter((self.load != [0; 3]).then_some(flow)),
            unreachable: Some(Default::default()),
            evaluations: Vec::from_iter(self.evaluated.clone()),
            ..Demand::default()
        };
        let report = |(key, tally): &mut (NodeKey, Tally)| {
            let mut demand = Demand { evidence: tally.report(|_, _| true, now), ..usual.clone() };
            demand.flows.retain(|_| self.has_flows_in.is_none_or(|region| key.region.as_str() == region));
            (key.clone(), Arc::new(demand))
        };
        let edges = self
            .edges
            .iter_mut()
            .filter(|(key, _)| self.dark != Some(key.region.as_str()))
            .map(report)
            .collect();
        let new = Version::new(self.rollout.to, self.rollout.model.clone(), String::new());
        let active = [Subject {
            rollout: self.rollout.clone(),
            revision: Revision(1),
            version: new,
            deployment: None,
        }];
        let wall = UnixMs(self.second * 1_000);
        let facts =
            Facts { active: &active, edges: &edges, supply: &supply, is_frozen: self.is_frozen, now, wall };
        let [mut round, _] = self.voters.each_mut().map(|voter| voter.round(&facts));
        self.standing = round.standings.pop();
        for change in round.changes.concat() {
            match change.operation {
                Operation::Put(Resource::Rollout(rollout)) => self.rollout = *rollout,
                Operation::Put(Resource::Deployment(deployment)) => self.deployed = Some(*deployment),
                other => panic!("{other:?}"),
            }
        }
    }

    fn replica_count(&self, region: &RegionName, arm: Arm) -> usize {
        let percent = if arm == Arm::Old { 100 } else { self.rollout.reserve(region).into() };
        (REPLICAS * percent).div_ceil(100).min(if arm == Arm::Old { REPLICAS } else { self.room })
    }

    fn now(&self) -> Monotonic {
        Monotonic::from_micros(self.second * 1_000_000)
    }

    fn supply(&self, region: &RegionName, arm: Arm, is_lost: bool) -> Supply {
        let failures = self.versions[arm as usize].failures;
        Supply {
            model: self.rollout.model.clone(),
            version: version(arm),
            region: region.clone(),
            serving: if is_lost || failures.is_some() { 0 } else { self.replica_count(region, arm) as u32 },
            starting: self.is_stuck.into(),
            is_fetching: false,
            is_idle: false,
            failures: failures.unwrap_or(0),
            crashes: self.versions[arm as usize].crashes,
            lacks_room: arm == Arm::New
                && !self.is_stuck
                && (REPLICAS * usize::from(self.rollout.reserve(region))).div_ceil(100) > self.room,
            is_resting: false,
            goal: 0,
            problem: failures.map(|_| "out of memory".to_owned()),
            hardware: if arm == Arm::New { self.hardware.clone() } else { Vec::new() },
        }
    }

    fn serve(&mut self, at: usize, region: &RegionName) {
        if self.rollout.step().is_some_and(|(current, _)| current == region)
            && self.versions[1].failures.is_none()
        {
            let missed = self.versions.map(|version| version.misses_golden);
            self.edges[at * EDGES].1.golden(&self.rollout, region, &[missed], self.rng.u64(..));
        }
        let percent = self.rollout.percent(region);
        for _ in 0..if percent > 0 { self.load[at] } else { 0 } {
            // A conversation has five turns on average, within a minute.
            let number = self.rng.u32(..12 * self.load[at]);
            let conversation = BuildHasherDefault::<DefaultHasher>::new().hash_one((
                self.seed,
                at,
                self.second / 60,
                number,
            ));
            let mut own = Rng::with_seed(conversation);
            let (arm, is_poisoned) =
                (if own.u8(..100) < percent { Arm::New } else { Arm::Old }, own.f64() < self.poisoned);
            let (edge, now) = (at * EDGES + self.rng.usize(..EDGES), self.now());
            let planned = Draw { region: region.clone(), percent, arm, conversation, is_trial: false };
            let Some(draw) = self.edges[edge].1.draw(&self.rollout, planned, now, self.rng.u64(..)) else {
                continue;
            };
            let arm = draw.arm;
            let (behaviour, is_hopeless) = (self.versions[arm as usize], self.rng.f64() < self.hopeless);
            let end = match self.rng.f64() < behaviour.bad.0 {
                _ if is_poisoned || is_hopeless => End::Failed,
                _ if self.rng.f64() < self.resets => End::Lost,
                true => behaviour.bad.1,
                false => End::Good,
            };
            let replica = self.rng.usize(..self.replica_count(region, arm));
            self.attempt((edge, replica), draw, end, is_hopeless);
        }
        for arm in [Arm::Old, Arm::New].into_iter().filter(|_| percent > 0) {
            for replica in 0..self.replica_count(region, arm) {
                if self.rng.f64() < self.mishaps {
                    self.slow_until.insert(self.replica(at, arm, replica).clone(), self.second + 15);
                }
                // Its engine reports errors before it closes its port.
                for request in 0..if self.rng.f64() < self.mishaps { 50 } else { 0 } {
                    let draw = Draw {
                        region: region.clone(),
                        percent,
                        arm,
                        conversation: self.rng.u64(..),
                        is_trial: false,
                    };
                    let edge = at * EDGES + self.rng.usize(..EDGES);
                    self.attempt(
                        (edge, replica),
                        draw,
                        if request < 45 { End::Failed } else { End::Lost },
                        false,
                    );
                }
            }
        }
    }

    fn attempt(&mut self, (edge, replica): (usize, usize), draw: Draw, end: End, is_hopeless: bool) {
        let node = self.replica(edge / EDGES, draw.arm, replica).clone();
        let is_slow = self.slow_until.get(&node).is_some_and(|until| self.second < *until);
        // An idle replica is three times as fast as one under the usual load.
        let percent = if draw.arm == Arm::New { draw.percent } else { 100 - draw.percent };
        let load =
            f64::from(percent) / 100.0 * REPLICAS as f64 / self.replica_count(&draw.region, draw.arm) as f64;
        // A slower version has each request for longer, and so more of them at once.
        let lasts = self.versions.map(|it| it.first_token_ms + self.versions[0].tokens * it.token_ms);
        let surge = if draw.percent > 25 { self.surge } else { 1.0 };
        let load = load * surge * lasts[draw.arm as usize] / lasts[0] * (0.5 + self.rng.f64());
        let running = 1 + (8.0 * load) as u64;
        let slowdown = (1.0 + 2.0 * load) / 3.0 * if is_slow { 10.0 } else { 1.0 };
        let mut time =
            |mean_ms: f64| Duration::from_secs_f64(-mean_ms * slowdown * (1.0 - self.rng.f64()).ln() / 1e3);
        let (first_token, gap) = (time(self.versions[draw.arm as usize].first_token_ms), time(100.0));
        let has_begun = !matches!(end, End::Failed | End::Lost | End::Rejected | End::NoRoom);
        let Behaviour { tokens, token_ms, hardware, .. } = self.versions[draw.arm as usize];
        let tokens = ((tokens * (0.5 + self.rng.f64())) as u64).min(self.max_tokens);
        // A full batch takes half as long again for each step as an empty one.
        let gaps = Duration::from_secs_f64(tokens as f64 * token_ms * (0.5 + slowdown / 2.0) / 1e3);
        let output = has_begun.then_some(Output { tokens, is_at_limit: tokens == self.max_tokens });
        let attempt = Attempt { end: Some(end), has_begun, output, running, hardware, ..Attempt::default() };
        let attempt = if self.is_streamed {
            Attempt { first_token, longest_gap: has_begun.then_some(gap), gaps, ..attempt }
        } else {
            Attempt { first_token: first_token + gaps, is_whole: true, tokens, ..attempt }
        };
        self.attempts += u64::from(draw.arm == Arm::New);
        let (now, tally) = (self.now(), &mut self.edges[edge].1);
        tally.attempt(&self.rollout, &draw, &self.tenants[usize::from(is_hopeless)], &node, &attempt, now);
    }

    fn replica(&self, at: usize, arm: Arm, replica: usize) -> &NodeKey {
        &self.replicas[(2 * at + arm as usize) * REPLICAS + replica]
    }
}

fn version(arm: Arm) -> ModelVersion {
    ModelVersion::from_digest([arm as u8; 32])
}

const EDGES: usize = 2;
/// The most replicas of each version in a region.
const REPLICAS: usize = 10;
