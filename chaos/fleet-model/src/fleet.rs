//! All agents: what the intent orders each to run, and what they report.

use crate::{Agent, Order, Process, Store, planned_jobs};
use std::collections::BTreeMap;
use std::iter::repeat;
use std::sync::Arc;
use types::fleet::{Inventory, Phase};
use types::intent::{ReplicaState, Resource};
use types::{ModelName, NodeKey};

#[derive(Default)]
pub struct Fleet {
    pub agents: BTreeMap<NodeKey, Agent>,
    /// The agent of each replica, and for a group that of its leader.
    hosts: BTreeMap<NodeKey, NodeKey>,
}

/// An agent has changed the phase of a process.
pub struct Turn {
    pub replica: NodeKey,
    pub from: Phase,
    /// `None` if the intent no longer has it.
    pub to: Option<Phase>,
}

impl Fleet {
    /// Agents follow the intent if they hear of it, and their processes take one step.
    pub fn step(&mut self, store: &Store, now_ms: u64) -> Vec<Turn> {
        let mut turns = Vec::new();
        if self.agents.values().any(|agent| agent.is_behind(store.revision)) {
            self.follow(store, &mut turns);
        }
        self.agents.values_mut().for_each(|agent| agent.advance(now_ms, &mut turns));
        self.end_broken_groups(store);
        turns
    }

    /// The inventories of the agents that reach the control plane.
    pub fn reports(&self) -> BTreeMap<NodeKey, Arc<Inventory>> {
        self.agents
            .iter()
            .filter_map(|(key, agent)| Some((key.clone(), Arc::new(agent.report(key)?))))
            .collect()
    }

    pub fn processes(&self) -> impl Iterator<Item = &Process> {
        self.agents.values().flat_map(|agent| agent.processes.values())
    }

    pub fn processes_mut(&mut self) -> impl Iterator<Item = &mut Process> {
        self.agents.values_mut().flat_map(|agent| agent.processes.values_mut())
    }

    /// The process that gets what edges send to `key`.
    pub fn replica(&self, key: &NodeKey) -> Option<&Process> {
        self.agents.get(self.hosts.get(key)?)?.processes.get(&key.node)
    }

    pub fn replica_mut(&mut self, key: &NodeKey) -> Option<&mut Process> {
        self.agents.get_mut(self.hosts.get(key)?)?.processes.get_mut(&key.node)
    }

    fn follow(&mut self, store: &Store, turns: &mut Vec<Turn>) {
        let mut orders = self.orders(store);
        self.hosts.clear();
        for (key, agent) in &mut self.agents {
            if agent.is_behind(store.revision) {
                agent.follow(store.revision, orders.remove(key).unwrap_or_default(), turns);
                let jobs = planned_jobs(store).map(|(job, _)| job);
                let here = jobs.filter(|job| *job.region() == key.region && job.nodes.contains(&key.node));
                agent.jobs.follow(&Vec::from_iter(here));
            }
            let leaders = agent.processes.values().filter(|process| !process.order.is_worker);
            self.hosts.extend(leaders.map(|process| (process.key.clone(), key.clone())));
        }
    }

    /// By agent, and then by the key of the process.
    fn orders(&self, store: &Store) -> BTreeMap<NodeKey, BTreeMap<NodeKey, Order>> {
        let plain = |model: &ModelName| {
            let (needs, args, sleeps, is_worker) = Default::default();
            Order {
                model: model.clone(),
                state: ReplicaState::Active,
                needs,
                args,
                sleeps,
                is_worker,
                is_heir: false,
            }
        };
        let mut orders: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
        let mut add = |agent, key, order| drop(orders.entry(agent).or_default().insert(key, order));
        for resource in store.all() {
            match resource {
                Resource::Node(node) => {
                    let Some((agent, server)) = node.host().zip(node.server()) else { continue };
                    add(agent, node.key.clone(), plain(&server.models[0]));
                }
                Resource::Deployment(it) => {
                    for placement in it.placements.iter().filter(|it| it.replicas_per_node > 0) {
                        let agents = self.agents.keys().filter(|agent| agent.region == placement.region);
                        agents.for_each(|agent| add(agent.clone(), agent.clone(), plain(&it.model)));
                    }
                }
                Resource::Pool(pool) => {
                    for (replica, node) in pool.replicas.iter().flat_map(|it| repeat(it).zip(&it.nodes)) {
                        let spec = pool.spec(replica).expect("a pool has the specs of its replicas");
                        let order = Order {
                            model: pool.key.model.clone(),
                            state: replica.state,
                            needs: spec.needs.clone(),
                            args: spec.engine.args.clone(),
                            sleeps: spec.engine.sleep,
                            is_worker: replica.nodes[0] != *node,
                            is_heir: !replica.gpus_from.is_empty(),
                        };
                        add(pool.node(node), pool.node(&replica.name), order);
                    }
                }
                _ => {}
            }
        }
        orders
    }

    /// The leader of a group exits when one of its workers has.
    fn end_broken_groups(&mut self, store: &Store) {
        for (pool, replica) in store.pools().flat_map(|pool| repeat(pool).zip(&pool.replicas)) {
            let has_exited = |agent: &Agent| {
                agent.is_down
                    || agent.processes.get(&replica.name).is_some_and(|it| it.phase == Phase::Failed)
            };
            if replica.nodes.iter().skip(1).any(|worker| has_exited(&self.agents[&pool.node(worker)])) {
                self.replica_mut(&pool.node(&replica.name))
                    .into_iter()
                    .for_each(|it| it.phase = Phase::Failed);
            }
        }
    }
}
