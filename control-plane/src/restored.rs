//! A cluster that was restored from a backup: edges and agents follow it once an operator has confirmed the restore.

use crate::intent::unavailable;
use identity::Name;
use proto::v1;
use raft::Raft;
use state::State;
use std::time::Duration;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;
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

/// Reminds operators of an unconfirmed restore, as long as this voter leads.
pub(crate) async fn remind(raft: Raft<State>, stop: CancellationToken) {
    let mut tick = tokio::time::interval(REMIND_EVERY);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut standing = raft.standing();
    loop {
        let led = async {
            // An error means that raft has stopped, and `stop` follows.
            let _ = standing.wait_for(|standing| standing.is_leader).await;
            tick.tick().await;
        };
        if stop.run_until_cancelled(led).await.is_none() {
            return;
        }
        if raft.state().restored().is_some_and(|restore| !restore.is_confirmed) {
            warn!(
                "this cluster was restored from a backup; edges and agents keep their previous state until an operator \
                 runs `rhumb cluster confirm-restore`"
            );
        }
    }
}

const REMIND_EVERY: Duration = Duration::from_secs(600);
