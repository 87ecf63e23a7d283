//! One scaled model under given requests, with the real planner and routing. `rhumb deployment replay` and the benchmark of
//! autoscaling run on it.
//!
//! Each second, replicas advance and edges probe them; each round, the planner writes pools. [`requests`] happen in between,
//! at [`engine`]s that slow down under load. Neither caches nor the network are simulated.

mod engine;
mod probes;
mod requests;
mod tally;

pub use engine::EngineSpeed;
pub use tally::{Figures, Minute, Tally};

use fleet_model::{Fleet, Process, SimulatedEdge, Store, Turn, planned_jobs};
use planner::{Facts, Intent, Job, Planner, Round};
use requests::Requests;
use routing::{Health, RoutingTable};
use std::collections::BTreeMap;
use std::time::Duration;
use types::fleet::Phase;
use types::intent::Deployment;
use types::{HardwareName, Monotonic, NodeKey, RegionName, UnixMs};

/// One request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Arrival {
    pub at_ms: u32,
    /// The index of its edge.
    pub edge: u8,
    /// Without those that are cached.
    pub prompt_tokens: u32,
    pub output_tokens: u32,
}

/// What a run begins with.
pub struct Scene {
    /// With regions and agents.
    pub store: Store,
    pub fleet: Fleet,
    /// It is scaled, and runs a stock engine under agents.
    pub deployment: Deployment,
    /// The region of each edge.
    pub edges: Vec<RegionName>,
    /// That of the deployment's own hardware, and of the kinds that differ from it.
    pub speed: EngineSpeed,
    pub speeds: BTreeMap<HardwareName, EngineSpeed>,
    /// What requests are judged by, whatever the deployment says.
    pub targets: Option<types::intent::Targets>,
    pub wall: UnixMs,
}

pub struct World {
    pub scene: Scene,
    pub edges: Vec<SimulatedEdge>,
    pub tally: Tally,
    pub now_ms: u32,
    /// Both follow the store.
    intent: Intent,
    table: RoutingTable,
    requests: Requests,
}

impl World {
    pub fn new(mut scene: Scene) -> Self {
        scene.store.deploy(scene.deployment.clone());
        let edge =
            |region| SimulatedEdge::new(fleet_model::name(&format!("{region}/edge")), Health::default(), 0);
        let mut world = Self {
            edges: scene.edges.iter().map(edge).collect(),
            tally: Tally::default(),
            now_ms: 0,
            intent: Intent::default(),
            table: RoutingTable::default(),
            requests: Requests::new(&scene.deployment, scene.edges.len()),
            scene,
        };
        world.follow();
        world
    }

    /// Runs until the next full second, and takes the requests of that time from the front of `load`.
    pub fn second(&mut self, load: &mut &[Arrival]) {
        let end_ms = self.now_ms + 1_000;
        let (due, later) = load.split_at(load.partition_point(|arrival| arrival.at_ms < end_ms));
        *load = later;
        for arrival in due {
            self.run_until(arrival.at_ms);
            self.arrive(*arrival);
        }
        self.run_until(end_ms);
        self.pay();
        let Scene { store, fleet, .. } = &mut self.scene;
        fleet.step(store, end_ms.into());
        // A lost region has no processes, but edges probe all that the intent has there.
        let lost = fleet.agents.iter().find(|(_, agent)| agent.is_down).map(|(key, _)| &key.region);
        for key in self.table.nodes.keys().filter(|key| Some(&key.region) == lost) {
            self.edges.iter_mut().for_each(|edge| edge.health.probe_missed(key, clock(end_ms)));
        }
        for at in 0..self.edges.len() {
            self.probe(at);
            self.release(at);
        }
    }

    /// One round of the planner.
    pub fn plan(&mut self, planner: &mut Planner) -> Round {
        let edges = (0..self.edges.len()).map(|at| self.report(at)).collect();
        let round = planner.round(&Facts {
            intent: &self.intent,
            nodes: &self.scene.fleet.reports(),
            edges: &edges,
            scalers: &BTreeMap::new(),
            now: clock(self.now_ms),
            wall: self.scene.wall + Duration::from_millis(self.now_ms.into()),
        });
        round.changes.iter().for_each(|changes| self.scene.store.apply(changes));
        self.follow();
        self.tally.minute(self.now_ms - 1).slots = round.plans.first().map_or(0, |plan| plan.slots);
        round
    }

    /// Agents and edges learn of a write in the same second.
    pub fn follow(&mut self) {
        let Scene { store, fleet, .. } = &mut self.scene;
        if store.revision == self.intent.revision() {
            return;
        }
        let jobs = planned_jobs(store).map(|(job, revision)| Job::new(job.clone(), revision));
        self.intent = Intent::new(store.revision, store.resources.values()).with_jobs(jobs.collect());
        let table = routing::from_intent::build(store.resources.values(), &self.edges[0].key.region);
        self.table = table.expect("edges accept every pool that the planner writes");
        self.edges.iter_mut().for_each(|edge| edge.health.follow(&self.table));
        for Turn { replica, from, to } in fleet.step(store, self.now_ms.into()) {
            match (from, to) {
                (_, None) => {
                    assert_eq!(from, Phase::Stopped, "{replica} was removed before it had drained");
                    self.requests.forget(&replica);
                }
                (Phase::Stopped, _) => self.tally.turned(replica.region, true, self.now_ms),
                (Phase::Starting, Some(Phase::Stopped)) | (_, Some(Phase::Draining)) => {
                    self.tally.turned(replica.region, false, self.now_ms);
                }
                _ => {}
            }
        }
        assert!(!fleet.processes().any(Process::waits), "a replica was placed where no GPU is free");
    }

    /// Counts the last second of each replica that has a process.
    fn pay(&mut self) {
        let Scene { store, fleet, deployment, .. } = &self.scene;
        let minute = self.tally.minute(self.now_ms - 1);
        for pool in store.pools() {
            let runs = |key: &NodeKey| fleet.replica(key).is_some_and(|it| it.phase != Phase::Stopped);
            let replicas = pool.replicas.iter().filter(|it| runs(&pool.node(&it.name))).count() as u64;
            let placement = deployment.placement_on(&pool.key.region, pool.hardware.as_ref());
            minute.replica_seconds += replicas;
            match placement.and_then(|it| it.price_per_hour) {
                Some(price) => minute.cost_nanos += replicas * price.0 / 3_600,
                None => minute.unpriced_seconds += replicas,
            }
        }
    }
}

pub fn clock(ms: u32) -> Monotonic {
    Monotonic::from_micros(u64::from(ms) * 1000)
}
