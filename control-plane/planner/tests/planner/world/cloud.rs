//! A scaler with its driver: Kubernetes, a group of instances, KEDA or the receiver of a webhook.

use super::{START_SECONDS, Store, World, name};
use types::NodeKey;
use types::fleet::{ScalerReport, Unit};
use types::intent::{Pool, PoolKey, ReplicaState, Scaler};

#[derive(Default)]
pub struct Cloud {
    /// The number that it is set to.
    pub replicas: u32,
    pub machines: Vec<Machine>,
    pub min: u32,
    pub max: Option<u32>,
    /// More machines than this get no GPU.
    pub capacity: Option<usize>,
    /// A pod waits this long for a node, which an autoscaler adds for it.
    pub node_seconds: u64,
    /// Its pods get nodes, and crash there.
    pub crashes: bool,
    /// Machines beyond its number, as in a rolling update.
    pub surge: usize,
    /// It accepts each number, and does nothing.
    pub is_idle: bool,
    /// While it is full, it has not tried all zones yet.
    pub is_retrying: bool,
    pub is_unreachable: bool,
    pub other_writer: Option<String>,
    pub created: u32,
    /// Tells its machines from those of another cloud in the same region.
    pub suffix: &'static str,
    scaler: Option<Scaler>,
    /// The nodes that it has added to the cluster.
    added: Vec<NodeKey>,
}

/// A pod, an instance or a server.
pub struct Machine {
    pub id: String,
    /// `None` while it cannot be scheduled.
    began: Option<u64>,
    /// Since when a node is on its way for it.
    ordered: Option<u64>,
}

impl Cloud {
    /// Its oldest machine stops serving, and the platform does not notice.
    pub fn freeze_one(&mut self) {
        self.machines[0].began = Some(u64::from(u32::MAX));
    }

    /// The cloud takes its machines back, and has no others.
    pub fn reclaim(&mut self) {
        self.machines.clear();
        self.capacity = Some(0);
    }

    /// With machines that have run for a while.
    pub fn preset(&mut self, replicas: u32) {
        self.replicas = replicas;
        (0..replicas).for_each(|_| self.create(Some(0)));
    }

    pub(super) fn step(
        &mut self,
        key: &PoolKey,
        store: &Store,
        second: u64,
    ) -> Option<Result<ScalerReport, String>> {
        let pool = store.pool(key).filter(|pool| pool.scaler.is_some())?;
        self.scaler.clone_from(&pool.scaler);
        if self.is_unreachable {
            return Some(Err("cannot connect to the API server".to_owned()));
        }
        if let Some(wanted) = pool.wanted.filter(|_| self.other_writer.is_none()) {
            self.obey(pool, wanted);
        }
        let is_full = self.fill(second);
        let unit = |machine: &Machine| Unit {
            id: machine.id.clone(),
            url: machine
                .began
                .filter(|_| self.has_pods())
                .map(|_| name(&format!("http://{}/v1", machine.id))),
            problem: match machine.began {
                None => Some("Insufficient nvidia.com/gpu".to_owned()),
                Some(_) => self.crashes.then(|| "CrashLoopBackOff".to_owned()),
            },
            is_unschedulable: machine.began.is_none(),
        };
        let replicas = Some(self.replicas);
        Some(Ok(match self.scaler.as_ref()? {
            Scaler::Keda(_) => ScalerReport::default(),
            Scaler::Webhook(_) => ScalerReport { replicas: pool.wanted.and(replicas), ..Default::default() },
            _ => ScalerReport {
                replicas,
                min: self.min,
                max: self.max,
                units: self.machines.iter().map(unit).collect(),
                removes_last: self.removes_last(),
                no_capacity: (is_full && !self.is_retrying)
                    .then(|| "InsufficientInstanceCapacity".to_owned()),
                retrying: (is_full && self.is_retrying).then(|| "zone a is full".to_owned()),
                other_writer: self.other_writer.clone(),
            },
        }))
    }

    fn obey(&mut self, pool: &Pool, wanted: u32) {
        let is_stopping = |machine: &Machine| {
            let mut stopping = pool.replicas.iter().filter(|replica| replica.state == ReplicaState::Stopping);
            stopping.any(|replica| replica.external.as_ref().unwrap().id == machine.id)
        };
        if self.is_idle {
            self.replicas = wanted;
            return;
        }
        if self.removes_last() {
            while self.machines.pop_if(|machine| is_stopping(machine)).is_some() {}
        } else if matches!(self.scaler, Some(Scaler::Keda(_))) {
            self.machines.truncate(wanted as usize);
        } else {
            self.machines.retain(|machine| !is_stopping(machine));
        }
        self.replicas = wanted.max(self.machines.len().saturating_sub(self.surge) as u32);
    }

    /// Returns true if it lacks instances.
    fn fill(&mut self, second: u64) -> bool {
        let capacity = self.capacity.unwrap_or(usize::MAX);
        while self.machines.len() < self.replicas as usize + self.surge && !self.is_idle {
            if self.machines.len() >= capacity && !self.has_pods() {
                return true;
            }
            self.create(None);
            if !self.has_pods() {
                self.machines.last_mut().unwrap().began = Some(second);
            }
        }
        for machine in self.machines.iter_mut().take(capacity).filter(|it| it.began.is_none()) {
            if second >= *machine.ordered.get_or_insert(second) + self.node_seconds {
                machine.began = Some(second);
            }
        }
        false
    }

    fn create(&mut self, began: Option<u64>) {
        self.machines.push(Machine {
            id: format!("m{}-{}", self.suffix, self.created),
            began,
            ordered: None,
        });
        self.created += 1;
    }

    fn has_pods(&self) -> bool {
        matches!(self.scaler, Some(Scaler::Kubernetes(_)))
    }

    fn removes_last(&self) -> bool {
        matches!(&self.scaler, Some(Scaler::Kubernetes(pods)) if pods.leader_worker_set.is_some())
    }

    pub(super) fn is_up(&self, id: &str, second: u64) -> bool {
        self.running(second).any(|machine| machine.id == id)
    }

    /// The engines behind each node of an operator.
    pub(super) fn behind_node(&self, second: u64) -> Option<usize> {
        matches!(self.scaler, Some(Scaler::Keda(_))).then(|| self.running(second).count())
    }

    fn running(&self, second: u64) -> impl Iterator<Item = &Machine> {
        let has_started = move |began: u64| began == 0 || second >= began + START_SECONDS;
        self.machines.iter().filter(move |machine| !self.crashes && machine.began.is_some_and(has_started))
    }
}

/// An instance joins as a host, and a receiver adds and removes servers.
pub(super) fn run_machines(world: &mut World) {
    let mut clouds = std::mem::take(&mut world.clouds);
    for (key, cloud) in &mut clouds {
        let has_instances = cloud.scaler.as_ref().is_some_and(Scaler::has_instances);
        if !has_instances && !matches!(cloud.scaler, Some(Scaler::Webhook(_))) {
            continue;
        }
        let running: Vec<NodeKey> =
            cloud.running(world.second).map(|it| name(&format!("{}/{}", key.region, it.id))).collect();
        for node in running.iter().filter(|node| !cloud.added.contains(node)) {
            if has_instances {
                world.join(&node.to_string(), "a", 1);
            } else {
                world.add_server(&node.to_string(), None);
            }
        }
        for node in cloud.added.iter().filter(|node| !running.contains(node)) {
            if world.fleet.agents.remove(node).is_none() {
                world.delete(&format!("node/{node}"));
            }
        }
        cloud.added = running;
    }
    world.clouds = clouds;
}
