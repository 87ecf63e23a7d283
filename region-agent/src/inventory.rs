//! What this node tells the planner: what it has, and the state and queue of each engine.

use crate::config::Config;
use crate::desired::assignment::Work;
use crate::desired::{Desired, ReplicaSpec};
use crate::hosted::Server;
use crate::node::Node;
use crate::planned::Status;
use crate::replica_status::{NodeStatus, Progress, ReplicaStatus};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use types::fleet::{Inventory, Occupancy, Phase, ReplicaReport};
use types::{Condition, ModelVersion, NodeName};

#[derive(Clone)]
pub(crate) struct Reporter {
    node: Arc<Node>,
    desired: watch::Receiver<Option<Arc<Desired>>>,
    replicas: watch::Receiver<NodeStatus>,
    /// What does not change, and the files.
    host: watch::Sender<Inventory>,
}

impl Reporter {
    pub(crate) fn new(
        config: &Config,
        node: Arc<Node>,
        desired: watch::Receiver<Option<Arc<Desired>>>,
        replicas: watch::Receiver<NodeStatus>,
    ) -> Self {
        let host = Inventory {
            engines: config.commands.keys().filter_map(|entry| entry.parse().ok()).collect(),
            releases: config.commands.keys().filter(|entry| entry.contains('@')).cloned().collect(),
            labels: config.labels.clone(),
            memory_gib: crate::gpus::host_memory_gib(),
            programs: config.programs.keys().cloned().collect(),
            ..Inventory::default()
        };
        Self { node, desired, replicas, host: watch::Sender::new(host) }
    }

    /// On a task of its own, because a network file system may hang.
    pub(crate) async fn watch_files(mut self) {
        loop {
            let wanted =
                self.desired.borrow_and_update().as_ref().map(|it| it.files.clone()).unwrap_or_default();
            let mut files = BTreeSet::new();
            for file in wanted {
                files.extend(tokio::fs::try_exists(&file).await.unwrap_or(false).then_some(file));
            }
            self.host.send_modify(|host| host.files = files);
            if let Ok(Err(_)) = tokio::time::timeout(FILES_EVERY, self.desired.changed()).await {
                return;
            }
        }
    }

    /// `None` before the first intent, when it would seem that nothing is to run here.
    pub(crate) fn inventory(&self) -> Option<Inventory> {
        let desired = self.desired.borrow().clone()?;
        let (reading, statuses) = (self.node.gpus.reading(), self.node.planned.statuses());
        let mut replicas = self.built_in(&desired, &statuses);
        let stock = desired.planned.iter().filter_map(|(name, it)| match &it.work {
            Work::Stock(stock) => Some((name, Some(stock.version))),
            Work::BuiltIn(_) => None,
        });
        for (name, version) in stock.chain(desired.servers.keys().map(|name| (name, None))) {
            let (server, status) = (self.node.servers.get(name.as_str()), statuses.get(name));
            let awaited = version.filter(|_| server.is_none() && status.is_some_and(Status::runs));
            let crashes = self.node.servers.exits.crashes(name);
            let report = ReplicaReport { crashes, ..server_report(name, server.as_deref(), status) };
            replicas.push(self.with_fetch(report, awaited));
        }
        Some(Inventory {
            gpus: self.node.gpus.reports(&reading),
            gpu_problem: reading.problem,
            is_draining: self.node.slots.is_draining(),
            replicas,
            fetches: self.node.files.store().map(|store| store.fetches()).unwrap_or_default(),
            hosts_servers: !desired.servers.is_empty(),
            jobs: self.node.jobs.lock().values().cloned().collect(),
            ..self.host.borrow().clone()
        })
    }

    /// `awaited` is the version of a replica that is to run, and has no process.
    fn with_fetch(&self, report: ReplicaReport, awaited: Option<ModelVersion>) -> ReplicaReport {
        match awaited.and_then(|version| self.node.files.waits_for(version)) {
            Some((phase, detail)) => ReplicaReport { phase, detail, ..report },
            None => report,
        }
    }

    /// Replicas with the same settings are interchangeable. So they get the planner's names in order, the best first.
    fn built_in(&self, desired: &Desired, statuses: &BTreeMap<NodeName, Status>) -> Vec<ReplicaReport> {
        let (node, mut queues) = (self.replicas.borrow(), self.node.slots.status());
        let mut engines: Vec<&ReplicaStatus> = node.by_number.values().collect();
        let order = [Progress::Serving, Progress::Starting, Progress::Failing, Progress::Draining];
        engines.sort_by_key(|engine| order.iter().position(|progress| *progress == engine.progress()));
        let mut report = |spec: &ReplicaSpec, runs: bool| {
            let fits =
                |it: &&ReplicaStatus| it.spec == *spec && !(runs && it.progress() == Progress::Draining);
            let Some(engine) = engines.iter().position(fits).map(|at| engines.remove(at)) else {
                return ReplicaReport {
                    phase: if runs { Phase::Starting } else { Phase::Stopped },
                    ..Default::default()
                };
            };
            let load = queues.get_mut(&spec.version).zip(engine.id.as_ref()).and_then(|(queue, id)| {
                // They share one queue.
                let running = queue.replicas.remove(id)?.running;
                let queued = queue.waiting.div_ceil(queue.replicas.len() as u32 + 1);
                queue.waiting -= queued;
                Some(Occupancy { running, queued })
            });
            let awaited = (runs && engine.pid.is_none()).then_some(spec.version);
            self.with_fetch(engine_report(engine, runs, load.unwrap_or_default()), awaited)
        };
        let mut reports = Vec::new();
        for set in &desired.replicas {
            let (model, version) = (Some(set.spec.served_name.clone()), Some(set.spec.version));
            reports.extend((0..set.count).map(|_| ReplicaReport {
                model: model.clone(),
                version,
                ..report(&set.spec, true)
            }));
        }
        for runs in [true, false] {
            for (name, status) in statuses.iter().filter(|(_, status)| status.runs() == runs) {
                let Some(Work::BuiltIn(spec)) = desired.planned.get(name).map(|it| &it.work) else {
                    continue;
                };
                reports.push(ReplicaReport {
                    name: Some(name.clone()),
                    is_woken: status.is_woken,
                    ..report(spec, runs)
                });
            }
        }
        reports
    }
}

fn engine_report(engine: &ReplicaStatus, runs: bool, load: Occupancy) -> ReplicaReport {
    let (phase, detail) = match engine.progress() {
        _ if !runs => (Phase::Draining, ""),
        Progress::Serving => (Phase::Serving, ""),
        Progress::Failing if engine.failures >= FAILURES_MAX => {
            (Phase::Failed, "it keeps exiting; see `rhumb logs engine`")
        }
        Progress::Starting | Progress::Failing | Progress::Draining => (Phase::Starting, ""),
    };
    ReplicaReport {
        phase,
        load,
        start_ms: millis(engine.start),
        detail: detail.to_owned(),
        ..ReplicaReport::default()
    }
}

/// `planned` is `None` for a server that an operator has added.
fn server_report(name: &NodeName, server: Option<&Server>, planned: Option<&Status>) -> ReplicaReport {
    let state = server.map(|server| server.state().clone());
    let (phase, detail) = match (state.as_ref().map(|state| state.condition), planned) {
        (Some(Condition::Serving), _) => (Phase::Serving, String::new()),
        (_, Some(status)) if status.runs() && matches!(status.phase, Phase::Stopped | Phase::Asleep) => {
            (Phase::Starting, String::new())
        }
        (_, Some(status)) => (status.phase, status.detail.clone()),
        (Some(Condition::Draining), None) => (Phase::Draining, String::new()),
        (_, None) => (Phase::Starting, String::new()),
    };
    ReplicaReport {
        name: Some(name.clone()),
        model: None,
        version: None,
        phase,
        load: server.map(Server::load).unwrap_or_default(),
        is_woken: planned.is_some_and(|status| status.is_woken),
        start_ms: millis(state.and_then(|state| state.start)),
        crashes: 0,
        detail,
    }
}

fn millis(time: Option<Duration>) -> Option<u32> {
    time.map(|time| u32::try_from(time.as_millis()).unwrap_or(u32::MAX))
}

const FILES_EVERY: Duration = Duration::from_secs(5);
const FAILURES_MAX: u32 = 3;
