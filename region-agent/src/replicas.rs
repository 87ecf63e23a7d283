//! Runs the replicas that the intent wants on this node: when the intent or a replica changes, makes a new plan and
//! tells the supervisors.
//!
//! [`placement`] makes the plan. Each replica has a number, which determines its port, and a
//! [`supervisor`] of its [`built_in`] engine, which starts the process ([`launch`]), probes it and publishes its
//! [status](crate::replica_status). The number is free again when the supervisor has ended.

pub(crate) mod built_in;
pub mod launch;
mod placement;

use crate::desired::{Desired, ReplicaSet, ReplicaSpec};
use crate::node::Node;
use crate::processes::Purpose;
use crate::replica_status::{NodeStatus, Progress, ReplicaStatus};
use crate::supervisor;
use crate::supervisor::life::{Life, Timeouts};
use built_in::BuiltIn;
use launch::Launcher;
use placement::{Current, Plan};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::{self, JoinError, JoinSet};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};

pub struct Replicas {
    options: Options,
    status: watch::Sender<NodeStatus>,
    supervised: BTreeMap<u16, Supervised>,
    supervisors: JoinSet<()>,
    /// How often replicas were started on each port that is free now.
    starts: BTreeMap<u16, u32>,
}

/// Where replicas run, and how long their requests may finish.
pub struct Options {
    pub node: Arc<Node>,
    pub launcher: Launcher,
    /// The address of replica 0. The others use the next ports.
    pub first: SocketAddr,
    pub ports: u16,
    pub drain: Duration,
}

struct Supervised {
    spec: ReplicaSpec,
    drain: CancellationToken,
    /// The last that its deployment has said, which may be gone when it drains.
    drain_max: watch::Sender<Duration>,
    supervisor: task::Id,
    /// When all edges have seen that it serves.
    known_at: Option<Instant>,
}

impl Replicas {
    pub fn new(options: Options) -> Self {
        Self {
            options,
            status: watch::Sender::default(),
            supervised: BTreeMap::new(),
            supervisors: JoinSet::new(),
            starts: BTreeMap::new(),
        }
    }

    pub fn status(&self) -> watch::Receiver<NodeStatus> {
        self.status.subscribe()
    }

    /// Follows the intent until `drain`; returns when all replicas have finished and ended.
    ///
    /// Does nothing before there is an intent.
    pub async fn run(mut self, mut intent: watch::Receiver<Option<Arc<Desired>>>, drain: CancellationToken) {
        let mut status = self.status.subscribe();
        self.adopt();
        loop {
            let desired = intent.borrow_and_update().clone();
            let now = Instant::now();
            if let Some(desired) = desired {
                self.apply(&desired, now);
            }
            let known = self.supervised.values().filter_map(|replica| replica.known_at);
            let next_known = known.filter(|at| *at > now).min();
            tokio::select! {
                () = drain.cancelled() => break,
                Some(ended) = self.supervisors.join_next_with_id() => self.remove(ended),
                Ok(()) = intent.changed() => {}
                // An old replica may end when its successor serves.
                Ok(()) = status.changed() => {}
                () = tokio::time::sleep_until(next_known.unwrap_or(now)), if next_known.is_some() => {}
            }
        }
        for replica in self.supervised.values() {
            replica.drain_max.send_replace(self.options.drain);
            replica.drain.cancel();
        }
        while let Some(ended) = self.supervisors.join_next_with_id().await {
            self.remove(ended);
        }
    }

    /// Supervises the replicas of the agent that this one replaces, under their numbers and ids.
    fn adopt(&mut self) {
        let inherited =
            self.options.launcher.processes.inherited().into_iter().filter_map(|purpose| match purpose {
                Purpose::Replica { number, start, spec } if number < self.options.ports => {
                    Some((number, (start, spec)))
                }
                Purpose::Replica { .. } | Purpose::Server { .. } => None,
            });
        let inherited: BTreeMap<_, _> = inherited.collect();
        self.options.node.slots.set_versions(&inherited.values().map(|(_, spec)| spec.version).collect());
        for (number, (start, spec)) in inherited {
            self.starts.insert(number, start);
            self.add(number, spec);
        }
    }

    fn apply(&mut self, desired: &Desired, now: Instant) {
        for Supervised { spec, drain_max, .. } in self.supervised.values() {
            if let Some(time) = desired.drains.get(&spec.served_name) {
                drain_max.send_replace(*time);
            }
        }
        let current = self.current(now);
        let Plan { start, drain, waiting } = placement::plan(desired, &current, self.options.ports);
        for number in drain {
            if let Some(replica) = self.supervised.get(&number) {
                info!(number, model = %replica.spec.served_name, version = %replica.spec.version, "replica no longer wanted; draining it");
                replica.drain.cancel();
            }
        }
        let staying = self.supervised.values().filter(|replica| !replica.drain.is_cancelled());
        let versions: BTreeSet<_> =
            staying.map(|replica| &replica.spec).chain(start.values()).map(|spec| spec.version).collect();
        // Before the first replica of a version can serve.
        self.options.node.slots.set_versions(&versions);
        for (number, spec) in start {
            self.add(number, spec);
        }
        self.publish(desired.replica_count(), waiting);
    }

    fn current(&mut self, now: Instant) -> BTreeMap<u16, Current> {
        let status = self.status.borrow();
        let current = |(number, replica): (&u16, &mut Supervised)| {
            // A replica that was told to drain counts as draining, even before its supervisor has reported it.
            let progress = match status.by_number.get(number) {
                Some(status) if !replica.drain.is_cancelled() => status.progress(),
                _ => Progress::Draining,
            };
            let is_new =
                progress == Progress::Serving && now < *replica.known_at.get_or_insert(now + EDGES_KNOW_IN);
            (*number, Current { spec: replica.spec.clone(), progress, is_new })
        };
        self.supervised.iter_mut().map(current).collect()
    }

    fn add(&mut self, number: u16, spec: ReplicaSpec) {
        info!(number, model = %spec.served_name, version = %spec.version, "adding replica");
        let address = SocketAddr::new(self.options.first.ip(), self.options.first.port() + number);
        let starts = self.starts.get(&number).copied().unwrap_or(0);
        self.status.send_modify(|status| {
            status.by_number.insert(number, ReplicaStatus::new(address, spec.clone(), starts));
        });
        let drain_max = watch::Sender::new(self.options.drain);
        let engine = BuiltIn {
            node: self.options.node.clone(),
            launcher: self.options.launcher.clone(),
            number,
            address,
            spec: spec.clone(),
            files: None,
            drain_max: drain_max.subscribe(),
            status: self.status.clone(),
        };
        let drain = CancellationToken::new();
        let (node, told) = (self.options.node.clone(), drain.clone());
        let life = Life::new(starts, Timeouts::BUILT_IN_ENGINE);
        let supervise =
            async move { supervisor::keep_running(engine, life, &node.metrics.engine_exits, &told).await };
        let supervisor = self.supervisors.spawn(supervise).id();
        self.supervised.insert(number, Supervised { spec, drain, drain_max, supervisor, known_at: None });
    }

    fn remove(&mut self, ended: Result<(task::Id, ()), JoinError>) {
        let id = match ended {
            Ok((id, ())) => id,
            Err(error) => {
                error!(%error, "the supervisor of a replica panicked; starting the replica again");
                error.id()
            }
        };
        let mut supervised = self.supervised.iter();
        let number = supervised.find(|(_, replica)| replica.supervisor == id).map(|(number, _)| *number);
        let Some(number) = number else { return };
        self.supervised.remove(&number);
        self.status.send_modify(|status| {
            if let Some(replica) = status.by_number.remove(&number) {
                self.starts.insert(number, replica.starts);
            }
        });
        info!(number, "replica removed");
    }

    fn publish(&self, wanted: u32, waiting: Vec<ReplicaSet>) {
        self.status.send_if_modified(|status| {
            if status.wanted == wanted && status.waiting == waiting {
                return false;
            }
            if status.waiting != waiting {
                let replicas: u32 = waiting.iter().map(|set| u32::from(set.count)).sum();
                if replicas > 0 {
                    warn!(
                        replicas,
                        ports = self.options.ports,
                        "no free engine port for some replicas; they start when others have exited"
                    );
                } else {
                    info!("all replicas have an engine port again");
                }
            }
            (status.wanted, status.waiting) = (wanted, waiting);
            true
        });
    }
}

/// Time for edges to see that a replica serves: they probe an idle node every second, from across the world.
const EDGES_KNOW_IN: Duration = Duration::from_secs(2);
