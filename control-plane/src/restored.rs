//! A cluster that was restored from a backup: edges and agents follow it once an operator has confirmed the restore.

use crate::cluster::Cluster;
use crate::grpc_errors::unavailable;
use crate::jobs::{Done, Job, JobError};
use identity::{Live, Name};
use proto::v1;
use raft::Raft;
use state::State;
use std::time::Duration;
use tonic::Status;
use tracing::{info, warn};
use types::access::{Action, Trust};
use types::intent::Restore;
use types::{ClusterVersion, UnixMs};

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

/// Whether processes are asked for what they know to be revoked. Otherwise any of them could lock others out at any time.
pub(crate) fn is_recalling(raft: &Raft<State>) -> bool {
    raft.state().restored().is_some_and(|it| !it.is_confirmed || raft::now() < time_of(it) + RECALLED_FOR)
}

/// Takes over the revocations in the trust of a process. They cannot touch certificates from after the restore.
pub(crate) fn recall(raft: &Raft<State>, own: &Live, from: &Name, json: &[u8]) {
    let restored = raft.state().restored().map(time_of).filter(|_| is_recalling(raft));
    let Some((restored, theirs)) = restored.zip(proto::json::parse::<Trust>("trust", json).ok()) else {
        return;
    };
    let (known, mut new) = (own.current(), Trust::default());
    for (holder, before) in theirs.revoked.into_iter().map(|(holder, before)| (holder, before.min(restored)))
    {
        if known.trusted().trust().revoked.get(&holder).is_none_or(|known| *known < before) {
            info!(%holder, %from, "its certificates were revoked after the backup, and stay so");
            new.revoke(holder, before);
        }
    }
    // It names no authority, which is all that could be malformed.
    let _ = own.learn(&new);
}

/// The revisions of a restored cluster begin at the time in microseconds.
fn time_of(restore: &Restore) -> UnixMs {
    UnixMs(restore.revision.0 / 1_000)
}

/// Stores what the leader knows to be revoked and the restored state does not, so that every voter rejects it.
#[derive(Clone)]
pub(crate) struct Recall(pub(crate) Cluster);

impl Job for Recall {
    const NAME: &'static str = "revocation-recall";
    const PERIOD: Duration = Duration::from_secs(1);

    async fn run(&mut self) -> Result<Done, JobError> {
        let Cluster { raft, access_control, dialer, .. } = &self.0;
        if !is_recalling(raft) || access_control.require(ClusterVersion::RUNS_UNATTENDED).is_err() {
            return Ok(Done::default());
        }
        let (own, stored) = (dialer.identity().current(), raft.state().access().current_trust());
        let mut known = own.trusted().trust().merged(&stored);
        // A process may remember more than the state has room for.
        known.forget_oldest(raft.state().version());
        if known == stored {
            return Ok(Done::default());
        }
        access_control.commit(own.name().holder(), Action::Recall(known), Vec::new(), None).await?;
        Ok(Done::new("revocations from after the backup are stored".to_owned()))
    }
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

/// After the restore, for hosts that come back only after the confirmation.
const RECALLED_FOR: Duration = Duration::from_secs(86_400);
