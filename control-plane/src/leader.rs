//! The [jobs](crate::jobs) of the leader.

use crate::cluster::{Cluster, NotRaised};
use crate::config::Config;
use crate::domains::frontends::Frontends;
use crate::domains::orders::Orders;
use crate::domains::publishing::Publishing;
use crate::fleet::Fleet;
use crate::fleet::job::Planning;
use crate::fleet::spending::CountCosts;
use crate::history::keys::KeySuspension;
use crate::hosts::expiry::HostExpiry;
use crate::jobs::{Done, Job, JobError, Jobs, Writer};
use crate::metrics::Metrics;
use crate::restored::{Recall, Reminder};
use crate::stores::StoreUpkeep;
use futures_util::future::BoxFuture;
use raft::Raft;
use state::{State, plan};
use std::sync::Arc;
use std::time::Duration;
use tracing::info;
use types::ClusterVersion;
use types::intent::{Kind, is_large_loss};

/// A task for each job. Add new jobs here.
#[cfg_attr(not(feature = "backup"), expect(unused_variables))]
pub(crate) fn tasks(
    jobs: &Jobs,
    cluster: &Cluster,
    fleet: &Fleet,
    config: &Config,
    metrics: &Arc<Metrics>,
) -> impl Iterator<Item = BoxFuture<'static, ()>> + use<> {
    let raft = &cluster.raft;
    let tasks = [
        Some(jobs.task(DrainExpiry { raft: raft.clone(), writer: Writer::default() })),
        Some(jobs.task(FirstVersion { cluster: cluster.clone(), is_settled: false })),
        Some(jobs.task(Reminder(raft.clone()))),
        Some(jobs.task(Recall(cluster.clone()))),
        Some(jobs.task(HostExpiry::new(cluster.clone()))),
        Some(jobs.task(KeySuspension { cluster: cluster.clone(), history: fleet.history().clone() })),
        Some(jobs.task(Planning::new(fleet.clone(), cluster.clone()))),
        Some(jobs.task(CountCosts(fleet.clone()))),
        Some(jobs.task(StoreUpkeep::new(cluster.clone(), fleet.clone()))),
        Some(jobs.task(Frontends::new(cluster.clone()))),
        Some(jobs.task(Orders::new(raft.clone()))),
        Some(jobs.task(Publishing::new(raft.clone(), config.dial_map.clone()))),
        #[cfg(feature = "backup")]
        config.backup.clone().map(|plan| {
            jobs.task(crate::backup::schedule::Schedule::new(cluster.backups.clone(), plan, metrics.clone()))
        }),
    ];
    tasks.into_iter().flatten()
}

#[derive(Clone)]
struct DrainExpiry {
    raft: Raft<State>,
    writer: Writer,
}

impl Job for DrainExpiry {
    const NAME: &'static str = "drain-expiry";
    const PERIOD: Duration = Duration::from_secs(1);
    const WAKES_ON_CHANGE: bool = true;

    async fn run(&mut self) -> Result<Done, JobError> {
        let (changes, all) = {
            let state = self.raft.state();
            (plan::lift_drains(&state, raft::now()), state.count(Kind::Drain))
        };
        let drains = changes.len();
        if drains == 0 {
            return Ok(Done::default());
        }
        // Operators chose when these drains end, so a large removal is expected.
        let faults = self.writer.write(&self.raft, changes, is_large_loss(drains, all)).await?;
        // One of them was changed in between; the next run sees that.
        if let Some(fault) = faults.first() {
            info!(drains, %fault, "expired drains not removed; retrying");
            return Ok(Done::new(format!("retrying: {fault}")));
        }
        info!(drains, "expired drains removed");
        Ok(Done::new(format!("expired drains removed: {drains}")))
    }
}

/// A new cluster uses the newest version that its voters support. Once it has resources, only an operator raises its
/// version, because the previous release could no longer read its data.
#[derive(Clone)]
struct FirstVersion {
    cluster: Cluster,
    is_settled: bool,
}

impl Job for FirstVersion {
    const NAME: &'static str = "first-version";
    const PERIOD: Duration = Duration::from_secs(1);

    async fn run(&mut self) -> Result<Done, JobError> {
        self.is_settled |= {
            let state = self.cluster.raft.state();
            state.version() >= ClusterVersion::NEWEST || state.resources().next().is_some()
        };
        if !self.is_settled {
            match self.cluster.raise().await {
                Ok(raised) => info!(version = %raised.now, "new cluster uses the newest version"),
                // The voters of a new cluster start one after another.
                Err(waiting @ NotRaised::Silent { .. }) => return Ok(Done::new(waiting.to_string())),
                Err(error) => return Err(error.into()),
            }
            self.is_settled = true;
        }
        Ok(Done::default())
    }
}
