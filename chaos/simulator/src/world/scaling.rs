//! The real planner at the leader, and agents that run the replicas of its pools.

use super::control::{MODEL, WEIGHTS};
use super::{Edge, Part, SECOND, World};
use crate::name;
use crate::node::Node;
use crate::plan::{Life, Plan, Process};
use fleet_model::{Agent, Fleet};
use planner::{Facts, Planner};
use scenario::drill::Tenant;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::fleet::{Demand, Flow, Occupancy, Phase};
use types::{NodeKey, RegionName, UnixMs};

pub(super) struct Scaling {
    /// Each leader begins with a new one.
    pub(super) planner: Planner,
    fleet: Fleet,
}

impl Scaling {
    pub(super) fn new(nodes: &[Node]) -> Self {
        let mut fleet = Fleet::default();
        for node in nodes {
            let agent = fleet.agents.entry(node.key.clone()).or_default();
            (agent.start_ms, agent.inventory.files) =
                (SECOND.as_millis() as u32, [WEIGHTS.to_owned()].into());
        }
        Self { planner: Planner::default(), fleet }
    }

    /// A region has no capacity, or has it again.
    pub(super) fn exhaust(&mut self, region: &RegionName, is_exhausted: bool) {
        let agents = self.fleet.agents.iter_mut().filter(|(key, _)| key.region == *region);
        agents.for_each(|(_, agent)| agent.is_exhausted = is_exhausted);
    }
}

pub(super) fn flows(plan: &Plan) -> Vec<Flow> {
    let flow = |Tenant { regions, priority, .. }: &Tenant| {
        let regions = (!regions.is_empty()).then(|| Vec::from_iter(BTreeSet::from_iter(regions.clone())));
        fleet_model::flow(name(MODEL), regions, *priority)
    };
    plan.tenants.iter().map(flow).collect()
}

impl World<'_> {
    /// To be called every second, which is also how long a replica takes to start.
    pub(super) fn scale(&mut self) {
        let in_touch = Vec::from_iter((0..self.plan.regions.len()).map(|region| self.is_in_touch(region)));
        let reports = |process| {
            in_touch[self.region_of(process)] && matches!(self.life(process), Life::Up | Life::Draining)
        };
        let silent = Vec::from_iter((0..self.nodes.len()).map(|node| !reports(Process::Node(node))));
        let edges = Vec::from_iter((0..self.edges.len()).filter(|edge| reports(Process::Edge(*edge))));
        for (key, agent) in &mut self.scaling.fleet.agents {
            let (at, slots) = (self.numbers[key], self.plan.node.slots as u32);
            (agent.is_silent, agent.inventory.is_draining) =
                (silent[at], self.nodes[at].life == Life::Draining);
            share_load(agent, self.nodes[at].load(), slots * self.nodes[at].replicas);
        }
        self.step_agents();
        if self.leader.is_none() {
            return;
        }
        let mut inventories = self.scaling.fleet.reports();
        // The engines of a node die and start together, which only the node knows.
        for (_, inventory) in
            inventories.iter_mut().filter(|(key, _)| !self.nodes[self.numbers[*key]].is_ready(self.now))
        {
            let serving =
                Arc::make_mut(inventory).replicas.iter_mut().filter(|it| it.phase == Phase::Serving);
            serving.for_each(|replica| replica.phase = Phase::Starting);
        }
        let demands = edges.into_iter().map(|edge| self.demand(edge)).collect();
        let (now, stopwatch) = (self.clock(), self.stopwatch());
        let round = self.scaling.planner.round(&Facts {
            intent: &self.control.intent,
            nodes: &inventories,
            edges: &demands,
            scalers: &BTreeMap::new(),
            now,
            wall: UnixMs(self.now.as_millis() as u64),
        });
        self.tally.work.planner_rounds.extend(stopwatch.map(|began| began.elapsed()));
        round.changes.iter().for_each(|changes| self.control.store.apply(changes));
        self.step_agents();
    }

    fn step_agents(&mut self) {
        self.scaling.fleet.step(&self.control.store, self.now.as_millis() as u64);
        for (key, agent) in &self.scaling.fleet.agents {
            let (node, processes) = (&mut self.nodes[self.numbers[key]], || agent.processes.values());
            node.replicas = processes().filter(|process| process.phase == Phase::Serving).count() as u32;
            if agent.is_exhausted && processes().any(fleet_model::Process::waits) {
                *self.harm.entry(Part::Cloud(node.region)).or_default() += 1;
            }
        }
    }

    fn demand(&mut self, at: usize) -> (NodeKey, Arc<Demand>) {
        let Edge { model, open, .. } = &mut self.edges[at];
        let requests = open.iter().map(|number| &self.requests[*number]);
        let held = requests.filter(|request| request.held_since.is_some()).filter_map(|request| request.flow);
        (model.key.clone(), Arc::new(model.demand.report(held, self.now.as_millis() as u64)))
    }
}

/// A node has one queue. Its replicas that serve share the load, and those that drain what exceeds their `slots`.
fn share_load(agent: &mut Agent, Occupancy { running, queued }: Occupancy, slots: u32) {
    let shares =
        [(Phase::Serving, running.min(slots), queued), (Phase::Draining, running.saturating_sub(slots), 0)];
    for (phase, running, queued) in shares {
        let processes = Vec::from_iter(agent.processes.values_mut().filter(|process| process.phase == phase));
        let count = processes.len() as u32;
        for (number, process) in (0..).zip(processes) {
            // These parts add up to the whole.
            process.load =
                Occupancy { running: (running + number) / count, queued: (queued + number) / count };
        }
    }
}
