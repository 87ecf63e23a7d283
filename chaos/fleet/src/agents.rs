//! The agents of all regions: they run the replicas of the pools, and report them.

use crate::REGIONS;
use fleet_model::Store;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use types::fleet::{GpuReport, Inventory, Occupancy, Phase, ReplicaReport};
use types::intent::ReplicaState;
use types::{Engine, NodeKey};

pub(crate) struct Agents {
    pub(crate) nodes: Vec<NodeKey>,
    /// By the name under which edges know them.
    pub(crate) replicas: BTreeMap<NodeKey, Replica>,
    /// The region whose nodes have lost power.
    pub(crate) lost: Option<usize>,
    inventories: BTreeMap<NodeKey, Arc<Inventory>>,
    start_ms: u32,
}

pub(crate) struct Replica {
    pub(crate) region: usize,
    pub(crate) phase: Phase,
    pub(crate) running: u32,
    /// The numbers of the requests that wait for a slot.
    pub(crate) queue: VecDeque<usize>,
    agent: NodeKey,
    pub(crate) ready_ms: u32,
}

impl Agents {
    pub(crate) fn new(store: &Store, start_ms: u32) -> Self {
        let gpu =
            GpuReport { name: "NVIDIA H100 80GB HBM3".to_owned(), memory_mib: 81_559, ..Default::default() };
        let (engines, gpus) = ([Engine::Vllm].into(), vec![gpu; GPUS as usize]);
        let inventory = Arc::new(Inventory { engines, gpus, ..Inventory::default() });
        let inventories = store.nodes().map(|key| (key.clone(), inventory.clone())).collect();
        Self {
            nodes: store.nodes().cloned().collect(),
            replicas: BTreeMap::new(),
            lost: None,
            inventories,
            start_ms,
        }
    }

    /// Starts and drains replicas as the pools say. Calls `turned` with the region, and true for a start.
    pub(crate) fn follow(&mut self, store: &Store, now_ms: u32, mut turned: impl FnMut(usize, bool)) {
        let mut before = std::mem::take(&mut self.replicas);
        for pool in store.pools() {
            let region = REGIONS.iter().position(|it| it.0 == pool.key.region.as_str()).unwrap_or_default();
            for wish in &pool.replicas {
                let key = pool.node(&wish.name);
                let mut replica = before.remove(&key).unwrap_or_else(|| {
                    let (agent, queue) = (pool.node(&wish.nodes[0]), VecDeque::new());
                    Replica { region, phase: Phase::Stopped, running: 0, queue, agent, ready_ms: 0 }
                });
                let runs = matches!(wish.state, ReplicaState::Active | ReplicaState::Warming);
                match (replica.phase, runs) {
                    _ if self.lost == Some(region) => {}
                    (Phase::Stopped, true) => {
                        (replica.phase, replica.ready_ms) = (Phase::Starting, now_ms + self.start_ms);
                        turned(region, true);
                    }
                    (Phase::Starting | Phase::Serving, false) => {
                        replica.phase = Phase::Draining;
                        turned(region, false);
                    }
                    _ => {}
                }
                self.replicas.insert(key, replica);
            }
        }
        for (key, removed) in before {
            assert_eq!(removed.phase, Phase::Stopped, "{key} was removed before it had drained");
        }
    }

    pub(crate) fn advance(&mut self, now_ms: u32) {
        for replica in self.replicas.values_mut() {
            replica.phase = match replica.phase {
                Phase::Starting if replica.ready_ms <= now_ms => Phase::Serving,
                Phase::Draining if replica.running == 0 => Phase::Stopped,
                phase => phase,
            };
        }
    }

    pub(crate) fn lose(&mut self, region: usize) {
        self.lost = Some(region);
        self.inventories.retain(|key, _| key.region.as_str() != REGIONS[region].0);
        for replica in self.replicas.values_mut().filter(|replica| replica.region == region) {
            (replica.phase, replica.running, replica.queue) = (Phase::Stopped, 0, VecDeque::new());
        }
    }

    pub(crate) fn report(&mut self) -> &BTreeMap<NodeKey, Arc<Inventory>> {
        for inventory in self.inventories.values_mut().map(Arc::make_mut) {
            inventory.replicas.clear();
            inventory.gpus.iter_mut().for_each(|gpu| gpu.user = None);
        }
        for (key, replica) in &self.replicas {
            let Some(inventory) = self.inventories.get_mut(&replica.agent).map(Arc::make_mut) else {
                continue;
            };
            inventory.replicas.push(ReplicaReport {
                name: Some(key.node.clone()),
                phase: replica.phase,
                load: Occupancy { running: replica.running, queued: replica.queue.len() as u32 },
                start_ms: (replica.phase == Phase::Serving).then_some(self.start_ms),
                ..ReplicaReport::default()
            });
            if replica.phase != Phase::Stopped {
                let free = inventory.gpus.iter_mut().find(|gpu| gpu.user.is_none());
                free.expect("the planner places a replica only where a GPU is free").user =
                    Some(key.node.clone());
            }
        }
        &self.inventories
    }
}

impl Replica {
    pub(crate) fn requests(&self) -> u32 {
        self.running + self.queue.len() as u32
    }
}

/// Of each node.
pub(crate) const GPUS: u32 = 8;
