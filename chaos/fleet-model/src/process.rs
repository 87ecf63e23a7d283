//! The engine of a replica on one node, from its start until it has drained.
//!
//! Its argument `--crash` makes each start fail, `--hang` makes it endless, and `--slow` ten times as long.

use types::fleet::{Occupancy, Phase};
use types::intent::{Needs, ReplicaState};
use types::{ModelName, NodeKey};

pub struct Process {
    /// The name under which edges know it. A replica of `replicas_per_node` has that of its node.
    pub key: NodeKey,
    pub order: Order,
    pub phase: Phase,
    /// When its agent last changed its phase.
    pub since_ms: u64,
    /// The simulation sets this. A drain ends when there is no load.
    pub load: Occupancy,
    /// An edge sets this, to start a standby.
    pub is_woken: bool,
    pub(crate) crashes: u32,
    /// When it got its GPUs.
    pub(crate) began_ms: Option<u64>,
    /// How long its last start took.
    pub(crate) start_ms: Option<u32>,
    is_waking: bool,
}

/// What the intent says about a process.
#[derive(Clone)]
pub struct Order {
    pub model: ModelName,
    pub state: ReplicaState,
    pub needs: Needs,
    pub args: Vec<String>,
    pub sleeps: bool,
    pub is_worker: bool,
    /// Replicas of other models have given way to it.
    pub is_heir: bool,
}

impl Process {
    pub(crate) fn new(key: NodeKey, order: Order) -> Self {
        let (since_ms, load, is_woken, crashes, began_ms, start_ms, is_waking) = Default::default();
        Self {
            key,
            order,
            phase: Phase::Stopped,
            since_ms,
            load,
            is_woken,
            crashes,
            began_ms,
            start_ms,
            is_waking,
        }
    }

    /// Ends the engine, which its agent then starts again. `is_crash` is false for a kill from outside.
    pub fn exit(&mut self, is_crash: bool) {
        (self.phase, self.crashes) = (Phase::Stopped, self.crashes + u32::from(is_crash));
    }

    /// Whether it should start, but has no GPUs yet.
    pub fn waits(&self) -> bool {
        self.phase == Phase::Starting && self.began_ms.is_none()
    }

    pub(crate) fn follow(&mut self, order: Order) {
        self.is_woken &= order.state == ReplicaState::Standby;
        self.order = order;
    }

    /// Begins or ends a start or a drain.
    pub(crate) fn turn(&mut self) {
        let Order { state, sleeps, .. } = self.order;
        let should_run = matches!(state, ReplicaState::Active | ReplicaState::Warming) || self.is_woken;
        let sleeps = sleeps && state == ReplicaState::Standby;
        self.phase = match self.phase {
            Phase::Draining if should_run => Phase::Serving,
            Phase::Stopped | Phase::Asleep if should_run => {
                (self.began_ms, self.is_waking) = (None, self.phase == Phase::Asleep);
                Phase::Starting
            }
            phase if should_run => phase,
            Phase::Failed => Phase::Failed,
            Phase::Serving => Phase::Draining,
            Phase::Draining if self.load != Occupancy::default() => Phase::Draining,
            Phase::Draining | Phase::Asleep if sleeps => Phase::Asleep,
            _ => Phase::Stopped,
        };
    }

    /// Ends a start whose time is over.
    pub(crate) fn start(&mut self, now_ms: u64, usual_ms: u32, hangs: bool) {
        let Some(began_ms) = self.began_ms.filter(|_| self.phase == Phase::Starting) else { return };
        let has = |flag: &str| self.order.args.iter().any(|arg| arg == flag);
        let (took_ms, needed_ms) =
            (now_ms.saturating_sub(began_ms) as u32, if has("--slow") { 10 * usual_ms } else { usual_ms });
        if has("--crash") && took_ms >= CRASH_MS {
            self.phase = Phase::Failed;
        } else if self.order.is_worker || self.is_waking {
            self.phase = Phase::Serving;
        } else if took_ms >= needed_ms && !hangs && !has("--hang") {
            (self.phase, self.start_ms) = (Phase::Serving, Some(took_ms));
        }
    }
}

const CRASH_MS: u32 = 9_000;
