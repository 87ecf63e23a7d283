//! What the planner remembers about a model at one site: how its replicas have started and failed.

use crate::peers::{Renewals, Totals};
use crate::rates::Starts;
use crate::speeds::SpeedSamples;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use types::fleet::Phase;
use types::intent::{Learned, ReplicaState};
use types::{Backoff, Money, Monotonic, NodeName};

#[derive(Debug, Default)]
pub(crate) struct SiteMemory {
    pub(crate) replicas: BTreeMap<NodeName, ReplicaMemory>,
    pub(crate) starts: Starts,
    last_start: Duration,
    /// When the scaler was asked for each replica that it does not have yet, the earliest first.
    pub(crate) asked_at: VecDeque<Monotonic>,
    /// Since when its scaler has not responded even once.
    pub(crate) unheard_since: Option<Monotonic>,
    /// Since when nothing is left to do for a pool without a placement.
    pub(crate) finished_at: Option<Monotonic>,
    /// When a replica was last seen leaving the room that one of this site waits for.
    pub(crate) room_awaited_at: Option<Monotonic>,
    pub(crate) setback: Option<Setback>,
    /// Its region has other kinds of hardware, which serve while it cannot.
    pub(crate) has_fallback: bool,
    /// The price of its placement, so that replicas which outlive that still have one.
    pub(crate) price: Option<Money>,
    pub(crate) crashes: u32,
    pub(crate) renewals: Renewals,
    /// Those of the last round, for other regions.
    pub(crate) totals: Totals,
    pub(crate) speeds: SpeedSamples,
    /// The size of the pool when its GPUs began to fail, and when one last did.
    evictions: Option<(u32, Monotonic)>,
    /// Nodes on which a replica has failed. Others are preferred.
    pub(crate) failed_nodes: Vec<NodeName>,
    /// Nodes that have run the model, and probably have its weights and kernels cached.
    pub(crate) warm_nodes: Vec<NodeName>,
}

/// The last reason why a replica could not be had. It ends when one has started.
#[derive(Debug)]
pub(crate) struct Setback {
    pub(crate) why: String,
    lack: Lack,
    retry_at: Monotonic,
    in_a_row: u32,
    /// The replicas that it had when it could be tried again.
    pub(crate) capacity: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lack {
    /// The replica has not come up.
    Start,
    /// The scaler has not provided one.
    Capacity,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct ReplicaMemory {
    /// `None` while there is no report.
    phase: Option<Phase>,
    pub(crate) phase_since: Monotonic,
    state: ReplicaState,
    state_since: Monotonic,
    pub(crate) has_served: bool,
    /// It has been failing after that.
    pub(crate) has_failed: bool,
    /// It was there before this planner.
    pub(crate) is_inherited: bool,
    /// Since when edges have found that it fails.
    pub(crate) failing_since: Option<Monotonic>,
    /// What its agent had counted in the last round.
    pub(crate) crashes: Option<u32>,
    /// When its scaler was asked for it, if this planner has done that.
    pub(crate) asked_at: Option<Monotonic>,
    /// The last round in which its host had not joined yet.
    pub(crate) absent_at: Option<Monotonic>,
    /// The last round in which it waited for a node, or for the replica that has given way to it.
    pub(crate) awaited_at: Option<Monotonic>,
}

impl SiteMemory {
    /// Until it has seen a start itself, it relies on what a leader has stored.
    pub(crate) fn inherit(&mut self, learned: Learned) {
        if let Some(ms) = learned.start_ms.filter(|_| self.starts.usual().is_none()) {
            self.starts.add(Duration::from_millis(ms.into()));
        }
    }

    /// After this time, a start is not counted on any more. It doubles with each setback, since new settings may
    /// simply take longer.
    pub(crate) fn stall_timeout(&self, start_timeout: Duration) -> Duration {
        let Some(usual) = self.starts.usual() else { return start_timeout };
        let expected = usual.max(self.last_start);
        let stall_timeout = Backoff { first: expected + expected.max(START_SLACK), max: start_timeout };
        stall_timeout.delay(self.setbacks())
    }

    pub(crate) fn started(&mut self, took: Option<Duration>, nodes: &[NodeName], now: Monotonic) {
        if let Some(took) = took {
            self.starts.add(took);
            self.last_start = took;
        }
        remember(&mut self.warm_nodes, nodes);
        self.failed_nodes.retain(|node| !nodes.contains(node));
        if self.retry_in(now).is_none() {
            self.setback = None;
        }
    }

    pub(crate) fn failed_on(&mut self, nodes: &[NodeName]) {
        remember(&mut self.failed_nodes, nodes);
    }

    /// Tries no replica here for a while. Replicas that fail together count once.
    pub(crate) fn set_back(&mut self, why: String, lack: Lack, now: Monotonic) {
        let backoff = match lack {
            // Each minute on the fallback costs money, and asking a cloud for capacity costs none.
            Lack::Capacity if self.has_fallback => Backoff { max: NO_CAPACITY.first, ..NO_CAPACITY },
            Lack::Capacity => NO_CAPACITY,
            Lack::Start => FAILED,
        };
        if self.retry_in(now).is_none() {
            let earlier = self.setbacks();
            self.setback = Some(Setback {
                why,
                lack,
                retry_at: now + backoff.delay(earlier),
                in_a_row: earlier + 1,
                capacity: 0,
            });
        }
    }

    /// The setback itself stays, so that no replica that serves is given up for settings that have failed.
    pub(crate) fn retry_now(&mut self) {
        if let Some(setback) = &mut self.setback {
            (setback.retry_at, setback.in_a_row) = (Monotonic::default(), 0);
        }
    }

    /// `None` if a replica may be tried now.
    pub(crate) fn retry_in(&self, now: Monotonic) -> Option<Duration> {
        self.setback.as_ref().map(|setback| setback.retry_at.since(now)).filter(|left| !left.is_zero())
    }

    /// What the brake measures against. With the current size, each round could take another third.
    pub(crate) fn size_before_evictions(&mut self, serving: u32, now: Monotonic) -> u32 {
        let before = self.evictions.filter(|(_, last)| now.since(*last) < EVICTIONS_REMEMBERED);
        let size = before.map_or(serving, |(size, _)| size);
        self.evictions = Some((size, now));
        size
    }

    pub(crate) fn lacks_capacity(&self) -> bool {
        self.setback.as_ref().is_some_and(|setback| setback.lack == Lack::Capacity)
    }

    pub(crate) fn setbacks(&self) -> u32 {
        self.setback.as_ref().map_or(0, |setback| setback.in_a_row)
    }
}

impl ReplicaMemory {
    pub(crate) fn new(asked_at: Option<Monotonic>, now: Monotonic) -> Self {
        let state = ReplicaState::Active;
        Self {
            phase: None,
            phase_since: now,
            state,
            state_since: now,
            has_served: false,
            has_failed: false,
            is_inherited: false,
            failing_since: None,
            crashes: None,
            asked_at,
            absent_at: None,
            awaited_at: None,
        }
    }

    /// Returns true if it has just finished a start.
    pub(crate) fn follow(&mut self, state: ReplicaState, phase: Option<Phase>, now: Monotonic) -> bool {
        let was_starting = !self.has_served
            || matches!(self.phase, Some(Phase::Fetching | Phase::Starting | Phase::Stopped));
        if self.state != state {
            (self.state, self.state_since) = (state, now);
        }
        if self.phase != phase {
            (self.phase, self.phase_since) = (phase, now);
        }
        self.has_served |= phase == Some(Phase::Serving);
        was_starting && phase == Some(Phase::Serving)
    }

    pub(crate) fn is_serving(&self) -> bool {
        self.phase == Some(Phase::Serving)
    }

    pub(crate) fn unchanged_for(&self, now: Monotonic) -> Duration {
        now.since(self.phase_since.max(self.state_since))
    }
}

fn remember(known: &mut Vec<NodeName>, nodes: &[NodeName]) {
    known.retain(|node| !nodes.contains(node));
    known.extend_from_slice(nodes);
    known.drain(..known.len().saturating_sub(NODES_KEPT));
}

/// The fault may be that of one node, so the first retry comes soon.
const FAILED: Backoff = Backoff { first: Duration::from_secs(5), max: Duration::from_secs(600) };
/// A cloud that has no GPUs now rarely has them a minute later.
const NO_CAPACITY: Backoff = Backoff { first: Duration::from_secs(300), max: Duration::from_secs(3600) };
const START_SLACK: Duration = Duration::from_secs(60);
const EVICTIONS_REMEMBERED: Duration = Duration::from_secs(600);
const NODES_KEPT: usize = 64;
