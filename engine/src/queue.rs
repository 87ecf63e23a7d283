//! Bounds how many requests are in the engine, and carries sequences and events between HTTP and the step loop.

use crate::kv::Salt;
use crate::load::Load;
use crate::model::encoder::Token;
use crate::sequence::Sequence;
use crate::stop::Piece;
use openai::FinishReason;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use types::{LoadFrame, LoadState};

/// The side of the HTTP server.
#[derive(Debug)]
pub struct Queue {
    commands: Sender<Command>,
    permits: Arc<Semaphore>,
    permits_total: usize,
    draining: AtomicBool,
    load: Arc<Load>,
}

/// Permits one request in the engine, from its head to its end.
#[derive(Debug)]
#[must_use = "dropping it admits another request"]
pub struct Permit {
    _permit: OwnedSemaphorePermit,
}

/// Why a request is not admitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refused {
    Full {
        retry_after: Duration,
    },
    Draining,
    /// The step loop has ended.
    Stopped,
}

/// What the step loop should do.
#[derive(Debug)]
pub enum Command {
    Generate(Box<Request>),
    Pool(Vec<Input>),
    /// End now, even if requests run.
    Halt,
}

#[derive(Debug)]
pub struct Request {
    pub sequence: Sequence,
    /// Has room for all events of the sequence, so that a slow reader never blocks the loop.
    pub events: Sender<Event>,
    pub arrived: Instant,
    pub permit: Permit,
}

/// A text of which the model's head makes a vector or logits.
#[derive(Debug)]
pub struct Input {
    pub tokens: Vec<Token>,
    pub salt: Salt,
    /// Dropping its receiver cancels the input.
    pub reply: oneshot::Sender<Output>,
}

#[derive(Debug)]
pub struct Output {
    pub numbers: Vec<f32>,
    pub cached_tokens: usize,
}

/// What the step loop returns. If the channel closes without `End` or `Failed`, the loop has ended.
#[derive(Debug, PartialEq)]
pub enum Event {
    /// This many tokens of the prompt were in the cache. Comes before all others, if at all.
    Cached(usize),
    Text(Piece),
    End(Piece, FinishReason),
    Failed,
}

impl Queue {
    /// Room for `slots` running and `queue_max` waiting requests.
    pub fn new(slots: usize, queue_max: usize, load: Arc<Load>) -> (Self, Receiver<Command>) {
        let permits_total = slots.saturating_add(queue_max).min(Semaphore::MAX_PERMITS - 1);
        // A permit has one command in the channel, and there is one halt. Only cancelled inputs outlive their permit.
        let (commands, inner) = mpsc::channel(permits_total + 1);
        let permits = Arc::new(Semaphore::new(permits_total));
        (Self { commands, permits, permits_total, draining: AtomicBool::new(false), load }, inner)
    }

    /// Called before the body is read, so that this also bounds the bodies in memory.
    pub fn enter(&self) -> Result<Permit, Refused> {
        if self.commands.is_closed() {
            return Err(Refused::Stopped);
        }
        if self.draining.load(Relaxed) {
            return Err(Refused::Draining);
        }
        match Arc::clone(&self.permits).try_acquire_owned() {
            Ok(permit) => Ok(Permit { _permit: permit }),
            Err(_) => Err(Refused::Full { retry_after: self.load.queue_wait() }),
        }
    }

    /// Hands a sequence to the step loop. Dropping the receiver cancels it.
    pub async fn submit(&self, permit: Permit, sequence: Sequence) -> Result<Receiver<Event>, Refused> {
        // One event per token at most, and one for the cache.
        let (events, receiver) = mpsc::channel(sequence.left() + 1);
        let request = Request { sequence, events, arrived: Instant::now(), permit };
        self.commands.send(Command::Generate(Box::new(request))).await.map_err(|_| Refused::Stopped)?;
        Ok(receiver)
    }

    /// Has the step loop compute some of a request's texts.
    pub async fn pool(&self, _: &Permit, texts: Vec<Vec<Token>>, salt: Salt) -> Result<Vec<Output>, Refused> {
        let input = |tokens| {
            let (reply, output) = oneshot::channel();
            (Input { tokens, salt, reply }, output)
        };
        let (inputs, outputs): (_, Vec<_>) = texts.into_iter().map(input).unzip();
        self.commands.send(Command::Pool(inputs)).await.map_err(|_| Refused::Stopped)?;
        futures_util::future::try_join_all(outputs).await.map_err(|_| Refused::Stopped)
    }

    pub fn drain(&self) {
        self.draining.store(true, Relaxed);
    }

    pub fn halt(&self) {
        // If the channel is closed, the loop has ended already.
        let _ = self.commands.try_send(Command::Halt);
    }

    pub fn state(&self) -> LoadState {
        match (self.commands.is_closed(), self.draining.load(Relaxed)) {
            (true, _) => LoadState::Starting,
            (false, true) => LoadState::Draining,
            (false, false) => LoadState::Serving,
        }
    }

    /// Requests that were admitted and have not ended.
    pub fn accepted(&self) -> usize {
        self.permits_total - self.permits.available_permits()
    }

    /// One request can run several inputs.
    pub fn running(&self) -> usize {
        self.load.running().min(self.accepted())
    }

    pub fn load_frame(&self) -> LoadFrame {
        self.load.frame(self.state(), self.accepted())
    }

    pub fn load(&self) -> &Load {
        &self.load
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bound_counts_requests_from_entry_to_end() {
        let (queue, inner) = Queue::new(1, 1, Arc::new(Load::new(0, 1, 16)));
        let first = queue.enter().unwrap();
        let second = queue.enter().unwrap();
        assert!(matches!(queue.enter(), Err(Refused::Full { .. })));
        assert_eq!(queue.load_frame().queued, 2);
        drop(first);
        let third = queue.enter().unwrap();
        queue.drain();
        assert_eq!(queue.enter().unwrap_err(), Refused::Draining);
        assert_eq!(queue.state(), LoadState::Draining);
        drop((second, third, inner));
        assert_eq!(queue.enter().unwrap_err(), Refused::Stopped);
        assert_eq!(queue.state(), LoadState::Starting);
    }
}
