//! The leader's job: plans, writes the pools, and passes them to their scalers.

use super::drivers::Drivers;
use super::{Fleet, ROUND_EVERY};
use crate::cluster::Cluster;
use crate::jobs::{Done, Job, JobError, Writer};
use std::collections::BTreeMap;
use std::time::Duration;
use tracing::info;
use types::access::{Action, Order};
use types::intent::{Change, Operation, is_large_loss};
use types::{ModelName, NodeKey};

pub(crate) struct Planning {
    fleet: Fleet,
    cluster: Cluster,
    writer: Writer,
    drivers: Drivers,
    /// The numbers that were last logged.
    wanted: BTreeMap<ModelName, u32>,
}

impl Planning {
    pub(crate) fn new(fleet: Fleet, cluster: Cluster) -> Self {
        let (writer, drivers, wanted) = Default::default();
        Self { fleet, cluster, writer, drivers, wanted }
    }

    /// Returns the number of pools that were changed.
    async fn write(&mut self, models: &[Vec<Change>]) -> Result<usize, JobError> {
        let changes = models.concat();
        let (count, deleted) =
            (changes.len(), changes.iter().filter(|it| matches!(it.operation, Operation::Delete(_))).count());
        // An agent sees only the pools of its region, and expects to be told of a large loss among as few as ten.
        let faults = self.writer.write(&self.cluster.raft, changes, is_large_loss(deleted, 10)).await?;
        // The previous leader has written in between, or an operator has. The next round sees that.
        faults.first().inspect(|fault| info!(%fault, "plan not written; planning again"));
        Ok(if faults.is_empty() { count } else { 0 })
    }

    /// Its certificates go with it. A voter is never removed this way.
    async fn remove_host(&self, host: NodeKey) -> Result<(), JobError> {
        let Cluster { raft, guard, .. } = &self.cluster;
        let has_joined = raft.state().access().host(&host).is_some();
        if !has_joined || !self.cluster.members_on(&host).is_empty() {
            return Ok(());
        }
        info!(%host, "instance terminated; removing its host");
        let by = self.cluster.dialer.identity().current().name().holder();
        let nodes = state::plan::remove_nodes_of(&raft.state(), &host);
        Ok(guard.commit(by, Action::Order(Order::RemoveHost(host)), nodes, None).await?)
    }

    fn log_numbers(&mut self) {
        let before = std::mem::take(&mut self.wanted);
        for plan in &self.fleet.latest().plans {
            if before.get(&plan.model) != Some(&plan.wanted) {
                info!(model = %plan.model, replicas = plan.wanted, reason = plan.reason, limit = plan.limit, "planned replicas changed");
            }
            self.wanted.insert(plan.model.clone(), plan.wanted);
        }
    }
}

/// A new term starts without drivers.
impl Clone for Planning {
    fn clone(&self) -> Self {
        Self::new(self.fleet.clone(), self.cluster.clone())
    }
}

impl Job for Planning {
    const NAME: &'static str = "planner";
    const PERIOD: Duration = ROUND_EVERY;

    async fn run(&mut self) -> Result<Done, JobError> {
        let round = self.fleet.round().await?;
        // Agents and edges would not follow.
        if self.cluster.raft.state().restored().is_some_and(|restore| !restore.is_confirmed) {
            return Ok(Done::new("waiting for `rhumb cluster confirm-restore`".to_owned()));
        }
        self.log_numbers();
        // First, because the pool is the only record that they were instances.
        for host in round.gone_hosts {
            self.remove_host(host).await?;
        }
        let mut changed = 0;
        for models in round.changes.chunks(MODELS_PER_WRITE) {
            changed += self.write(models).await?;
        }
        self.drivers.follow(&self.fleet);
        Ok(Done::new(if changed > 0 { format!("pools changed: {changed}") } else { String::new() }))
    }

    fn resign(&self) {
        self.fleet.0.scalers.lock().clear();
    }
}

/// Each has at most 64 pools and its deployment, and a write at most 1,000 changes.
const MODELS_PER_WRITE: usize = 15;
