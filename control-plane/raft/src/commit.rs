//! Group commit: while one batch of proposals is being committed, new ones collect for the next.
//!
//! A single writer never waits for others. Many writers share one disk sync and one message to each follower.

use crate::forward::Unavailable;
use crate::machine::OpenRaft;
use crate::replicated::Replicated;
use crate::wire::{Proposal, Reply, TypeConfig};
use bytes::Bytes;
use futures_util::StreamExt;
use openraft::errors::Fatal;
use openraft::raft::WriteOption;
use std::collections::VecDeque;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};

pub(crate) struct Commits(mpsc::Sender<Pending>);

struct Pending {
    proposal: Proposal,
    writer: oneshot::Sender<Result<Reply, Unavailable>>,
}

impl Commits {
    /// Runs until this value is dropped or openraft stops.
    pub(crate) fn start<S: Replicated>(raft: OpenRaft<S>) -> Self {
        let (pending, queue) = mpsc::channel(QUEUE_MAX);
        tokio::spawn(run(raft, queue));
        Self(pending)
    }

    pub(crate) async fn commit(&self, command: Bytes) -> Result<Reply, Unavailable> {
        let (writer, reply) = oneshot::channel();
        self.0.try_send(Pending { proposal: Proposal(command), writer }).map_err(|error| match error {
            TrySendError::Full(_) => Unavailable::Busy,
            TrySendError::Closed(_) => Unavailable::Stopped,
        })?;
        reply.await.unwrap_or(Err(Unavailable::Stopped))
    }
}

async fn run<S: Replicated>(raft: OpenRaft<S>, mut queue: mpsc::Receiver<Pending>) {
    let mut pending = VecDeque::new();
    let (mut received, mut was_shared) = (Vec::new(), false);
    loop {
        if pending.is_empty() && queue.recv_many(&mut received, BATCH_MAX).await == 0 {
            return;
        }
        if was_shared {
            // The first of many writers to come back must not take a round for itself.
            tokio::task::yield_now().await;
            let room = BATCH_MAX - pending.len() - received.len();
            received.extend(std::iter::from_fn(|| queue.try_recv().ok()).take(room));
        }
        pending.extend(received.drain(..));
        let (proposals, writers) = batch(&mut pending);
        was_shared = proposals.len() > 1;
        if !proposals.is_empty() && commit(&raft, proposals, writers).await.is_err() {
            return;
        }
    }
}

/// Takes as many proposals as fit into one batch. Skips those whose writer no longer waits, since it retries or has
/// given up.
fn batch(
    pending: &mut VecDeque<Pending>,
) -> (Vec<Proposal>, Vec<oneshot::Sender<Result<Reply, Unavailable>>>) {
    let (mut proposals, mut writers, mut bytes) = (Vec::new(), Vec::new(), 0);
    while bytes < BATCH_BYTES
        && let Some(next) = pending.pop_front()
    {
        if next.writer.is_closed() {
            continue;
        }
        bytes += next.proposal.0.len();
        proposals.push(next.proposal);
        writers.push(next.writer);
    }
    (proposals, writers)
}

async fn commit<S: Replicated>(
    raft: &OpenRaft<S>,
    proposals: Vec<Proposal>,
    writers: Vec<oneshot::Sender<Result<Reply, Unavailable>>>,
) -> Result<(), Fatal<TypeConfig>> {
    let mut replies = raft.client_write_many(proposals, WriteOption::default()).await?;
    for writer in writers {
        let reply = match replies.next().await {
            Some(Ok(Ok(applied))) => Ok(applied.response),
            // This voter no longer leads, whatever the error says.
            Some(Ok(Err(_))) | None => Err(Unavailable::NoLeader),
            Some(Err(fatal)) => return Err(fatal),
        };
        // A writer that no longer waits may retry with the same sequence number.
        let _ = writer.send(reply);
    }
    Ok(())
}

/// A few seconds of work for a group. Writers would time out in a longer queue.
const QUEUE_MAX: usize = 8_192;
const BATCH_MAX: usize = 2_048;
const BATCH_BYTES: usize = 1 << 20;
