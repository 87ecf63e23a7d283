//! The leader's job that writes what replicas have cost to the ledger.

use super::Fleet;
use crate::jobs::{Done, Job, JobError};
use metering::spending::SLICE_MS;
use metering::{Command, Reply};
use std::time::Duration;
use types::ClusterVersion;

#[derive(Clone)]
pub(crate) struct CountCosts(pub(crate) Fleet);

impl Job for CountCosts {
    const NAME: &'static str = "costs";
    const PERIOD: Duration = Duration::from_millis(SLICE_MS / 2);

    async fn run(&mut self) -> Result<Done, JobError> {
        let shared = &self.0.0;
        let head = shared.ledger.state().head();
        let due = shared.spending.lock().due(head.spent_until, raft::now());
        let Some(spending) = due.filter(|_| head.version >= ClusterVersion::COUNTS_COSTS) else {
            return Ok(Done::default());
        };
        match shared.ledger.write(Command::Spend(spending)).await? {
            // If an earlier leader has counted a part of it, the next run knows that.
            Reply::Spent { .. } => Ok(Done::default()),
            other => Err(format!("the ledger has rejected the costs of replicas: {other:?}").into()),
        }
    }
}
