//! One run. Each second, replicas advance and edges probe them; each round, the autoscaler writes pools. [`requests`]
//! happen in between.

mod probes;
mod requests;

use crate::baselines::{Foresight, Rule, resize};
use crate::load::Arrival;
use crate::regions::{REGIONS, clock, edge_key, region_of};
use crate::store::{self, GPUS};
use crate::tally::Tally;
use fleet_model::{Fleet, Process, SimulatedEdge, Store, Turn, name};
use planner::{Facts, Intent, Planner};
use requests::Requests;
use routing::{Health, RoutingTable};
use std::collections::BTreeMap;
use types::UnixMs;
use types::fleet::Phase;
use types::intent::{Deployment, Scaling};

#[derive(Debug, Clone, Copy)]
pub struct Settings {
    pub autoscaler: Autoscaler,
    /// Only the planner reads more of it than `hold_seconds`. Each region has the GPUs for half of `max`.
    pub scaling: Scaling,
    /// The slots of one replica.
    pub slots: u32,
    pub start_ms: u32,
    pub round_seconds: u32,
    pub seconds: u32,
    /// When the region with the most open requests loses its nodes. Its edge and its clients stay.
    pub loss_second: Option<u32>,
}

/// The baselines have the percentage of the slots that they aim to fill.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Autoscaler {
    Planner,
    Rule(u32),
    Foresight(u32),
}

enum Decider {
    Planner(Planner),
    Rule(Box<Rule>),
    Foresight(Foresight),
}

struct World {
    settings: Settings,
    deployment: Deployment,
    store: Store,
    /// Both follow the store.
    intent: Intent,
    table: RoutingTable,
    fleet: Fleet,
    edges: Vec<SimulatedEdge>,
    requests: Requests,
    tally: Tally,
    now_ms: u32,
}

/// `load` is in the order of arrival.
pub fn simulate(load: &[Arrival], settings: Settings) -> Tally {
    let Settings { slots, start_ms, round_seconds, scaling, .. } = settings;
    let mut decider = match settings.autoscaler {
        Autoscaler::Planner => Decider::Planner(Planner::default()),
        Autoscaler::Rule(busy) => Decider::Rule(Box::new(Rule::new(slots, busy))),
        Autoscaler::Foresight(busy) => {
            Decider::Foresight(Foresight::new(load, slots, busy, start_ms + round_seconds * 1000))
        }
    };
    let (mut store, fleet) = store::with_nodes(scaling.max.div_ceil(2 * GPUS), start_ms);
    let deployment = store::deployment(&name("model"), slots, scaling);
    store.deploy(deployment.clone());
    let edges =
        (0..REGIONS.len()).map(|region| SimulatedEdge::new(edge_key(region), Health::default(), 0)).collect();
    let (intent, table, tally) = Default::default();
    let requests = Requests::new(&deployment);
    let mut world =
        World { settings, deployment, store, intent, table, fleet, edges, requests, tally, now_ms: 0 };
    world.follow();
    let mut load = load.iter().peekable();
    for second in 1..=settings.seconds {
        while let Some(arrival) = load.next_if(|arrival| arrival.at_ms < second * 1000) {
            world.run_until(arrival.at_ms);
            world.arrive(*arrival);
        }
        world.run_until(second * 1000);
        if settings.loss_second == Some(second) {
            world.lose((0..REGIONS.len()).max_by_key(|at| world.edges[*at].demand.open()).unwrap_or(0));
        }
        world.second();
        if second.is_multiple_of(round_seconds) {
            world.round(&mut decider);
        }
    }
    world.tally
}

impl World {
    fn second(&mut self) {
        let paid = self.fleet.processes().filter(|replica| replica.phase != Phase::Stopped).count();
        self.tally.minute(self.now_ms - 1).replica_seconds += paid as u64;
        self.fleet.step(&self.store, self.now_ms.into());
        // A lost region has no processes, but edges probe all that the intent has there.
        let lost = self.fleet.agents.iter().find(|(_, agent)| agent.is_down).map(|(key, _)| &key.region);
        for key in self.table.nodes.keys().filter(|key| Some(&key.region) == lost) {
            self.edges.iter_mut().for_each(|edge| edge.health.probe_missed(key, clock(self.now_ms)));
        }
        for at in 0..self.edges.len() {
            self.probe(at);
            self.release(at);
        }
    }

    fn round(&mut self, decider: &mut Decider) {
        let targets = match decider {
            Decider::Planner(planner) => {
                let edges = (0..self.edges.len()).map(|at| self.report(at)).collect();
                let round = planner.round(&Facts {
                    intent: &self.intent,
                    nodes: &self.fleet.reports(),
                    edges: &edges,
                    scalers: &BTreeMap::new(),
                    now: clock(self.now_ms),
                    wall: UnixMs(self.now_ms.into()),
                });
                round.changes.iter().for_each(|changes| self.store.apply(changes));
                None
            }
            Decider::Rule(rule) => Some(rule.targets(&self.edges, self.now_ms)),
            Decider::Foresight(foresight) => Some(foresight.targets(self.now_ms)),
        };
        if let Some(targets) = targets {
            resize(&mut self.store, &self.fleet, &self.deployment, targets);
        }
        if self.store.revision != self.intent.revision() {
            self.follow();
        }
    }

    /// Agents and edges learn of a write in the same second.
    fn follow(&mut self) {
        let (resources, now_ms) = (self.store.resources.values(), self.now_ms);
        self.intent = Intent::new(self.store.revision, resources.clone());
        let table = routing::from_intent::build(resources, &self.edges[0].key.region);
        self.table = table.expect("edges accept every pool that the planner writes");
        self.edges.iter_mut().for_each(|edge| edge.health.follow(&self.table));
        for Turn { replica, from, to } in self.fleet.step(&self.store, now_ms.into()) {
            match (from, to) {
                (_, None) => assert_eq!(from, Phase::Stopped, "{replica} was removed before it had drained"),
                (Phase::Stopped, _) => self.tally.turned(region_of(&replica), true, now_ms),
                (Phase::Starting, Some(Phase::Stopped)) | (_, Some(Phase::Draining)) => {
                    self.tally.turned(region_of(&replica), false, now_ms);
                }
                _ => {}
            }
        }
        assert!(!self.fleet.processes().any(Process::waits), "a replica was placed where no GPU is free");
    }
}
