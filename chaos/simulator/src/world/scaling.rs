//! The real planner at the leader, and agents that run the replicas of its pools.

use super::control::{MODEL, WEIGHTS};
use super::{Part, SECOND, World};
use crate::name;
use crate::plan::{Life, Plan, Process};
use planner::{Facts, Planner};
use scenario::drill::Tenant;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use types::fleet::{Demand, Flow, Inventory, Occupancy, Phase, ReplicaReport};
use types::intent::ReplicaState;
use types::{NodeKey, NodeName, UnixMs};

#[derive(Default)]
pub(super) struct Fleet {
    /// Each leader begins with a new one.
    pub(super) planner: Planner,
    /// The regions without capacity.
    pub(super) exhausted: BTreeSet<usize>,
    /// By node.
    replicas: BTreeMap<usize, BTreeMap<NodeName, Phase>>,
    /// When each edge last had a request open.
    open_at: BTreeMap<usize, Duration>,
}

pub(super) fn flows(plan: &Plan) -> Vec<Flow> {
    let flow = |tenant: &Tenant| Flow {
        model: name(MODEL),
        version: None,
        regions: (!tenant.regions.is_empty())
            .then(|| Vec::from_iter(BTreeSet::from_iter(tenant.regions.clone()))),
        priority: tenant.priority,
        arrived: 0,
        served: 0,
        open: 0,
        held: 0,
        idle_ms: 0,
    };
    plan.tenants.iter().map(flow).collect()
}

impl World<'_> {
    /// To be called every second, which is also how long a replica takes to start.
    pub(super) fn scale(&mut self) {
        self.advance_replicas();
        if self.leader.is_none() {
            return;
        }
        let in_touch = Vec::from_iter((0..self.plan.regions.len()).map(|region| self.is_in_touch(region)));
        let reports = |process| {
            in_touch[self.region_of(process)] && matches!(self.life(process), Life::Up | Life::Draining)
        };
        let nodes = Vec::from_iter((0..self.nodes.len()).filter(|node| reports(Process::Node(*node))));
        let edges = Vec::from_iter((0..self.edges.len()).filter(|edge| reports(Process::Edge(*edge))));
        let inventories = nodes.iter().map(|node| self.inventory(*node)).collect();
        let demands = edges.into_iter().map(|edge| self.demand(edge)).collect();
        let (now, stopwatch) = (self.clock(), self.stopwatch());
        let round = self.fleet.planner.round(&Facts {
            intent: &self.control.intent,
            nodes: &inventories,
            edges: &demands,
            scalers: &BTreeMap::new(),
            now,
            wall: UnixMs(self.now.as_millis() as u64),
        });
        self.tally.work.planner_rounds.extend(stopwatch.map(|began| began.elapsed()));
        round.changes.iter().for_each(|changes| self.control.store.apply(changes));
        self.follow_pools(&nodes);
    }

    fn advance_replicas(&mut self) {
        for (at, replicas) in &mut self.fleet.replicas {
            let node = &mut self.nodes[*at];
            let fits = node.load().running as usize <= self.plan.node.slots * node.replicas as usize;
            for phase in replicas.values_mut() {
                *phase = match *phase {
                    Phase::Starting => Phase::Serving,
                    Phase::Draining if fits => Phase::Stopped,
                    phase => phase,
                };
            }
            node.replicas = replicas.values().filter(|phase| **phase == Phase::Serving).count() as u32;
        }
    }

    /// These agents start and drain replicas as the pools say.
    fn follow_pools(&mut self, nodes: &[usize]) {
        let mut wishes: BTreeMap<usize, Vec<(NodeName, bool)>> = BTreeMap::new();
        for pool in self.control.store.pools() {
            for wish in &pool.replicas {
                let runs = matches!(wish.state, ReplicaState::Active | ReplicaState::Warming);
                wishes
                    .entry(self.numbers[&pool.node(&wish.nodes[0])])
                    .or_default()
                    .push((wish.name.clone(), runs));
            }
        }
        for node in nodes {
            let (before, region) =
                (self.fleet.replicas.remove(node).unwrap_or_default(), self.nodes[*node].region);
            let mut replicas = BTreeMap::new();
            for (name, runs) in wishes.remove(node).unwrap_or_default() {
                let phase = match (before.get(&name).copied().unwrap_or(Phase::Stopped), runs) {
                    (Phase::Stopped | Phase::Failed, true) if self.fleet.exhausted.contains(&region) => {
                        self.harmed(Part::Cloud(region));
                        Phase::Failed
                    }
                    (Phase::Stopped | Phase::Failed, true) => Phase::Starting,
                    (Phase::Draining, true) => Phase::Serving,
                    (Phase::Starting | Phase::Serving | Phase::Failed, false) => Phase::Draining,
                    (phase, _) => phase,
                };
                replicas.insert(name, phase);
            }
            self.nodes[*node].replicas =
                replicas.values().filter(|phase| **phase == Phase::Serving).count() as u32;
            self.fleet.replicas.insert(*node, replicas);
        }
    }

    fn inventory(&self, at: usize) -> (NodeKey, Arc<Inventory>) {
        let (node, mut replicas) = (&self.nodes[at], Vec::new());
        let (Occupancy { running, queued }, mut serving) = (node.load(), 0);
        for (name, phase) in self.fleet.replicas.get(&at).into_iter().flatten() {
            let mut report =
                ReplicaReport { name: Some(name.clone()), phase: *phase, ..ReplicaReport::default() };
            if *phase == Phase::Serving && !node.is_ready(self.now) {
                report.phase = Phase::Starting;
            } else if *phase == Phase::Serving {
                // These parts add up to the whole.
                let part = |whole: u32| (whole + serving) / node.replicas;
                report.load = Occupancy { running: part(running), queued: part(queued) };
                report.start_ms = Some(SECOND.as_millis() as u32);
                serving += 1;
            }
            replicas.push(report);
        }
        let (is_draining, files) = (node.life == Life::Draining, [WEIGHTS.to_owned()].into());
        let inventory = Inventory { is_draining, files, replicas, ..Inventory::default() };
        (node.key.clone(), Arc::new(inventory))
    }

    fn demand(&mut self, at: usize) -> (NodeKey, Arc<Demand>) {
        let (edge, open_at) = (&self.edges[at], self.fleet.open_at.entry(at).or_default());
        if !edge.open.is_empty() {
            *open_at = self.now;
        }
        let (mut flows, idle_ms) = (edge.flows.clone(), (self.now - *open_at).as_millis() as u64);
        for request in edge.open.iter().map(|number| &self.requests[*number]) {
            flows[request.tenant].held += u32::from(request.held_since.is_some());
        }
        // Edges report one flow for all tenants with the same regions and class.
        let mut merged: Vec<Flow> = Vec::new();
        for flow in flows.into_iter().filter(|flow| flow.arrived > 0) {
            match merged.iter_mut().find(|it| (&it.regions, it.priority) == (&flow.regions, flow.priority)) {
                Some(sum) => {
                    (sum.arrived, sum.served) = (sum.arrived + flow.arrived, sum.served + flow.served);
                    (sum.open, sum.held) = (sum.open + flow.open, sum.held + flow.held);
                }
                None => merged.push(Flow { idle_ms, ..flow }),
            }
        }
        let [boot, uptime_ms] = [edge.started, self.now - edge.started].map(|time| time.as_millis() as u64);
        let key =
            NodeKey { region: self.plan.regions[edge.region].name.clone(), node: name(&format!("e{at}")) };
        (key, Arc::new(Demand { boot, uptime_ms, flows: merged, ..Demand::default() }))
    }
}
