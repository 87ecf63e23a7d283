//! A cluster that was restored from a backup: edges and agents follow it once an operator has confirmed the restore.

use crate::intent::unavailable;
use crate::jobs::{Done, Job, JobError};
use identity::Name;
use proto::v1;
use raft::Raft;
use state::State;
use std::time::Duration;
use tonic::Status;
use tracing::{info, warn};
use types::ClusterVersion;

/// Lets subscribers with a state from before the restore follow.
pub(crate) async fn confirm(raft: &Raft<State>, caller: &Name) -> Result<v1::ConfirmRestoreReply, Status> {
    raft.catch_up().await.map_err(|error| unavailable(&error))?;
    if raft.state().restored().is_none() {
        return Err(Status::failed_precondition("this cluster was not restored from a backup"));
    }
    let version = raft.state().version();
    if version < ClusterVersion::CONFIRMS_RESTORES {
        return Err(Status::failed_precondition(format!(
            "the cluster uses version {version}, in which no restore can be confirmed; run `rhumb cluster \
             raise-version` first"
        )));
    }
    raft.confirm_restore().await.map_err(|error| unavailable(&error))?;
    raft.catch_up().await.map_err(|error| unavailable(&error))?;
    info!(%caller, "restore confirmed; edges and agents follow this cluster");
    let restore = raft.state().restored().map(Into::into);
    Ok(v1::ConfirmRestoreReply { restore })
}

/// Warns for as long as a restore is not confirmed.
#[derive(Clone)]
pub(crate) struct Reminder(pub(crate) Raft<State>);

impl Job for Reminder {
    const NAME: &'static str = "restore-reminder";
    const PERIOD: Duration = Duration::from_secs(600);

    async fn run(&mut self) -> Result<Done, JobError> {
        if self.0.state().restored().is_some_and(|restore| !restore.is_confirmed) {
            warn!(
                "this cluster was restored from a backup; edges and agents keep their previous state until an operator \
                 runs `rhumb cluster confirm-restore`"
            );
        }
        Ok(Done::default())
    }
}
