//! The leader's job: plans, writes the pools and the steps of rollouts, and passes the pools to their scalers.

use super::drivers::Drivers;
use super::{Fleet, ROUND_EVERY};
use crate::cluster::Cluster;
use crate::jobs::{Done, Job, JobError, Writer};
use daemon::sabotage;
use std::collections::BTreeMap;
use std::time::Duration;
use tracing::{info, warn};
use types::access::{Action, Order};
use types::intent::Role;
use types::intent::{Change, Fault, Operation, Reason, Resource, RolloutState, is_large_loss};
use types::{ModelName, ModelVersion, NodeKey};

pub(crate) struct Planning {
    fleet: Fleet,
    cluster: Cluster,
    writer: Writer,
    drivers: Drivers,
    /// The numbers that were last logged.
    wanted: BTreeMap<(ModelName, Option<ModelVersion>, bool), u32>,
}

impl Planning {
    pub(crate) fn new(fleet: Fleet, cluster: Cluster) -> Self {
        let (writer, drivers, wanted) = Default::default();
        Self { fleet, cluster, writer, drivers, wanted }
    }

    /// Returns why the changes of these models were rejected.
    async fn write(&mut self, models: &[Vec<Change>]) -> Result<Option<Fault>, JobError> {
        let changes = models.concat();
        let deleted = changes.iter().filter(|it| matches!(it.operation, Operation::Delete(_))).count();
        // An agent sees only the pools of its region, and expects to be told of a large loss among as few as ten.
        let faults = self.writer.write(&self.cluster.raft, changes, is_large_loss(deleted, 10)).await?;
        // The previous leader has written in between, or an operator has. The next round sees that.
        let is_outdated =
            |it: &Fault| matches!(it.reason, Reason::Stale { .. } | Reason::Exists | Reason::NotFound);
        Ok(faults.into_iter().find(|fault| !is_outdated(fault)))
    }

    /// A model whose changes are rejected, or too large together with others, does not hold those up.
    async fn write_all(&mut self, models: &[Vec<Change>]) -> Result<Option<Fault>, JobError> {
        let mut rejected = None;
        for some in models.chunks(MODELS_PER_WRITE) {
            if self.write(some).await?.is_some() {
                for one in some.chunks(1) {
                    rejected = rejected.or(self.write(one).await?);
                }
            }
        }
        Ok(rejected)
    }

    async fn take_step(&mut self, changes: Vec<Change>) -> Result<Option<Fault>, JobError> {
        for change in &changes {
            if let Operation::Put(Resource::Rollout(rollout)) = &change.operation {
                let (model, step) = (&rollout.model, rollout.timeline.last().map(|it| it.text.as_str()));
                match rollout.state {
                    RolloutState::RolledBack => warn!(%model, step, "rolling back"),
                    _ => info!(%model, step, "rollout advances"),
                }
            }
        }
        self.write(&[changes]).await
    }

    /// Its certificates go with it. A voter is never removed this way.
    async fn remove_host(&self, host: NodeKey) -> Result<(), JobError> {
        let Cluster { raft, access_control, .. } = &self.cluster;
        let has_joined = raft.state().access().host(&host).is_some();
        if !has_joined || !self.cluster.members_on(&host).is_empty() {
            return Ok(());
        }
        info!(%host, "instance terminated; removing its host");
        let by = self.cluster.dialer.identity().current().name().holder();
        let nodes = state::plan::remove_nodes_of(&raft.state(), &host);
        Ok(access_control.commit(by, Action::Order(Order::RemoveHost(host)), nodes, None).await?)
    }

    fn log_numbers(&mut self) {
        let before = std::mem::take(&mut self.wanted);
        for plan in &self.fleet.latest().plans {
            let key = (plan.model.clone(), plan.version, plan.is_prefill());
            if before.get(&key) != Some(&plan.wanted) {
                info!(model = %plan.model, version = plan.version.map(|it| it.short()), role = plan.role.map(Role::as_str), replicas = plan.wanted, reason = plan.reason, limit = plan.limit, "planned replicas changed");
            }
            self.wanted.insert(key, plan.wanted);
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
        let (round, steps) = self.fleet.round().await?;
        // Agents and edges would not follow.
        if self.cluster.raft.state().restored().is_some_and(|restore| !restore.is_confirmed) {
            return Ok(Done::new("waiting for `rhumb cluster confirm-restore`".to_owned()));
        }
        self.log_numbers();
        // First, because the pool is the only record that they were instances.
        for host in round.gone_hosts {
            self.remove_host(host).await?;
        }
        let is_planned = !sabotage::is_off("planner");
        let mut rejected = if is_planned { self.write_all(&round.changes).await? } else { None };
        for changes in steps.into_iter().filter(|_| !sabotage::is_off("rollout-judge")) {
            rejected = rejected.or(self.take_step(changes).await?);
        }
        let fleet = self.fleet.clone();
        self.drivers.follow(&self.fleet, &*tokio::task::spawn_blocking(move || fleet.intent()).await?);
        if let Some(fault) = rejected {
            return Err(format!("cannot write the plan: {fault}").into());
        }
        let changed: usize = round.changes.iter().map(Vec::len).sum();
        Ok(Done::new(if changed > 0 { format!("pools changed: {changed}") } else { String::new() }))
    }

    fn resign(&self) {
        self.fleet.0.scalers.lock().clear();
    }
}

/// Each has at most 64 pools and its deployment, and a write at most 1,000 changes.
const MODELS_PER_WRITE: usize = 15;
