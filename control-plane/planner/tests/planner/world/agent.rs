//! A region agent: it runs the replicas that name its node, and gives them GPUs.

use super::{START_SECONDS, Store, Traffic};
use std::collections::BTreeMap;
use types::fleet::{GpuReport, Inventory, Phase, ReplicaReport};
use types::intent::{Needs, ReplicaState, Resource};
use types::{Engine, ModelName, NodeKey, NodeName};

#[derive(Default)]
pub struct Agent {
    /// Without its replicas.
    pub inventory: Inventory,
    /// The host is off.
    pub is_down: bool,
    /// Only the control plane cannot reach it.
    pub is_silent: bool,
    /// Its engines never finish their start.
    pub hangs: bool,
    pub tamper: Option<fn(&mut Inventory)>,
    pub(super) starts: u32,
    pub(super) processes: BTreeMap<NodeName, Process>,
}

/// An engine's argument `--crash` makes each start fail, `--hang` makes it endless, and `--slow` ten times as long.
pub(super) struct Process {
    pub(super) model: ModelName,
    pub(super) phase: Phase,
    pub(super) is_woken: bool,
    order: Order,
    /// When it got its GPUs.
    began: Option<u64>,
    is_waking: bool,
    start_ms: Option<u32>,
}

/// What the intent says about a process.
#[derive(Clone)]
struct Order {
    state: ReplicaState,
    needs: Needs,
    args: Vec<String>,
    sleeps: bool,
    is_worker: bool,
}

impl Agent {
    pub fn new(gpus: usize) -> Self {
        let gpu =
            GpuReport { name: "NVIDIA H100 80GB HBM3".to_owned(), memory_mib: 81_559, ..Default::default() };
        let (engines, gpus) = ([Engine::Vllm].into(), vec![gpu; gpus]);
        Self {
            inventory: Inventory { engines, gpus, memory_gib: 256, ..Default::default() },
            ..Self::default()
        }
    }

    pub(super) fn step(&mut self, key: &NodeKey, store: &Store, traffic: &Traffic, second: u64) {
        if self.is_down {
            self.processes.clear();
        } else if !self.is_silent {
            self.follow(orders(key, store));
        }
        for gpu in &mut self.inventory.gpus {
            let runs = |it: &Process| matches!(it.phase, Phase::Starting | Phase::Serving | Phase::Draining);
            gpu.user.take_if(|user| !self.processes.get(user).is_some_and(runs));
        }
        for (name, process) in &mut self.processes {
            let is_busy = traffic.has_requests(&NodeKey { region: key.region.clone(), node: name.clone() });
            process.turn(is_busy);
            if process.phase == Phase::Starting {
                if process.began.is_none() && assign(&mut self.inventory.gpus, name, &process.order.needs) {
                    (process.began, self.starts) = (Some(second), self.starts + 1);
                }
                process.start(second, self.hangs);
            }
        }
    }

    fn follow(&mut self, orders: BTreeMap<NodeName, (ModelName, Order)>) {
        self.processes.retain(|name, _| orders.contains_key(name));
        for (name, (model, order)) in orders {
            let process = self.processes.entry(name).or_insert_with(|| Process {
                model,
                phase: Phase::Stopped,
                is_woken: false,
                order: order.clone(),
                began: None,
                is_waking: false,
                start_ms: None,
            });
            process.is_woken &= order.state == ReplicaState::Standby;
            process.order = order;
        }
    }

    /// Ends its processes, as a GPU that falls off the bus does.
    pub fn crash_engines(&mut self) {
        self.processes.values_mut().for_each(|process| process.phase = Phase::Failed);
    }

    pub(super) fn report(&self, key: &NodeKey, traffic: &Traffic) -> Option<Inventory> {
        let report = |(name, process): (&NodeName, &Process)| {
            let is_per_node = *name == key.node;
            let detail = match (process.phase, process.began) {
                (Phase::Starting, None) => "no GPU is free",
                (Phase::Failed, _) => "it exited with status 1",
                _ => "",
            };
            ReplicaReport {
                name: (!is_per_node).then(|| name.clone()),
                model: is_per_node.then(|| process.model.clone()),
                version: None,
                phase: process.phase,
                load: traffic.load(&NodeKey { region: key.region.clone(), node: name.clone() }),
                is_woken: process.is_woken,
                start_ms: process.start_ms,
                detail: detail.to_owned(),
            }
        };
        let mut inventory =
            Inventory { replicas: self.processes.iter().map(report).collect(), ..self.inventory.clone() };
        self.tamper.inspect(|tamper| tamper(&mut inventory));
        (!self.is_down && !self.is_silent).then_some(inventory)
    }
}

impl Process {
    /// Begins or ends a start or a drain.
    fn turn(&mut self, is_busy: bool) {
        let Order { state, sleeps, .. } = self.order;
        let should_run = matches!(state, ReplicaState::Active | ReplicaState::Warming) || self.is_woken;
        let sleeps = sleeps && state == ReplicaState::Standby;
        self.phase = match self.phase {
            Phase::Draining if should_run => Phase::Serving,
            Phase::Stopped | Phase::Asleep if should_run => {
                (self.began, self.is_waking) = (None, self.phase == Phase::Asleep);
                Phase::Starting
            }
            phase if should_run => phase,
            Phase::Failed => Phase::Failed,
            Phase::Serving => Phase::Draining,
            Phase::Draining if is_busy => Phase::Draining,
            Phase::Draining | Phase::Asleep if sleeps => Phase::Asleep,
            _ => Phase::Stopped,
        };
    }

    fn start(&mut self, second: u64, hangs: bool) {
        let Some(took) = self.began.map(|began| second - began) else { return };
        let has = |flag: &str| self.order.args.iter().any(|arg| arg == flag);
        let needed = if has("--slow") { 10 * START_SECONDS } else { START_SECONDS };
        if has("--crash") && took >= 9 {
            self.phase = Phase::Failed;
        } else if self.order.is_worker || self.is_waking {
            self.phase = Phase::Serving;
        } else if took >= needed && !hangs && !has("--hang") {
            (self.phase, self.start_ms) = (Phase::Serving, Some(took as u32 * 1_000));
        }
    }
}

/// A replica of `replicas_per_node` goes by the name of its node here.
fn orders(key: &NodeKey, store: &Store) -> BTreeMap<NodeName, (ModelName, Order)> {
    let (state, needs) = (ReplicaState::Active, Needs::default());
    let plain = Order { state, needs, args: Vec::new(), sleeps: false, is_worker: false };
    let mut orders = BTreeMap::new();
    for resource in store.all() {
        match resource {
            Resource::Node(node) if node.host().as_ref() == Some(key) => {
                orders
                    .insert(node.key.node.clone(), (node.server().unwrap().models[0].clone(), plain.clone()));
            }
            Resource::Deployment(it)
                if it.placement(&key.region).is_some_and(|it| it.replicas_per_node > 0) =>
            {
                orders.insert(key.node.clone(), (it.model.clone(), plain.clone()));
            }
            Resource::Pool(pool) if pool.key.region == key.region => {
                for replica in pool.replicas.iter().filter(|replica| replica.nodes.contains(&key.node)) {
                    let spec = pool.spec(replica).unwrap();
                    let order = Order {
                        state: replica.state,
                        needs: spec.needs.clone(),
                        args: spec.engine.args.clone(),
                        sleeps: spec.engine.sleep,
                        is_worker: replica.nodes[0] != key.node,
                    };
                    orders.insert(replica.name.clone(), (pool.key.model.clone(), order));
                }
            }
            _ => {}
        }
    }
    orders
}

fn assign(gpus: &mut [GpuReport], user: &NodeName, needs: &Needs) -> bool {
    let is_free = |gpu: &GpuReport| gpu.user.is_none() && gpu.fault.is_none() && !gpu.is_foreign;
    let free = gpus.iter_mut().filter(|gpu| is_free(gpu) && needs.accepts_gpu(&gpu.name, gpu.memory_mib));
    let taken: Vec<_> = free.take(needs.gpus.into()).collect();
    let is_enough = taken.len() == usize::from(needs.gpus);
    taken.into_iter().filter(|_| is_enough).for_each(|gpu| gpu.user = Some(user.clone()));
    is_enough
}

/// The leader of a group exits when one of its workers has.
pub(super) fn end_broken_groups(agents: &mut BTreeMap<NodeKey, Agent>, store: &Store) {
    for (pool, replica) in store.pools().flat_map(|pool| pool.replicas.iter().map(move |it| (pool, it))) {
        let Some((leader, workers)) = replica.nodes.split_first() else { continue };
        let has_exited = |agent: &Agent| {
            agent.is_down || agent.processes.get(&replica.name).is_some_and(|it| it.phase == Phase::Failed)
        };
        if workers.iter().any(|worker| has_exited(&agents[&pool.node(worker)])) {
            let leader = agents.get_mut(&pool.node(leader)).unwrap().processes.get_mut(&replica.name);
            leader.into_iter().for_each(|process| process.phase = Phase::Failed);
        }
    }
}
