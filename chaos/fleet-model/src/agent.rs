//! A region agent: it runs the processes that name its node, gives them GPUs, and reports. Its fields are its faults.

use crate::Turn;
use crate::jobs::{Jobs, PROGRAM};
use crate::process::{Order, Process};
use std::collections::BTreeMap;
use types::fleet::{GpuReport, Inventory, Phase, ReplicaReport};
use types::intent::Revision;
use types::{Engine, NodeKey, NodeName};

#[derive(Default)]
pub struct Agent {
    /// What it reports besides its replicas.
    pub inventory: Inventory,
    /// How long its engines take to start.
    pub start_ms: u32,
    /// The host is off.
    pub is_down: bool,
    /// Only the control plane cannot reach it.
    pub is_silent: bool,
    /// Its engines never finish their start.
    pub hangs: bool,
    /// No start begins, and it reports those that wait as failed.
    pub is_exhausted: bool,
    /// Changes each report.
    pub tamper: Option<fn(&mut Inventory)>,
    /// The number of starts that it has begun.
    pub starts: u32,
    pub processes: BTreeMap<NodeName, Process>,
    pub(crate) jobs: Jobs,
    /// The revision of the intent that it has followed.
    revision: Revision,
}

impl Agent {
    /// A host with vLLM.
    pub fn new(gpus: usize, start_ms: u32) -> Self {
        let gpu = GpuReport {
            name: "NVIDIA H100 80GB HBM3".to_owned(),
            memory_mib: 81_559,
            is_divisible: true,
            ..Default::default()
        };
        let (engines, gpus) = ([Engine::Vllm].into(), vec![gpu; gpus]);
        let inventory = Inventory {
            engines,
            gpus,
            memory_gib: 256,
            programs: [crate::name(PROGRAM)].into(),
            ..Default::default()
        };
        Self { inventory, start_ms, ..Self::default() }
    }

    /// Ends its processes, as a GPU that falls off the bus does.
    pub fn crash_engines(&mut self) {
        self.processes.values_mut().for_each(|process| process.phase = Phase::Failed);
    }

    pub(crate) fn is_behind(&self, revision: Revision) -> bool {
        !self.is_down && !self.is_silent && self.revision != revision
    }

    pub(crate) fn follow(
        &mut self,
        revision: Revision,
        orders: BTreeMap<NodeKey, Order>,
        turns: &mut Vec<Turn>,
    ) {
        self.revision = revision;
        let removed = self.processes.extract_if(.., |_, process| !orders.contains_key(&process.key));
        turns.extend(removed.map(|(_, it)| Turn { replica: it.key, from: it.phase, to: None }));
        for (key, order) in orders {
            let entry = self.processes.entry(key.node.clone());
            entry.or_insert_with(|| Process::new(key, order.clone())).follow(order);
        }
    }

    pub(crate) fn advance(&mut self, now_ms: u64, turns: &mut Vec<Turn>) {
        if self.is_down {
            (self.processes, self.jobs, self.revision) = Default::default();
        }
        for gpu in &mut self.inventory.gpus {
            let runs = |it: &Process| matches!(it.phase, Phase::Starting | Phase::Serving | Phase::Draining);
            gpu.release(|user| !self.processes.get(user).is_some_and(runs));
        }
        let mut processes = Vec::from_iter(&mut self.processes);
        processes.sort_by_key(|(_, process)| !process.order.is_heir);
        for (name, process) in processes {
            let from = process.phase;
            process.turn();
            let may_begin = process.waits() && !self.is_exhausted;
            if may_begin
                && let Some(wait_ms) = self.jobs.claim(&mut self.inventory.gpus, name, &process.order.needs)
            {
                (process.began_ms, self.starts) = (Some(now_ms + wait_ms), self.starts + 1);
            }
            process.start(now_ms, self.start_ms, self.hangs);
            if process.phase != from {
                process.since_ms = now_ms;
                turns.push(Turn { replica: process.key.clone(), from, to: Some(process.phase) });
            }
        }
        self.jobs.advance(&mut self.inventory.gpus, now_ms);
    }

    pub(crate) fn report(&self, key: &NodeKey) -> Option<Inventory> {
        let report = |process: &Process| {
            let is_per_node = process.key == *key;
            let (phase, detail) = match process.phase {
                _ if process.waits() && self.is_exhausted => (Phase::Failed, "no capacity"),
                phase if process.waits() => (phase, "no GPU is free"),
                Phase::Failed => (Phase::Failed, "it exited with status 1"),
                phase => (phase, ""),
            };
            ReplicaReport {
                name: (!is_per_node).then(|| process.key.node.clone()),
                model: is_per_node.then(|| process.order.model.clone()),
                version: None,
                phase,
                load: process.load,
                is_woken: process.is_woken,
                start_ms: process.start_ms,
                crashes: process.crashes,
                detail: detail.to_owned(),
            }
        };
        let mut inventory = Inventory {
            replicas: self.processes.values().map(report).collect(),
            jobs: self.jobs.reports(),
            ..self.inventory.clone()
        };
        self.tamper.inspect(|tamper| tamper(&mut inventory));
        (!self.is_down && !self.is_silent).then_some(inventory)
    }
}
