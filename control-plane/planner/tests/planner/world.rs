//! A cluster whose time passes in rounds of a second. Each round checks the limits that the planner must keep.
//!
//! A replica has 8 slots and a request holds one for 8 s, so one request a second keeps one replica busy.

mod cloud;
mod limits;
mod traffic;

pub use cloud::Cloud;
pub use fleet_model::{Agent, name};
pub use traffic::Traffic;

use fleet_model::{Fleet, Store, Training, planned_jobs};
use planner::{Facts, Intent, Job, Planner, Round};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use types::admin::fleet::{Capacity, ModelPlan, RegionPlan};
use types::fleet::{Demand, Inventory, Phase, ScalerReport};
use types::intent::{Deployment, GpuJob, Needs, Operation, Pool, PoolKey, ReplicaState, Resource};
use types::{ClusterVersion, ModelName, ModelVersion, Monotonic, NodeKey, UnixMs};

/// The model of most tests.
pub const CHAT: &str = "chat";
pub const START_SECONDS: u64 = 20;

#[derive(Default)]
pub struct World {
    pub second: u64,
    pub wall_ms: u64,
    /// How many seconds reports take to reach the planner.
    pub lag: usize,
    pub loses_writes: bool,
    /// The newest if absent.
    pub cluster_version: Option<ClusterVersion>,
    pub fleet: Fleet,
    pub clouds: BTreeMap<PoolKey, Cloud>,
    pub traffic: Traffic,
    /// The leader's last.
    pub round: Round,
    /// How often the planner has written.
    pub writes: u32,
    /// The second in which it has last changed a pool of each model.
    pub written_at: BTreeMap<ModelName, u64>,
    store: Store,
    leader: Planner,
    follower: Planner,
    /// The rounds for which a new leader has not heard from scalers yet.
    unasked: u32,
    on_the_way: VecDeque<Reports>,
    heard: Reports,
    heard_at: BTreeMap<NodeKey, u64>,
}

#[derive(Default)]
struct Reports {
    nodes: BTreeMap<NodeKey, Arc<Inventory>>,
    edges: BTreeMap<NodeKey, Arc<Demand>>,
    scalers: BTreeMap<PoolKey, Result<ScalerReport, String>>,
}

impl World {
    /// Three regions with an edge each, and no nodes. `eu` is closer to `us` than `ap` is.
    pub fn new() -> Self {
        let mut world = Self { lag: 2, wall_ms: 1_800_000_000_000, ..Self::default() };
        for (region, longitude) in [("us", -77), ("eu", 8), ("ap", 104)] {
            let longitude = longitude * 1_000_000;
            world.put("region", &format!("name = '{region}'\nlatitude_e6 = 0\nlongitude_e6 = {longitude}"));
            world.traffic.add_edge(region);
        }
        world
    }

    /// Nodes `n0`, `n1`, … in each of these regions, in the zones `a` and `b` by turns.
    pub fn with_nodes(regions: &[&str], nodes: usize, gpus: usize) -> Self {
        let mut world = Self::new();
        for (region, node) in regions.iter().flat_map(|region| (0..nodes).map(move |node| (region, node))) {
            world.join(&format!("{region}/n{node}"), ["a", "b"][node % 2], gpus);
        }
        world
    }

    pub fn join(&mut self, node: &str, zone: &str, gpus: usize) -> &mut Agent {
        self.put(
            "node",
            &format!("node = '{node}'\nzone = '{zone}'\ningress = '[::1]:1'\nserver_name = 'n'"),
        );
        self.fleet.agents.entry(name(node)).or_insert(Agent::new(gpus, START_SECONDS as u32 * 1_000))
    }

    /// A server that an operator adds. Without an agent, it serves immediately.
    pub fn add_server(&mut self, node: &str, agent: Option<&str>) {
        let place = match agent {
            Some(agent) => format!("kind = 'vllm'\nagent = '{agent}'\nargs = ['org/chat']"),
            None => "kind = 'openai'\nbase_url = 'http://server.test/v1'".to_owned(),
        };
        self.put("node", &format!("node = '{node}'\nzone = 'a'\nmodels = ['{CHAT}']\nslots = 8\n{place}"));
    }

    /// What is not given is that of `chat`, with vLLM on one GPU.
    pub fn deploy(&mut self, text: &str) {
        let usual =
            "model = 'chat'\nneeds.gpus = 1\nengine = { kind = 'vllm', args = ['org/chat'], slots = 8 }";
        let mut table: toml::Table = usual.parse().unwrap();
        table.extend(text.parse::<toml::Table>().unwrap());
        self.put("deployment", &table.to_string());
    }

    /// Changes the deployment of `chat`.
    pub fn edit(&mut self, edit: impl FnOnce(&mut Deployment)) {
        self.edit_model(CHAT, edit);
    }

    pub fn edit_model(&mut self, model: &str, edit: impl FnOnce(&mut Deployment)) {
        let mut deployment = self.deployment(model).unwrap().clone();
        edit(&mut deployment);
        self.store.put(Resource::Deployment(Box::new(deployment)));
    }

    pub fn put(&mut self, kind: &str, text: &str) {
        let table = toml::Table::from_iter([(kind.to_owned(), text.parse::<toml::Table>().unwrap().into())]);
        self.store.put(table.try_into().unwrap());
    }

    /// A job in `us` with a checkpoint each minute. One with a lower number is older.
    pub fn submit(&mut self, number: u64, gpus: u16, nodes: u16, checkpoints: u64) {
        let training = Training { start_seconds: 0, checkpoint_seconds: 60, checkpoints };
        let job = training.job(number, &name("us"), Needs { gpus, nodes, ..Needs::default() });
        self.store.put(Resource::GpuJob(job.into()));
    }

    pub fn job(&self, number: u64) -> &GpuJob {
        match &self.store.resources[&name(&format!("job/j{number}"))].resource {
            Resource::GpuJob(job) => job,
            other => panic!("{other:?}"),
        }
    }

    pub fn delete(&mut self, id: &str) {
        self.store.write([Operation::Delete(name(id))]);
    }

    pub fn agent(&mut self, node: &str) -> &mut Agent {
        self.fleet.agents.get_mut(&name(node)).unwrap()
    }

    pub fn agents_in(&mut self, region: &str) -> impl Iterator<Item = &mut Agent> {
        self.fleet
            .agents
            .iter_mut()
            .filter(move |(key, _)| key.region.as_str() == region)
            .map(|(_, agent)| agent)
    }

    /// The scaler of `chat` in a region.
    pub fn cloud(&mut self, region: &str) -> &mut Cloud {
        self.clouds.entry(name(&format!("{region}/{CHAT}"))).or_default()
    }

    /// The follower takes over, or a voter that has just started and has no reports yet.
    pub fn change_leader(&mut self, is_fresh: bool) {
        std::mem::swap(&mut self.leader, &mut self.follower);
        self.unasked = 3;
        if is_fresh {
            (self.leader, self.heard, self.on_the_way) = Default::default();
        }
    }

    pub fn run(&mut self, seconds: u64) {
        (0..seconds).for_each(|_| self.step());
    }

    /// Returns how long that took.
    #[track_caller]
    pub fn until(&mut self, most: u64, holds: impl Fn(&Self) -> bool) -> u64 {
        for seconds in 1..=most {
            self.step();
            if holds(self) {
                return seconds;
            }
        }
        panic!("not within {most} s\n{}", self.explain());
    }

    #[track_caller]
    pub fn always(&mut self, seconds: u64, holds: impl Fn(&Self) -> bool) {
        for second in 1..=seconds {
            self.step();
            assert!(holds(self), "no longer after {second} s\n{}", self.explain());
        }
    }

    /// The planner writes nothing for this long.
    #[track_caller]
    pub fn rests(&mut self, seconds: u64) {
        let before = self.writes;
        self.always(seconds, |world| world.writes == before);
    }

    fn step(&mut self) {
        self.second += 1;
        self.wall_ms += 1_000;
        let reports = self.act();
        self.on_the_way.push_back(reports);
        while self.on_the_way.len() > self.lag {
            let reports = self.on_the_way.pop_front().unwrap();
            self.hear(reports);
        }
        let (mut leader, mut follower) =
            (std::mem::take(&mut self.leader), std::mem::take(&mut self.follower));
        let intent = self.intent();
        let (facts, none) = (self.facts(&intent), BTreeMap::new());
        let without_scalers = Facts { scalers: &none, ..facts };
        follower.round(&without_scalers);
        let round = leader.round(if self.unasked > 0 { &without_scalers } else { &facts });
        (self.leader, self.follower, self.round) = (leader, follower, round);
        self.unasked = self.unasked.saturating_sub(1);
        if !self.loses_writes {
            self.commit();
        }
    }

    /// Everything but the planner does its work of one second.
    fn act(&mut self) -> Reports {
        let mut reports = Reports::default();
        for (key, cloud) in &mut self.clouds {
            reports.scalers.extend(cloud.step(key, &self.store, self.second).map(|it| (key.clone(), it)));
        }
        cloud::run_machines(self);
        self.fleet.step(&self.store, self.second * 1_000);
        reports.edges = traffic::step(self);
        self.fleet.processes_mut().for_each(|process| process.load = self.traffic.load(&process.key));
        reports.nodes = self.fleet.reports();
        reports
    }

    fn hear(&mut self, reports: Reports) {
        let sources = reports.nodes.keys().chain(reports.edges.keys());
        self.heard_at.extend(sources.map(|key| (key.clone(), self.second)));
        self.heard.nodes.extend(reports.nodes);
        self.heard.edges.extend(reports.edges);
        self.heard.scalers = reports.scalers;
        self.heard.nodes.retain(|key, _| self.second - self.heard_at[key] < 5);
        self.heard.edges.retain(|key, _| self.second - self.heard_at[key] < 5);
    }

    fn commit(&mut self) {
        for host in self.round.gone_hosts.clone() {
            assert!(!self.fleet.agents.contains_key(&host), "{host} still exists");
            self.delete(&format!("node/{host}"));
        }
        for changes in self.round.changes.clone() {
            let before: Vec<Pool> = self.store.pools().cloned().collect();
            self.store.apply(&changes);
            self.writes += 1;
            let changed = self.store.pools().filter(|pool| !before.contains(pool));
            self.written_at.extend(changed.map(|pool| (pool.key.model.clone(), self.second)));
            limits::check(self, &before);
        }
    }

    fn intent(&self) -> Intent {
        let jobs = planned_jobs(&self.store).map(|(job, revision)| Job::new(job.clone(), revision));
        Intent::new(self.store.revision, self.store.resources.values())
            .with_jobs(jobs.collect())
            .with_cluster_version(self.cluster_version.unwrap_or(ClusterVersion::NEWEST))
    }

    fn facts<'a>(&'a self, intent: &'a Intent) -> Facts<'a> {
        let Reports { nodes, edges, scalers } = &self.heard;
        let now = Monotonic::from_micros(self.second * 1_000_000);
        Facts { intent, nodes, edges, scalers, now, wall: UnixMs(self.wall_ms) }
    }

    pub fn capacity(&self) -> Capacity {
        planner::capacity(&self.facts(&self.intent()))
    }

    pub fn has(&self, id: &str) -> bool {
        self.store.resources.contains_key(&name(id))
    }

    pub fn deployment(&self, model: &str) -> Option<&Deployment> {
        self.store.all().find_map(|resource| match resource {
            Resource::Deployment(it) if it.model.as_str() == model => Some(&**it),
            _ => None,
        })
    }

    /// The pool of `chat`.
    pub fn pool(&self, region: &str) -> &Pool {
        self.store.pool(&name(&format!("{region}/{CHAT}"))).unwrap()
    }

    pub fn pools(&self) -> impl Iterator<Item = &Pool> {
        self.store.pools()
    }

    /// The nodes of the prefill replicas of all versions, sorted.
    pub fn prefill_nodes(&self) -> Vec<String> {
        let pools = self.store.pools().filter(|pool| pool.key.is_prefill());
        let nodes = pools.flat_map(|pool| pool.replicas.iter().map(|it| pool.node(&it.nodes[0]).to_string()));
        let mut nodes = Vec::from_iter(nodes);
        nodes.sort_unstable();
        nodes
    }

    /// The zone and the version of each replica that serves in this role.
    pub fn serving_as(&self, is_prefill: bool) -> BTreeSet<(bool, ModelVersion)> {
        let servers = traffic::servers(self);
        let pools = self.store.pools().filter(|pool| pool.key.is_prefill() == is_prefill);
        let replicas = pools.flat_map(|pool| pool.replicas.iter().map(move |replica| (pool, replica)));
        let serving = replicas.filter(|(pool, it)| {
            servers.iter().any(|server| server.is_ready() && server.key == pool.node(&it.name))
        });
        serving
            .map(|(pool, it)| (it.nodes[0].as_str().ends_with(['0', '2']), pool.spec(it).unwrap().version))
            .collect()
    }

    pub fn states(&self, region: &str) -> Vec<ReplicaState> {
        self.pool(region).replicas.iter().map(|replica| replica.state).collect()
    }

    /// The nodes of each replica, sorted.
    pub fn nodes(&self, region: &str) -> Vec<&str> {
        let nodes = self.pool(region).replicas.iter().flat_map(|replica| &replica.nodes);
        let mut nodes: Vec<&str> = nodes.map(types::NodeName::as_str).collect();
        nodes.sort_unstable();
        nodes
    }

    /// The engines that really take requests for `chat`.
    pub fn serving(&self) -> usize {
        traffic::servers(self)
            .iter()
            .filter(|it| it.model.as_str() == CHAT && it.is_ready() && !it.is_prefill)
            .count()
    }

    pub fn serving_in(&self, region: &str, model: &str) -> usize {
        let is_meant = |it: &traffic::Server| (it.key.region.as_str(), it.model.as_str()) == (region, model);
        traffic::servers(self).iter().filter(|server| is_meant(server) && server.is_ready()).count()
    }

    /// The processes that agents have begun to start.
    pub fn starts(&self) -> u32 {
        self.fleet.agents.values().map(|agent| agent.starts).sum()
    }

    pub fn phases(&self) -> Vec<Phase> {
        self.fleet.processes().map(|process| process.phase).collect()
    }

    pub fn plan(&self) -> &ModelPlan {
        self.round.plans.iter().find(|plan| plan.model.as_str() == CHAT).unwrap()
    }

    pub fn region_plan(&self, region: &str) -> &RegionPlan {
        self.plan().regions.iter().find(|plan| plan.region.as_str() == region).unwrap()
    }

    pub fn limit(&self) -> &str {
        self.plan().limit.as_deref().unwrap_or_default()
    }

    pub fn explain(&self) -> String {
        let mut text = format!("second {}\n", self.second);
        for ModelPlan { model, wanted, reason, limit, regions, .. } in &self.round.plans {
            text += &format!("{model}: {wanted}, {reason}; limit {limit:?}\n");
            for site @ RegionPlan { wanted, reason, problems, replicas, .. } in regions {
                let region = site.place();
                let replicas = replicas.iter().map(|it| {
                    format!("{}{} {}", it.state, if it.is_outdated { "*" } else { "" }, it.on.join("+"))
                });
                text +=
                    &format!("  {region}: {wanted}, {reason} {problems:?} {:?}\n", Vec::from_iter(replicas));
            }
        }
        text
    }
}
