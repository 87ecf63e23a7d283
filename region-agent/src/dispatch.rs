//! Decides which request an engine gets next.
//!
//! There is one queue per model version. A replica gets only as many requests as it has slots, so an engine never holds
//! a request that it cannot start: requests wait here, where another replica can take them and where edges see the
//! queue and send elsewhere.
//!
//! The order of waiting requests:
//! 1. Resumed streams, because a client is already reading them: interactive, then standard, first come first served.
//! 2. New interactive requests, then new standard ones. Within a class, the tenant that was served least is next
//!    ([`tenants`]). One of [`queue::STANDARD_SHARE`] starts goes to standard whatever else waits, so endless
//!    interactive traffic slows standard requests and does not starve them.
//! 3. Batch requests, which use what is left: resumed ones, then new ones, ordered in the same way. A resumed batch
//!    stream moves up behind the resumed standard ones when half of its time is over, so that preemption does not make
//!    it fail.
//!
//! While an interactive or standard request waits, batch streams are preempted, the youngest first, because that loses
//! the least work. This concerns only streams that the edge can resume. The edge allows a few preemptions for each
//! stream, and none is preempted before it has run for [`queue::RUN_MIN`], so every batch stream finishes. Standard
//! streams are never preempted: their clients wait too.
//!
//! A few slots stay free for tenants that were active recently and use less than their share ([`queue`]). If all slots
//! were always taken, every new request would have to wait for one, however fair the order.
//!
//! A free slot is not enough when the engine's KV cache is full, because the engine would have to preempt a sequence
//! to continue. A request therefore starts only where its prompt and a response of average length fit into the free
//! cache. If they fit nowhere, the request keeps its turn and nothing behind it starts; otherwise smaller requests
//! would take the memory for ever.
//!
//! Invariant: after every call, no waiting request could start. Each replica is full, short of memory, suspended, was
//! tried by the request before, or has only slots that are reserved for others. So a new request that finds a free slot
//! overtakes no request that could have used it.
//! Invariant: no request overtakes another one of the same tenant and class that could have started.

mod occupancy;
mod pace;
mod queue;
#[cfg(test)]
mod simulation;
mod tenants;
#[cfg(test)]
mod tests;

pub use occupancy::Occupancy;

use queue::Queue;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use types::{ModelVersion, Monotonic, Priority, ReplicaId, TenantName};

/// All queues of one node. Pure: [`crate::slots::Slots`] carries out its decisions.
pub struct Dispatch {
    waiting_max: usize,
    draining: bool,
    next_ticket: u64,
    queues: BTreeMap<ModelVersion, Queue>,
}

/// What a request needs to get a slot.
#[derive(Debug, Clone)]
pub struct SlotRequest {
    pub version: ModelVersion,
    /// Who pays. Requests without a tenant share one account.
    pub tenant: Option<TenantName>,
    pub class: Priority,
    /// It continues a stream that broke.
    pub is_resume: bool,
    /// Replicas that failed this request before.
    pub tried: Vec<ReplicaId>,
    /// The estimated length of the prompt.
    pub prompt_tokens: u64,
    /// The first token is due within this time.
    pub time_left: Duration,
    /// The edge can resume it after a preemption.
    pub preemptible: bool,
}

/// Identifies a request at this node while it waits and while it runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(u64);

/// What a replica can take.
#[derive(Debug, Clone, Copy)]
pub struct Capacity {
    pub slots: u32,
    /// Tokens that fit into its KV cache; 0 = unknown.
    pub kv_tokens: u64,
}

/// The response to a [`SlotRequest`].
#[derive(Debug, PartialEq, Eq)]
pub enum Decision {
    Start(Ticket, ReplicaId),
    /// With the estimated wait, if enough was measured.
    Wait(Ticket, Option<Duration>),
    Refused(Refused),
}

/// Why a request gets no slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refused {
    /// With the estimated wait at the end of the queue.
    QueueFull {
        wait: Option<Duration>,
    },
    /// The estimated wait is longer than the request has time.
    TooLate {
        wait: Duration,
    },
    Draining,
    /// No replica of this version serves here, except those that the request has tried.
    NoReplica,
}

/// What to do with a request that waited or runs.
#[derive(Debug, PartialEq, Eq)]
pub enum Action {
    Start {
        ticket: Ticket,
        replica: ReplicaId,
    },
    Refuse {
        ticket: Ticket,
        refused: Refused,
    },
    /// End it at this node: a request of a higher class needs its slot.
    Preempt {
        ticket: Ticket,
    },
}

/// The queue and the replicas of one version, for load frames and operators.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct QueueStatus {
    pub waiting: u32,
    /// By class, in the order of [`CLASSES`].
    pub waiting_by_class: [u32; 3],
    pub waiting_prompt_tokens: u64,
    pub waiting_tenants: u32,
    pub replicas: BTreeMap<ReplicaId, Occupancy>,
    /// False while the last replicas of a version finish that should no longer run here.
    pub is_deployed: bool,
}

impl Dispatch {
    /// Each queue holds at most `waiting_max` new requests of each class, and as many resumed streams.
    pub fn new(waiting_max: usize) -> Self {
        Self { waiting_max, draining: false, next_ticket: 0, queues: BTreeMap::new() }
    }

    /// Sets the versions that should run here. The queue of any other version stays until its last replica is gone.
    pub fn set_versions(&mut self, versions: &BTreeSet<ModelVersion>, now: Monotonic) -> Vec<Action> {
        for version in versions {
            self.queues.entry(*version).or_default();
        }
        for (version, queue) in &mut self.queues {
            queue.is_deployed = versions.contains(version);
        }
        self.remove_unused(now)
    }

    pub fn request(&mut self, request: SlotRequest, now: Monotonic) -> (Decision, Vec<Action>) {
        let refused = |refused| (Decision::Refused(refused), Vec::new());
        if self.draining {
            return refused(Refused::Draining);
        }
        let Some(queue) = self.queues.get_mut(&request.version) else {
            return refused(Refused::NoReplica);
        };
        let ticket = Ticket(self.next_ticket);
        self.next_ticket += 1;
        queue.request(ticket, request, self.waiting_max, now)
    }

    /// A replica became ready, or answered a probe after a connection to it broke.
    pub fn replica_ready(
        &mut self,
        version: ModelVersion,
        replica: &ReplicaId,
        capacity: Capacity,
        now: Monotonic,
    ) -> Vec<Action> {
        let Some(queue) = self.queues.get_mut(&version) else { return Vec::new() };
        let Capacity { slots, kv_tokens } = capacity;
        match queue.replicas.get_mut(replica) {
            Some(known) if known.is_usable => return Vec::new(),
            Some(known) => (known.is_usable, known.kv_tokens) = (true, kv_tokens),
            None => {
                let idle = Occupancy { slots, running: 0, kv_tokens, kv_held: 0, is_usable: true };
                queue.replicas.insert(replica.clone(), idle);
            }
        }
        queue.schedule(now)
    }

    /// Sets how many tokens fit into a replica's KV cache.
    pub fn set_kv_tokens(
        &mut self,
        version: ModelVersion,
        replica: &ReplicaId,
        kv_tokens: u64,
        now: Monotonic,
    ) -> Vec<Action> {
        let Some(queue) = self.queues.get_mut(&version) else { return Vec::new() };
        let Some(known) = queue.replicas.get_mut(replica) else { return Vec::new() };
        known.kv_tokens = kv_tokens;
        queue.schedule(now)
    }

    /// Gives a replica no more requests until [`Self::replica_ready`]: a connection to it broke, or it drains.
    pub fn suspend(&mut self, version: ModelVersion, replica: &ReplicaId, now: Monotonic) -> Vec<Action> {
        let Some(queue) = self.queues.get_mut(&version) else { return Vec::new() };
        let Some(known) = queue.replicas.get_mut(replica) else { return Vec::new() };
        known.is_usable = false;
        queue.schedule_after_loss(now)
    }

    /// A replica ended, and its slots with it. Requests that ran on it end by themselves.
    pub fn replica_gone(
        &mut self,
        version: ModelVersion,
        replica: &ReplicaId,
        now: Monotonic,
    ) -> Vec<Action> {
        let Some(queue) = self.queues.get_mut(&version) else { return Vec::new() };
        queue.replicas.remove(replica);
        let mut actions = queue.schedule_after_loss(now);
        actions.extend(self.remove_unused(now));
        actions
    }

    /// A request no longer uses its slot.
    pub fn release(&mut self, version: ModelVersion, ticket: Ticket, now: Monotonic) -> Vec<Action> {
        self.queues.get_mut(&version).map_or_else(Vec::new, |queue| queue.release(ticket, now))
    }

    /// The engine has counted the prompt of a running request: 0 if the engine refused the request or was lost.
    pub fn prompt_counted(
        &mut self,
        version: ModelVersion,
        ticket: Ticket,
        prompt_tokens: u64,
        now: Monotonic,
    ) -> Vec<Action> {
        self.queues
            .get_mut(&version)
            .map_or_else(Vec::new, |queue| queue.prompt_counted(ticket, prompt_tokens, now))
    }

    /// `tokens` more of a response were relayed.
    pub fn tokens_relayed(
        &mut self,
        version: ModelVersion,
        ticket: Ticket,
        tokens: u64,
        now: Monotonic,
    ) -> Vec<Action> {
        self.queues.get_mut(&version).map_or_else(Vec::new, |queue| queue.tokens_relayed(ticket, tokens, now))
    }

    /// A client gave up waiting. Does nothing if the request has started or was refused in the meantime.
    pub fn cancel(&mut self, version: ModelVersion, ticket: Ticket, now: Monotonic) -> Vec<Action> {
        self.queues.get_mut(&version).map_or_else(Vec::new, |queue| queue.cancel(ticket, now))
    }

    /// Refuses all waiting requests and all new ones: other nodes serve them sooner.
    pub fn drain(&mut self, now: Monotonic) -> Vec<Action> {
        self.draining = true;
        let refuse = |ticket| Action::Refuse { ticket, refused: Refused::Draining };
        self.queues.values_mut().flat_map(|queue| queue.remove_all(now)).map(refuse).collect()
    }

    pub fn status(&self) -> BTreeMap<ModelVersion, QueueStatus> {
        self.queues.iter().map(|(version, queue)| (*version, queue.status())).collect()
    }

    pub fn status_of(&self, version: ModelVersion) -> Option<QueueStatus> {
        self.queues.get(&version).map(Queue::status)
    }

    pub fn is_draining(&self) -> bool {
        self.draining
    }

    /// Removes the queues of versions that should not run here and have no replica left.
    fn remove_unused(&mut self, now: Monotonic) -> Vec<Action> {
        let is_unused = |_: &ModelVersion, queue: &mut Queue| !queue.is_deployed && queue.replicas.is_empty();
        let unused = self.queues.extract_if(.., is_unused);
        let refuse = |ticket| Action::Refuse { ticket, refused: Refused::NoReplica };
        unused.flat_map(|(_, mut queue)| queue.remove_all(now)).map(refuse).collect()
    }
}

/// From the highest to the lowest.
pub const CLASSES: [Priority; 3] = [Priority::Interactive, Priority::Standard, Priority::Batch];
