//! Runs the [`planner`] at a voter.
//!
//! Agents and edges report to the nearest voter's [`service`], and voters share their [`board`]s. Each voter plans once
//! a second, so that it knows the demand of the last day when it comes to lead. Only the leader's [`job`] writes the
//! result, and lets [`drivers`] carry it out. [`keda`] and [`metrics`] publish it.

pub(crate) mod board;
mod drivers;
pub(crate) mod job;
pub(crate) mod keda;
mod metrics;
mod service;

use board::Boards;
use parking_lot::Mutex;
use planner::{Facts, Intent, Planner, Round};
use raft::Raft;
use state::State;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinError;
use types::Monotonic;
use types::admin::fleet::{Headroom, ModelPlan};
use types::fleet::ScalerReport;
use types::intent::{PoolKey, Stored};

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct Fleet(Arc<Shared>);

struct Shared {
    raft: Raft<State>,
    boards: Arc<Boards>,
    /// Empty unless this voter leads.
    scalers: Mutex<BTreeMap<PoolKey, Result<ScalerReport, String>>>,
    intent: Mutex<Arc<Intent>>,
    planner: Mutex<Planner>,
    latest: Mutex<Arc<Latest>>,
    epoch: Instant,
}

/// What the last round has to tell.
#[derive(Default)]
struct Latest {
    plans: Vec<ModelPlan>,
    headroom: Vec<Headroom>,
    took: Duration,
}

impl Fleet {
    pub(crate) fn new(raft: Raft<State>, boards: Arc<Boards>) -> Self {
        let (scalers, intent, planner, latest) = Default::default();
        Self(Arc::new(Shared { raft, boards, scalers, intent, planner, latest, epoch: Instant::now() }))
    }

    /// Plans, without acting, whenever another voter leads or none does.
    pub(crate) async fn follow(self) {
        loop {
            tokio::time::sleep(ROUND_EVERY).await;
            if !self.is_leader() {
                // The leader's job reports a panic, and would have the same one.
                let _ = self.round().await;
            }
        }
    }

    fn is_leader(&self) -> bool {
        self.0.raft.standing().borrow().is_leader
    }

    /// Returns what is to be done. The rest goes to [`Latest`].
    async fn round(&self) -> Result<Round, JoinError> {
        let (began, fleet) = (Instant::now(), self.clone());
        let mut round = self.with_facts(move |facts| fleet.0.planner.lock().round(facts)).await?;
        let (plans, headroom) = (std::mem::take(&mut round.plans), std::mem::take(&mut round.headroom));
        *self.0.latest.lock() = Arc::new(Latest { plans, headroom, took: began.elapsed() });
        Ok(round)
    }

    /// Off the runtime's threads: with thousands of nodes it takes long enough to delay Raft's heartbeats.
    async fn with_facts<T: Send + 'static>(
        &self,
        decide: impl FnOnce(&Facts<'_>) -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        let fleet = self.clone();
        let run = move || {
            let (Shared { boards, scalers, epoch, .. }, now) = (&*fleet.0, Instant::now());
            let scalers = scalers.lock().clone();
            decide(&Facts {
                intent: &fleet.intent(),
                nodes: &boards.inventories.fresh(now),
                edges: &boards.demands.fresh(now),
                scalers: &scalers,
                now: Monotonic::default() + now.duration_since(*epoch),
                wall: raft::now(),
            })
        };
        tokio::task::spawn_blocking(run).await
    }

    fn intent(&self) -> Arc<Intent> {
        let mut intent = self.0.intent.lock();
        let state = self.0.raft.state();
        let revision = state.position().revision;
        if intent.revision() != revision {
            let stored: Vec<Arc<Stored>> =
                Intent::KINDS.iter().flat_map(|kind| state.of_kind(*kind)).cloned().collect();
            drop(state);
            *intent = Arc::new(Intent::new(revision, stored.iter().map(AsRef::as_ref)));
        }
        intent.clone()
    }

    fn latest(&self) -> Arc<Latest> {
        self.0.latest.lock().clone()
    }
}

/// As often as agents and edges report.
const ROUND_EVERY: Duration = Duration::from_secs(1);
