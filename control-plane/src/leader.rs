//! Work that only the leader does: each second it removes expired drains, and it raises the version of a new cluster.

use crate::cluster::{Cluster, Raised};
use raft::Raft;
use state::{State, plan};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};
use types::ClusterVersion;
use types::intent::{ClientId, Kind, Write, is_large_loss};

/// Runs the leader's work whenever this voter is the leader, until `stop`.
pub(crate) async fn lead(cluster: Cluster, stop: CancellationToken) {
    let raft = cluster.raft.clone();
    let mut standing = raft.standing();
    let leading = async {
        while standing.wait_for(|standing| standing.is_leader).await.is_ok() {
            let term = standing.borrow().term;
            info!(term, "became the leader");
            tokio::select! {
                ((), ()) = async { tokio::join!(remove_expired_drains(&raft), raise_first_version(&cluster)) } => {}
                () = leadership_lost(&mut standing) => info!(term, "lost leadership"),
            }
        }
    };
    stop.run_until_cancelled(leading).await;
}

/// A new cluster uses the newest version that its voters support. Once it has resources, only an operator raises its
/// version, because the release before could not read its data any more.
async fn raise_first_version(cluster: &Cluster) {
    let mut second = tokio::time::interval(PLAN_EVERY);
    second.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let is_new = || {
        let state = cluster.raft.state();
        state.version() < ClusterVersion::NEWEST && state.resources().next().is_none()
    };
    loop {
        second.tick().await;
        if !is_new() {
            return;
        }
        match cluster.raise().await {
            Ok(Raised { now, .. }) => return info!(version = %now, "new cluster uses the newest version"),
            Err(error) => debug!(%error, "version not raised yet; retrying"),
        }
    }
}

async fn leadership_lost(standing: &mut watch::Receiver<raft::Standing>) {
    // An error means that raft has stopped, which ends leadership too.
    let _ = standing.wait_for(|standing| !standing.is_leader).await;
}

async fn remove_expired_drains(raft: &Raft<State>) {
    // A new client id for each term, because a previous leader may still have a write in progress.
    let mut client = [0; 16];
    if let Err(error) = getrandom::fill(&mut client) {
        warn!(%error, "cannot read random numbers; expired drains are not removed");
        return std::future::pending().await;
    }
    let client = ClientId(client);
    let mut second = tokio::time::interval(PLAN_EVERY);
    second.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for sequence in 1.. {
        let write = loop {
            second.tick().await;
            if let Some(write) = planned(raft, client, sequence) {
                break write;
            }
        };
        let drains = write.changes.len();
        match raft.write(write).await {
            Ok(written) if written.faults.is_empty() => info!(drains, "expired drains removed"),
            // One of them was changed in between; the next attempt sees that.
            Ok(written) => info!(drains, fault = %written.faults[0], "expired drains not removed; retrying"),
            Err(error) => warn!(
                drains,
                error = &error as &dyn std::error::Error,
                "expired drains not removed; retrying"
            ),
        }
    }
}

fn planned(raft: &Raft<State>, client: ClientId, sequence: u64) -> Option<Write> {
    let state = raft.state();
    let changes = plan::lift_drains(&state, raft::now());
    // Operators chose when these drains end, so a large removal is expected.
    let expects_shrink = is_large_loss(changes.len(), state.count(Kind::Drain));
    (!changes.is_empty()).then_some(Write { client, sequence, changes, expects_shrink, act: None })
}

const PLAN_EVERY: Duration = Duration::from_secs(1);
