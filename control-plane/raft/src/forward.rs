//! Writes and linearizable reads. Only the leader handles them, so the other voters forward them to it.
//!
//! A write is retried until it times out. Its client id and sequence number make sure that it is applied only once.

use crate::intent::encode;
use crate::network::within;
use crate::replicated::Replicated;
use crate::wire::{LogId, TypeConfig, log_id};
use crate::{Raft, Standing};
use bytes::Bytes;
use openraft::ReadPolicy;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::linearizable_read::LinearizerOption;
use proto::v1::propose_request::Ask;
use proto::{BadMessage, v1};
use state::{Command, Stamped, State};
use std::future::Future;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Code;
use types::{ClusterVersion, UnixMs};

/// Why a write or read got no reply. The write may still have been applied: retry it with the same sequence number.
#[derive(Debug, thiserror::Error)]
pub enum Unavailable {
    #[error("no leader is known")]
    NoLeader,
    #[error("the leader did not respond in time")]
    Timeout,
    #[error("the call to the leader failed")]
    Leader(#[source] tonic::Status),
    #[error("too many writes are waiting; try again later")]
    Busy,
    #[error("this voter has stopped")]
    Stopped,
}

pub(crate) async fn write<S: Replicated>(raft: &Raft<S>, write: S::Write) -> Result<S::Reply, Unavailable> {
    raft.retry(|leader| raft.write_once(leader, &write)).await
}

pub(crate) async fn raise_version<S: Replicated>(
    raft: &Raft<S>,
    to: ClusterVersion,
) -> Result<(), Unavailable> {
    command(raft, Ask::RaiseVersion(to.number()), || S::raise_version(now(), to)).await
}

pub(crate) async fn confirm_restore(raft: &Raft<State>) -> Result<(), Unavailable> {
    let confirm = || encode(&Stamped { at: now(), command: Command::ConfirmRestore });
    command(raft, Ask::ConfirmRestore(true), confirm).await
}

/// Has the group commit a command that is no write. The leader makes it: this voter, or the one that gets `ask`.
async fn command<S: Replicated>(
    raft: &Raft<S>,
    ask: Ask,
    make: impl Fn() -> Bytes,
) -> Result<(), Unavailable> {
    let commit = async |leader| {
        if leader == raft.0.local.id {
            return raft.commit(make()).await.map(drop);
        }
        raft.ask_leader(leader, ask.clone()).await.map(drop)
    };
    raft.retry(commit).await
}

pub(crate) async fn catch_up<S: Replicated>(raft: &Raft<S>) -> Result<(), Unavailable> {
    let deadline = Instant::now() + TIMEOUT;
    let read = raft.retry(|leader| raft.read_index_once(leader)).await?;
    let applied = applied(raft.0.machine.next(), read.index);
    tokio::time::timeout_at(deadline, applied).await.unwrap_or(Err(Unavailable::Timeout))
}

impl<S: Replicated> Raft<S> {
    /// Repeats a call to the current leader until it succeeds or times out.
    async fn retry<T, F: Future<Output = Result<T, Unavailable>>>(
        &self,
        call: impl Fn(u64) -> F,
    ) -> Result<T, Unavailable> {
        let deadline = Instant::now() + TIMEOUT;
        let mut standing = self.standing();
        loop {
            let leader = standing.borrow_and_update().leader;
            let result = match leader {
                None => Err(Unavailable::NoLeader),
                Some(leader) => {
                    let attempt = while_led_by(&mut standing, leader, call(leader));
                    let result = tokio::time::timeout_at(deadline, attempt).await;
                    result.unwrap_or(Err(Unavailable::Timeout))
                }
            };
            let error = match result {
                Err(Unavailable::Busy) => return Err(Unavailable::Busy),
                Err(Unavailable::Stopped) => return Err(Unavailable::Stopped),
                Err(error) if Instant::now() >= deadline => return Err(error),
                Err(error) => error,
                Ok(reply) => return Ok(reply),
            };
            let pause = deadline.min(Instant::now() + RETRY_PAUSE);
            if let Ok(Err(_)) = tokio::time::timeout_at(pause, standing.changed()).await {
                return Err(Unavailable::Stopped);
            }
            if Instant::now() >= deadline {
                return Err(error);
            }
        }
    }

    async fn write_once(&self, leader: u64, write: &S::Write) -> Result<S::Reply, Unavailable> {
        let unreadable = |bad: BadMessage| Unavailable::Leader(tonic::Status::internal(bad.to_string()));
        if leader == self.0.local.id {
            return S::reply_from_wire(self.propose(write).await?).map_err(unreadable);
        }
        S::reply_from_wire(self.ask_leader(leader, S::write_to_wire(write)).await?).map_err(unreadable)
    }

    async fn ask_leader(&self, leader: u64, ask: Ask) -> Result<v1::ProposeReply, Unavailable> {
        let mut client = self.0.network.leader(leader).ok_or(Unavailable::NoLeader)?;
        let request = v1::ProposeRequest { ask: Some(ask) };
        let reply = within(ATTEMPT_TIMEOUT, request, |request| client.propose(request)).await;
        Ok(reply.map_err(|status| self.refused(leader, status))?.into_inner())
    }

    /// Has the group commit and apply a write. Only the leader can do this.
    pub(crate) async fn propose(&self, write: &S::Write) -> Result<v1::ProposeReply, Unavailable> {
        let command = S::encode(now(), write);
        if command.len() > COMMAND_BYTES_MAX {
            let text = format!("take {} bytes, more than the maximum of {COMMAND_BYTES_MAX}", command.len());
            return Ok(self.state().refused(text));
        }
        // Every voter stops at a command that it cannot read, so such a command must never enter the log.
        if let Err(error) = S::decode(command.clone()) {
            return Ok(self.state().refused(format!("cannot be stored in the log: {error}")));
        }
        self.commit(command).await
    }

    /// Has the group commit and apply a command. Only the leader can do this.
    pub(crate) async fn commit(&self, command: Bytes) -> Result<v1::ProposeReply, Unavailable> {
        // The first command creates the incarnation that all positions refer to, so it must come before all others.
        if !self.state().is_founded() {
            return Err(Unavailable::NoLeader);
        }
        self.0.commits.commit(command).await.map(|reply| reply.0)
    }

    async fn read_index_once(&self, leader: u64) -> Result<LogId, Unavailable> {
        if leader == self.0.local.id {
            return self.read_index().await;
        }
        let mut client = self.0.network.leader(leader).ok_or(Unavailable::NoLeader)?;
        let request = v1::ReadIndexRequest {};
        let reply = within(ATTEMPT_TIMEOUT, request, |request| client.read_index(request)).await;
        let reply = reply.map_err(|status| self.refused(leader, status))?.into_inner();
        // Without the id of an entry, this voter cannot know whether its own state is recent enough.
        let missing = || Unavailable::Leader(tonic::Status::internal("the leader named no entry"));
        reply.applied.as_ref().map(log_id).ok_or_else(missing)
    }

    /// As the leader, returns the entry that a read must wait for. Each read confirms leadership with a majority
    /// instead of relying on a lease.
    pub(crate) async fn read_index(&self) -> Result<LogId, Unavailable> {
        if !self.state().is_founded() {
            return Err(Unavailable::NoLeader);
        }
        let option = LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(ATTEMPT_TIMEOUT);
        match self.0.raft.get_read_linearizer(option).await {
            Ok(linearizer) => Ok(*linearizer.read_log_id().log_id()),
            Err(RaftError::APIError(
                LinearizableReadError::<TypeConfig>::ForwardToLeader(_)
                | LinearizableReadError::QuorumNotEnough(_),
            )) => Err(Unavailable::NoLeader),
            Err(RaftError::Fatal(_)) => Err(Unavailable::Stopped),
        }
    }

    fn refused(&self, leader: u64, status: tonic::Status) -> Unavailable {
        self.0.local.handle_refusal(leader, &status);
        match status.code() {
            Code::Aborted => Unavailable::NoLeader,
            Code::ResourceExhausted => Unavailable::Busy,
            Code::DeadlineExceeded | Code::Cancelled => Unavailable::Timeout,
            _ => Unavailable::Leader(status),
        }
    }
}

/// Waits for a call as long as `leader` leads. A leader that was cut off from the network sends no reply and no error.
async fn while_led_by<T>(
    standing: &mut watch::Receiver<Standing>,
    leader: u64,
    call: impl Future<Output = Result<T, Unavailable>>,
) -> Result<T, Unavailable> {
    tokio::select! {
        result = call => result,
        _ = standing.wait_for(|standing| standing.leader != Some(leader)) => Err(Unavailable::NoLeader),
    }
}

/// Waits until the entry at `index` is applied here.
async fn applied(mut next: watch::Receiver<u64>, index: u64) -> Result<(), Unavailable> {
    next.wait_for(|next| *next > index).await.map(drop).map_err(|_| Unavailable::Stopped)
}

/// The time by this voter's clock.
pub fn now() -> UnixMs {
    // A clock before 1970 is wrong, which the states tolerate.
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    UnixMs(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

/// An election takes about two seconds.
const TIMEOUT: Duration = Duration::from_secs(4);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// A thousand changes of a little over a kilobyte. They fit into one message, which a follower stores within a
/// heartbeat.
const COMMAND_BYTES_MAX: usize = 2 << 20;

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::Poll;
    use tokio::time::timeout;

    #[tokio::test]
    async fn call_ends_when_the_leader_is_replaced() {
        let led_by = |leader| Standing { leader: Some(leader), ..Standing::default() };
        let (standing, mut follow) = watch::channel(led_by(1));
        let answered = while_led_by(&mut follow, 1, std::future::ready(Ok(7))).await;
        assert_eq!(answered.unwrap(), 7);
        let mut silent = std::pin::pin!(while_led_by::<u64>(&mut follow, 1, std::future::pending()));
        standing.send_modify(|standing| standing.term += 1);
        assert!(timeout(Duration::from_millis(10), &mut silent).await.is_err(), "the leader has not changed");
        standing.send_replace(led_by(2));
        let given_up = timeout(TIMEOUT, silent).await;
        assert!(matches!(given_up, Ok(Err(Unavailable::NoLeader))));
    }

    #[tokio::test]
    async fn read_waits_until_its_entry_is_applied() {
        let (next, follow) = watch::channel(5);
        let mut read = std::pin::pin!(applied(follow, 5));
        let mut is_done = async || {
            matches!(
                std::future::poll_fn(|cx| Poll::Ready(read.as_mut().poll(cx))).await,
                Poll::Ready(Ok(()))
            )
        };
        assert!(!is_done().await, "the next entry is 5, so 5 is not applied");
        next.send_replace(6);
        assert!(is_done().await);
    }
}
