//! A model of the control plane: a voter leads while a majority reaches it, and edges learn what it writes.

use super::{Event, World, version};
use crate::name;
use crate::plan::{Life, Plan, RegionPlan};
use fleet_model::Store;
use planner::Intent;
use routing::RoutingTable;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;
use types::RegionName;
use types::intent::{Deployment, Drain, DrainScope, Operation, Placement, Resource, Version};

pub(super) struct Control {
    pub(super) store: Store,
    /// Both follow the store.
    pub(super) intent: Intent,
    pub(super) table: Rc<RoutingTable>,
    /// The regions that are drained in that table.
    drained: BTreeSet<usize>,
    /// Drains and their ends, which an operator repeats until there is a leader.
    unwritten: Vec<(usize, bool)>,
}

impl Control {
    pub(super) fn new(plan: &Plan) -> Self {
        let mut store = Store::default();
        plan.regions.iter().for_each(|region| store.add_region(&region.name, region.place, region.nodes));
        let placement = |region: &RegionPlan| Placement {
            min: region.replicas_min,
            ..Placement::per_node(region.name.clone(), plan.scaling.is_none().into())
        };
        let placements = plan.regions.iter().filter(|region| region.serves).map(placement).collect();
        let mut deployment = Deployment::new(name(MODEL), version(), placements);
        (deployment.scaling, deployment.engine.slots) = (plan.scaling, plan.node.slots as u32);
        store.put(Resource::Version(Box::new(Version::new(
            version(),
            name(MODEL),
            format!("file://{WEIGHTS}"),
        ))));
        store.deploy(deployment);
        let (intent, table) = read(&store, plan);
        Self { store, intent, table, drained: BTreeSet::new(), unwritten: Vec::new() }
    }

    /// Whether an edge with this table knows that a region is drained.
    pub(super) fn is_known_drained(&self, region: usize, table: &Rc<RoutingTable>) -> bool {
        self.drained.contains(&region) && Rc::ptr_eq(table, &self.table)
    }

    fn write_drain(&mut self, region: &RegionName, is_drained: bool) {
        let drain = Drain {
            scope: DrainScope::Region(region.clone()),
            reason: String::new(),
            until_unix_ms: None,
            pod: false,
        };
        let drain = Resource::Drain(drain);
        let operation = if is_drained { Operation::Put(drain) } else { Operation::Delete(drain.id()) };
        self.store.write([operation]);
    }
}

fn read(store: &Store, plan: &Plan) -> (Intent, Rc<RoutingTable>) {
    let table = routing::from_intent::build(store.resources.values(), &plan.regions[0].name);
    let mut table = table.expect("edges accept all that the simulator and the planner write");
    table.regions.values_mut().for_each(|region| region.drained &= plan.settings.drains);
    (Intent::new(store.revision, store.resources.values()), Rc::new(table))
}

impl World<'_> {
    pub(super) fn elect(&mut self) {
        self.after(ELECTION_TICK, Event::Elects);
        match self.leader {
            Some(leader) if self.has_majority(leader) => return,
            Some(leader) => self.depose(leader),
            None => {}
        }
        let candidates = Vec::from_iter((0..self.voters.len()).filter(|voter| self.has_majority(*voter)));
        if self.now.is_zero() || self.rng.u32(0..ELECTION_TICKS_MEAN) == 0 {
            self.leader = self.rng.choice(candidates);
            self.leader.into_iter().for_each(|leader| self.open_central(leader));
        }
    }

    fn has_majority(&self, voter: usize) -> bool {
        let votes = (0..self.voters.len()).filter(|other| self.reaches_voter(voter, *other)).count();
        self.voters[voter].life == Life::Up && votes > self.voters.len() / 2
    }

    pub(super) fn reaches_voter(&self, region: usize, voter: usize) -> bool {
        self.voters[voter].life == Life::Up && self.connects(region, voter)
    }

    /// The nearest voter that the processes of a region reach.
    pub(super) fn voter_for(&self, region: usize) -> Option<usize> {
        let reached = (0..self.voters.len()).filter(|voter| self.reaches_voter(region, *voter));
        reached.min_by_key(|voter| self.links[region][*voter].latency)
    }

    /// Whether the processes of a region and the leader hear of each other.
    pub(super) fn is_in_touch(&self, region: usize) -> bool {
        self.leader
            .zip(self.voter_for(region))
            .is_some_and(|(leader, voter)| self.reaches_voter(voter, leader))
    }

    pub(super) fn drain(&mut self, region: usize, is_drained: bool) {
        self.control.unwritten.push((region, is_drained));
        self.publish();
    }

    /// Gives the latest routing table to the edges that are in touch.
    pub(super) fn publish(&mut self) {
        if self.leader.is_none() {
            return;
        }
        let control = &mut self.control;
        for (region, is_drained) in std::mem::take(&mut control.unwritten) {
            control.write_drain(&self.plan.regions[region].name, is_drained);
            control.drained.retain(|drained| *drained != region);
            control.drained.extend(is_drained.then_some(region));
        }
        if control.store.revision != control.intent.revision() {
            (control.intent, control.table) = read(&control.store, self.plan);
        }
        for at in 0..self.edges.len() {
            let edge = &self.edges[at];
            let is_behind = edge.routes && !Rc::ptr_eq(&edge.table, &self.control.table);
            if is_behind && matches!(edge.life, Life::Up | Life::Draining) && self.is_in_touch(edge.region) {
                let (stopwatch, edge) = (self.stopwatch(), &mut self.edges[at]);
                edge.table = self.control.table.clone();
                edge.model.health.follow(&edge.table);
                self.tally.work.tables_followed.extend(stopwatch.map(|began| began.elapsed()));
            }
        }
    }
}

pub(super) const MODEL: &str = "model";
pub(super) const WEIGHTS: &str = "/weights";
/// An election takes 2.1 s on average.
const ELECTION_TICK: Duration = Duration::from_millis(300);
const ELECTION_TICKS_MEAN: u32 = 7;
