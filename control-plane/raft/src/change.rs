//! Changes the members of a group, and moves its leadership. Only the leader can do either.

use crate::Raft;
use crate::members::{MemberChange, Members};
use crate::replicated::Replicated;
use crate::wire::{Peer, TypeConfig};
use openraft::async_runtime::instant::Instant;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::{ChangeMembers, Precondition, RaftMetrics};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::timeout;
use tracing::info;

/// Why the members have not changed.
#[derive(Debug, thiserror::Error)]
pub enum NotChanged {
    #[error("another change of the members came first")]
    Outdated,
    #[error("this voter does not lead the group")]
    NotLeader,
    #[error("this voter leads the group and is to leave it, so another voter takes over first")]
    HandsOver,
    /// The change may still happen. If it is half done, the leader completes it.
    #[error("no majority has confirmed the change in time")]
    Timeout,
    #[error("openraft rejects the change: {0}")]
    Refused(String),
    #[error("this voter has stopped")]
    Stopped,
}

/// Makes a change that was decided from `members`, unless they have changed since.
pub(crate) async fn change_members<S: Replicated>(
    raft: &Raft<S>,
    members: &Members,
    change: &MemberChange,
) -> Result<(), NotChanged> {
    let listed = raft.0.machine.membership();
    if listed.log_id().as_ref().map(|id| id.index) != members.index {
        return Err(NotChanged::Outdated);
    }
    // Nobody waits for an election if the leader does not leave as such.
    if change.removes(raft.0.local.id) {
        hand_over(raft, None).await;
        return Err(NotChanged::HandsOver);
    }
    let only_if = Precondition::LastMembershipLogId { last_membership_log_id: *listed.log_id() };
    let changed = raft.0.raft.change_membership_if(to_openraft(members, change), false, [only_if]);
    match timeout(CHANGE_MAX, changed).await {
        Err(_) => Err(NotChanged::Timeout),
        Ok(Ok(_)) => {
            info!(group = S::GROUP, %change, "members changed");
            raft.members();
            Ok(())
        }
        Ok(Err(RaftError::Fatal(_))) => Err(NotChanged::Stopped),
        Ok(Err(RaftError::APIError(error))) => Err(refused(error)),
    }
}

fn refused(error: ClientWriteError<TypeConfig>) -> NotChanged {
    match error {
        // A new leader changes no members until its first entry is committed. The caller tries again.
        ClientWriteError::ForwardToLeader(_)
        | ClientWriteError::LogEntryDiscarded(_)
        | ClientWriteError::ChangeMembershipError(ChangeMembershipError::UncommittedLeaderLog(_)) => {
            NotChanged::NotLeader
        }
        ClientWriteError::PreconditionFailed(_)
        | ClientWriteError::ChangeMembershipError(ChangeMembershipError::InProgress(_)) => {
            NotChanged::Outdated
        }
        ClientWriteError::ChangeMembershipError(error) => NotChanged::Refused(error.to_string()),
    }
}

fn to_openraft(members: &Members, change: &MemberChange) -> ChangeMembers<u64, Peer> {
    let only = |id: u64| BTreeSet::from([id]);
    match change {
        MemberChange::Add { id, member } => {
            ChangeMembers::AddNodes(BTreeMap::from([(*id, Peer::from(member))]))
        }
        MemberChange::Promote { id, instead_of } => {
            // Both in one step: the old and the new voters have to agree, and neither set is smaller than before.
            let leaves = instead_of.map(|leaving| ChangeMembers::RemoveVoters(only(leaving)));
            ChangeMembers::Batch([ChangeMembers::AddVoterIds(only(*id))].into_iter().chain(leaves).collect())
        }
        MemberChange::Remove(id) if members.is_voter(*id) => ChangeMembers::RemoveVoters(only(*id)),
        MemberChange::Remove(id) => ChangeMembers::RemoveNodes(only(*id)),
        // openraft replaces an old and a new set by the new one.
        MemberChange::Finish => ChangeMembers::AddVoterIds(BTreeSet::new()),
    }
}

/// If this voter leads, hands leadership to `to`, or to the other voter that has the most entries. Returns whether
/// another voter leads then. If not, the others elect a leader after the election timeout.
pub(crate) async fn hand_over<S: Replicated>(raft: &Raft<S>, to: Option<u64>) -> bool {
    let id = raft.0.local.id;
    let Some(to) = to.or_else(|| successor(raft)) else { return false };
    if raft.0.raft.trigger().transfer_leader(to).await.is_err() {
        return false;
    }
    let mut standing = raft.standing();
    let handed_over = standing.wait_for(|standing| standing.leader.is_some_and(|leader| leader != id));
    matches!(timeout(TRANSFER_MAX, handed_over).await, Ok(Ok(_)))
}

/// If this voter leads: itself, and the members that have just answered it.
fn answering<S: Replicated>(raft: &Raft<S>) -> BTreeSet<u64> {
    let metrics = raft.0.raft.metrics();
    let metrics = metrics.borrow_watched();
    let Some(answered) = &metrics.heartbeat else { return BTreeSet::new() };
    let answered = answered.iter().filter(|(_, at)| at.is_some_and(|at| at.elapsed() < ANSWERED_WITHIN));
    answered.map(|(id, _)| *id).chain([raft.0.local.id]).collect()
}

/// To answer is not enough, because a voter whose disk hangs still answers heartbeats.
pub(crate) async fn working_voters<S: Replicated>(raft: &Raft<S>) -> BTreeSet<u64> {
    let mut voters = &answering(raft) & &raft.members().voters();
    let metrics = raft.0.raft.metrics();
    let applied = metrics.borrow_watched().last_applied;
    let has_stored = |metrics: &RaftMetrics<TypeConfig>, id: &u64| {
        let stored = metrics.replication.as_ref().and_then(|all| all.get(id));
        stored.is_some_and(|stored| *stored >= applied)
    };
    let wait = raft.0.raft.wait(Some(STORED_WITHIN));
    let _ = wait.metrics(|now| voters.iter().all(|id| has_stored(now, id)), "all voters have stored").await;
    voters.retain(|id| has_stored(&metrics.borrow_watched(), id));
    voters
}

/// If this voter leads, the other voter that has the most entries of those that answer.
fn successor<S: Replicated>(raft: &Raft<S>) -> Option<u64> {
    let (members, answering) = (raft.members(), answering(raft));
    let metrics = raft.0.raft.metrics();
    let metrics = metrics.borrow_watched();
    let replication = metrics.replication.as_ref()?;
    let others = replication.iter().filter(|(id, _)| **id != raft.0.local.id && members.is_voter(**id));
    others.max_by_key(|(id, matching)| (answering.contains(id), **matching)).map(|(id, _)| *id)
}

/// Two entries of the log, each confirmed by a majority on the other side of the world.
const CHANGE_MAX: Duration = Duration::from_secs(3);
/// Three heartbeats.
const ANSWERED_WITHIN: Duration = Duration::from_millis(1_350);
/// A round trip around the world, and a slow sync.
const STORED_WITHIN: Duration = Duration::from_secs(2);
const TRANSFER_MAX: Duration = Duration::from_millis(1_500);
