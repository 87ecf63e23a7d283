//! One model in two regions, each with two nodes and an edge. It needs about two replicas, and may have sixteen.

use super::promises::Promises;
use super::requests::Edge;
use fastrand::Rng;
use fleet_model::{Agent, Fleet, Process, Store, agent_key, name};
use planner::{Facts, Intent, Planner};
use rollout::{Rollouts, Subject};
use routing::RoutingTable;
use serde_json::{Value, from_value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::admin::fleet::ModelPlan;
use types::fleet::Phase;
use types::intent::{Deployment, Operation, Resource, ResourceId, Revision, Rollout, Version};
use types::{ModelVersion, Monotonic, NodeKey, Place, UnixMs};

pub const REGIONS: [&str; 2] = ["us", "eu"];
pub const MODEL: &str = "m";
pub const SLOTS: u32 = 8;
/// The deployment's `min`.
pub const MIN: usize = 3;

/// What is wrong with an engine that lists its model.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flaw {
    Fails,
    /// Only the requests of one tenant, and no test.
    FailsSome,
    /// After the first token.
    Stalls,
    Slow,
    NeverStops,
}

#[derive(Default)]
pub struct World {
    pub second: u64,
    pub fleet: Fleet,
    pub store: Store,
    pub edges: Vec<Edge>,
    /// Agents that report, and that no edge reaches.
    pub unreachable: BTreeSet<NodeKey>,
    pub flawed_versions: BTreeMap<ModelVersion, Flaw>,
    /// Until their next start.
    pub flawed_replicas: BTreeMap<NodeKey, Flaw>,
    pub table: Arc<RoutingTable>,
    pub promises: Promises,
    pub rng: Rng,
    planner: Planner,
    judge: Rollouts,
    intent: Intent,
    versions: u8,
    plans: Vec<ModelPlan>,
    waits_for: String,
    story: Vec<String>,
}

impl World {
    pub fn new(seed: u64, rng: &mut Rng) -> Self {
        let mut world = Self { rng: rng.fork(), ..Self::default() };
        let (gpus, budget) = (rng.choice([2, 8]).unwrap(), rng.choice(["4", "5", "100", "100"]).unwrap());
        for (at, region) in REGIONS.map(name).iter().enumerate() {
            world.store.add_region(region, Place { latitude: 40.0, longitude: 80.0 * at as f64 }, 2);
            world.fleet.agents.extend((0..2).map(|node| (agent_key(region, node), Agent::new(gpus, 10_000))));
            world.edges.push(Edge::new(region));
        }
        let deployment = json!({
            "model": MODEL, "needs": {"gpus": 1}, "engine": {"kind": "vllm", "slots": SLOTS},
            "placements": REGIONS.map(|region| json!({"region": region, "price_per_hour": "1"})),
            "scaling": {"min": MIN, "max": 16, "budget_per_hour": budget, "scale_down_seconds": 60},
        });
        let version = world.add_version(None);
        world.store.deploy(from_value::<Deployment>(deployment).unwrap().with_version(&version));
        world.note(format!("seed {seed}: {gpus} GPUs on each node, and a budget for {budget} replicas"));
        world
    }

    pub fn run(&mut self, seconds: u64) {
        (0..seconds).for_each(|_| self.step());
    }

    /// Ends what no automation can mend. Flawed replicas, lying agents, nuisances and rollouts stay.
    pub fn calm(&mut self) {
        self.fleet.agents.values_mut().for_each(|agent| agent.is_down = false);
        self.edges.iter_mut().for_each(|edge| edge.is_cut_off = false);
        self.unreachable.clear();
        let drains = self.store.all().filter(|it| matches!(it, Resource::Drain(_)));
        self.store.write(Vec::from_iter(drains.map(|drain| Operation::Delete(drain.id()))));
        self.note("calm".to_owned());
    }

    /// Runs until the rollout has ended, and then until the planner has had time for its longest backoff.
    pub fn settle(&mut self) {
        let until = self.second + 3 * 3_600;
        while self.rollout().is_some() {
            self.require(self.second < until, "with traffic, every rollout ends");
            self.step();
        }
        if self.flawed_versions.contains_key(&self.deployment().served_version()) {
            let what = self.deploy_version(None);
            self.note(what);
        }
        let (until, mut well_for) = (self.second + 1_500, 0);
        while well_for < 60 {
            self.require(self.second < until, "what fails is replaced");
            self.step();
            let is_flawed = |it: &Process| it.phase == Phase::Serving && self.flaw(it).is_some();
            let is_well = self.working().len() >= MIN && !self.fleet.processes().any(is_flawed);
            well_for = if is_well { well_for + 1 } else { 0 };
        }
    }

    pub fn start_rollout(&mut self, flaw: Option<Flaw>) -> String {
        let from = self.deployment().served_version();
        if self.rollout().is_some() || self.flawed_versions.contains_key(&from) {
            return "no rollout".to_owned();
        }
        let (to, started) = (self.add_version(flaw).version, self.second);
        let settings = json!({"steps": [25, 95], "step_seconds": 20, "tolerance_per_million": 100_000, "start_seconds": 300});
        self.put(json!({"rollout": {
            "model": MODEL, "from": from, "to": to, "regions": REGIONS, "started_unix_ms": started, "state": "running",
            "settings": settings,
        }}));
        format!("a rollout to a version with the flaw {flaw:?}")
    }

    pub fn deploy_version(&mut self, flaw: Option<Flaw>) -> String {
        if self.rollout().is_some() {
            return "no deployment".to_owned();
        }
        let version = self.add_version(flaw);
        self.store.deploy(self.deployment().with_version(&version));
        format!("a version with the flaw {flaw:?} is deployed without a rollout")
    }

    pub fn spoil_new_version(&mut self, flaw: Flaw) -> String {
        let Some(to) = self.rollout().filter(|it| it.step().is_some()).map(|it| it.to) else {
            return "nothing".to_owned();
        };
        self.flawed_versions.insert(to, flaw);
        format!("the new version gets the flaw {flaw:?}")
    }

    pub fn spoil_replica(&mut self, rng: &mut Rng, flaw: Flaw) -> String {
        let replica = rng.choice(self.working());
        self.flawed_replicas.extend(replica.clone().map(|key| (key, flaw)));
        format!("{replica:?} gets the flaw {flaw:?}")
    }

    pub fn kill_replica(&mut self, rng: &mut Rng) -> String {
        let replica = rng.choice(self.working());
        replica.iter().for_each(|key| self.end_engine(key, false));
        format!("{replica:?} is killed")
    }

    pub fn end_engine(&mut self, replica: &NodeKey, is_crash: bool) {
        self.fleet.replica_mut(replica).unwrap().exit(is_crash);
        self.flawed_replicas.remove(replica);
    }

    pub fn drain(&mut self, scope: &str) -> String {
        self.put(json!({"drain": {"scope": scope}}));
        format!("{scope} is drained")
    }

    pub fn note(&mut self, what: String) {
        self.story.push(format!("{:5} s  {what}", self.second));
        self.promises.disturbed(self.second);
    }

    #[track_caller]
    pub fn require(&self, holds: bool, promise: &str) {
        assert!(holds, "after {} s: {promise}\n{}\n{}", self.second, self.story.join("\n"), self.explain());
    }

    pub fn now(&self) -> Monotonic {
        Monotonic::from_micros(self.second * 1_000_000)
    }

    /// The version is the first argument of its engine.
    pub fn version(process: &Process) -> ModelVersion {
        name(&process.order.args[0])
    }

    pub fn flaw(&self, process: &Process) -> Option<Flaw> {
        self.flawed_replicas.get(&process.key).or(self.flawed_versions.get(&Self::version(process))).copied()
    }

    /// The process behind a node of the routing table, if it is up and edges can reach its agent.
    pub fn reach(&self, replica: &NodeKey) -> Option<&Process> {
        let is_cut_off = |agent: &NodeKey| self.fleet.agents[agent].processes.contains_key(&replica.node);
        self.fleet
            .replica(replica)
            .filter(|it| it.phase == Phase::Serving && !self.unreachable.iter().any(is_cut_off))
    }

    /// The replicas that would really complete a request, and may get one.
    pub fn working(&self) -> Vec<NodeKey> {
        let works = |key: &&NodeKey| {
            self.reach(key).is_some_and(|it| self.flaw(it).is_none()) && !self.table.is_drained(key)
        };
        self.table.nodes.keys().filter(works).cloned().collect()
    }

    pub fn rollout(&self) -> Option<&Rollout> {
        self.latest_rollout().filter(|rollout| rollout.is_active())
    }

    pub fn latest_rollout(&self) -> Option<&Rollout> {
        let Resource::Rollout(rollout) = self.get(&ResourceId::Rollout(name(MODEL)))?.0 else { return None };
        Some(rollout)
    }

    pub fn deployment(&self) -> &Deployment {
        let Some((Resource::Deployment(it), _)) = self.get(&ResourceId::Deployment(name(MODEL))) else {
            panic!()
        };
        it
    }

    fn step(&mut self) {
        self.second += 1;
        self.fleet.step(&self.store, self.second * 1_000);
        self.follow();
        let mut edges = std::mem::take(&mut self.edges);
        let reports = BTreeMap::from_iter(
            edges.iter_mut().map(|edge| (edge.model.key.clone(), Arc::new(edge.step(self)))),
        );
        self.fleet
            .processes_mut()
            .for_each(|it| it.load.running = edges.iter().map(|edge| edge.sent_to(&it.key)).sum());
        self.edges = edges;
        let (now, wall, nodes) = (self.now(), UnixMs(self.second * 1_000), self.fleet.reports());
        let facts = Facts {
            intent: &self.intent,
            nodes: &nodes,
            edges: &reports,
            scalers: &BTreeMap::new(),
            now,
            wall,
        };
        let round = self.planner.round(&facts);
        let active = Vec::from_iter(self.subject());
        let (edges, supply) = (&reports, &round.supply);
        let mut judged =
            self.judge.round(&rollout::Facts { active: &active, edges, supply, is_frozen: false, now, wall });
        self.waits_for = judged.standings.pop().map(|it| it.waits_for).unwrap_or_default();
        let before = self.working();
        round.changes.iter().chain(&judged.changes).for_each(|changes| self.store.apply(changes));
        self.plans = round.plans;
        self.follow();
        self.check_round(&before);
    }

    fn follow(&mut self) {
        if self.intent.revision() != self.store.revision {
            let resources = self.store.resources.values();
            self.intent = Intent::new(self.store.revision, resources.clone());
            let table = routing::from_intent::build(resources, &name(REGIONS[0])).unwrap();
            self.table = Arc::new(table.succeeding(&self.table));
            self.edges.iter_mut().for_each(|edge| edge.model.health.follow(&self.table));
        }
    }

    fn subject(&self) -> Option<Subject> {
        let rollout = self.rollout()?.clone();
        let Resource::Version(version) = self.get(&ResourceId::Version(rollout.to))?.0 else { return None };
        let deployment = Some((self.deployment().clone(), self.get(&ResourceId::Deployment(name(MODEL)))?.1));
        let revision = self.get(&ResourceId::Rollout(name(MODEL)))?.1;
        Some(Subject { rollout, revision, version: (**version).clone(), deployment })
    }

    fn add_version(&mut self, flaw: Option<Flaw>) -> Version {
        self.versions += 1;
        let digest = ModelVersion::from_digest([self.versions; 32]);
        self.flawed_versions.extend(flaw.map(|flaw| (digest, flaw)));
        let version =
            json!({"version": digest, "model": MODEL, "engine": {"kind": "vllm", "args": [digest]}});
        self.put(json!({ "version": version }));
        from_value(version).unwrap()
    }

    fn put(&mut self, resource: Value) {
        self.store.put(from_value(resource).unwrap());
    }

    fn get(&self, id: &ResourceId) -> Option<(&Resource, Revision)> {
        self.store.resources.get(id).map(|stored| (&stored.resource, stored.revision))
    }

    fn explain(&self) -> String {
        let timeline = self
            .latest_rollout()
            .iter()
            .flat_map(|it| &it.timeline)
            .map(|it| format!("{:5} s  {}\n", it.unix_ms.0 / 1_000, it.text))
            .collect::<String>();
        let mut text = format!("{timeline}the rollout waits for: {}\n", self.waits_for);
        for ModelPlan { version, wanted, reason, limit, regions, .. } in &self.plans {
            text +=
                &format!("{:?}: {wanted} wanted: {reason}; limit {limit:?}\n", version.map(|it| it.short()));
            for region in regions {
                let replicas = region.replicas.iter().map(|it| {
                    format!(
                        "{} {} on {}{}",
                        it.name,
                        it.state,
                        it.on[0],
                        if it.is_outdated { ", outdated" } else { "" }
                    )
                });
                text += &format!(
                    "  {}: {} {:?} {:?}\n",
                    region.region,
                    region.wanted,
                    Vec::from_iter(replicas),
                    region.problems
                );
            }
        }
        text
    }
}
