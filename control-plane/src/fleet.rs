//! Runs the [`planner`] and the judge of [`rollout`]s at a voter.
//!
//! Agents and edges report to the nearest voter's [`service`], and voters share their [boards](crate::board). Each
//! voter plans once a second, so that it knows the demand of the last day when it comes to lead. Only the leader's
//! [`job`] writes the result, and lets [`drivers`] carry it out. [`keda`] and [`metrics`] publish it, and [`recording`]
//! feeds the history.

mod customers;
mod drivers;
mod gpu_jobs;
pub(crate) mod job;
pub(crate) mod keda;
mod metrics;
mod recording;
mod service;
pub(crate) mod spending;

use crate::board::Boards;
use crate::history::History;
use customers::Customers;
use metering::Ledger;
use metering::spending::SpendingMeter;
use parking_lot::Mutex;
use planner::{Facts, Intent, Planner, Round};
use raft::Raft;
use rollout::{Rollouts, Subject};
use state::State;
use std::collections::BTreeMap;
use std::mem::take;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinError;
use types::Monotonic;
use types::admin::fleet::{Headroom, ModelPlan};
use types::admin::rollouts::{Standing, Supply};
use types::briefing::Speeds;
use types::fleet::ScalerReport;
use types::intent::{Change, Kind, PoolKey, Resource, ResourceId, Stored};
use types::jobs::JobStanding;

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct Fleet(Arc<Shared>);

struct Shared {
    raft: Raft<State>,
    boards: Arc<Boards>,
    history: History,
    /// Empty unless this voter leads.
    scalers: Mutex<BTreeMap<PoolKey, Result<ScalerReport, String>>>,
    intent: Mutex<(Arc<Intent>, Customers)>,
    planner: Mutex<Planner>,
    rollouts: Mutex<Rollouts>,
    latest: Mutex<Arc<Latest>>,
    epoch: Instant,
    ledger: Raft<Ledger>,
    spending: Mutex<SpendingMeter>,
}

/// What the last round has to tell.
#[derive(Default)]
struct Latest {
    plans: Vec<ModelPlan>,
    headroom: Vec<Headroom>,
    supply: Vec<Supply>,
    rollouts: Vec<Standing>,
    jobs: Vec<JobStanding>,
    took: Duration,
}

impl Fleet {
    pub(crate) fn new(
        raft: Raft<State>,
        ledger: Raft<Ledger>,
        boards: Arc<Boards>,
        history: History,
    ) -> Self {
        let (scalers, intent, planner, rollouts, latest) = Default::default();
        Self(Arc::new(Shared {
            raft,
            boards,
            history,
            scalers,
            intent,
            planner,
            rollouts,
            latest,
            epoch: Instant::now(),
            ledger,
            spending: Mutex::default(),
        }))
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

    pub(crate) fn history(&self) -> &History {
        &self.0.history
    }

    fn is_leader(&self) -> bool {
        self.0.raft.standing().borrow().is_leader
    }

    /// Returns what the planner and each rollout are to do. The rest goes to [`Latest`].
    async fn round(&self) -> Result<(Round, Vec<Vec<Change>>), JoinError> {
        // Read first, so that the planner knows each of them.
        let (began, fleet, active) = (Instant::now(), self.clone(), self.active_rollouts());
        let decide = move |facts: &Facts<'_>| {
            let round = fleet.0.planner.lock().round(facts);
            let counted = fleet.0.ledger.state().head().spent_until;
            fleet.0.spending.lock().add(&round.spending, counted, facts.now, facts.wall);
            *fleet.0.boards.speeds.lock() = old_speeds(&active, &round.plans);
            let Facts { edges, now, wall, .. } = *facts;
            let (active, supply, is_frozen) = (&active, &round.supply, facts.is_frozen());
            let judged = fleet.0.rollouts.lock().round(&rollout::Facts {
                active,
                edges,
                supply,
                is_frozen,
                now,
                wall,
            });
            (round, judged)
        };
        let (mut round, judged) = self.with_facts(decide).await?;
        let (plans, headroom, supply) =
            (take(&mut round.plans), take(&mut round.headroom), take(&mut round.supply));
        let jobs = take(&mut round.jobs);
        let latest =
            Latest { plans, headroom, supply, jobs, rollouts: judged.standings, took: began.elapsed() };
        *self.0.latest.lock() = Arc::new(latest);
        Ok((round, judged.changes))
    }

    fn active_rollouts(&self) -> Vec<Subject> {
        let state = self.0.raft.state();
        let subject = |stored: &Arc<Stored>| {
            let Resource::Rollout(rollout) = &stored.resource else { return None };
            let version = state.get(&ResourceId::Version(rollout.to)).filter(|_| rollout.is_active())?;
            let Resource::Version(version) = &version.resource else { return None };
            let deployment =
                match state.get(&ResourceId::Deployment(rollout.model.clone())).map(AsRef::as_ref) {
                    Some(Stored { resource: Resource::Deployment(it), revision, .. }) => {
                        Some(((**it).clone(), *revision))
                    }
                    _ => None,
                };
            let (rollout, version) = ((**rollout).clone(), (**version).clone());
            Some(Subject { rollout, revision: stored.revision, version, deployment })
        };
        state.by_kind(Kind::Rollout).filter_map(subject).collect()
    }

    /// Off the runtime's threads: with thousands of nodes it takes long enough to delay Raft's heartbeats.
    pub(crate) async fn with_facts<T: Send + 'static>(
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
        let (intent, customers) = &mut *self.0.intent.lock();
        let state = self.0.raft.state();
        let revision = state.position().revision;
        let version = state.version();
        if customers.refresh(&state, Instant::now())
            || intent.revision() != revision
            || !intent.suits(version)
        {
            let others =
                Intent::KINDS.into_iter().filter(|kind| !matches!(kind, Kind::Policy | Kind::Tenant));
            let stored = others
                .flat_map(|kind| state.by_kind(kind))
                .chain(&customers.policies)
                .chain(&customers.tenants);
            let stored: Vec<Arc<Stored>> = stored.cloned().collect();
            let jobs = gpu_jobs::unended(&state);
            drop(state);
            *intent = Arc::new(
                Intent::new(revision, stored.iter().map(AsRef::as_ref))
                    .with_cluster_version(version)
                    .with_jobs(jobs),
            );
        }
        intent.clone()
    }

    fn latest(&self) -> Arc<Latest> {
        self.0.latest.lock().clone()
    }
}

/// The speeds of the version that each rollout replaces.
fn old_speeds(active: &[Subject], plans: &[ModelPlan]) -> Speeds {
    let is_old = |plan: &&ModelPlan| {
        !plan.is_prefill()
            && active.iter().any(|it| it.rollout.model == plan.model && plan.version == Some(it.rollout.from))
    };
    plans.iter().filter(is_old).map(|plan| (plan.model.clone(), plan.speeds.clone())).collect()
}

/// As often as agents and edges report.
const ROUND_EVERY: Duration = Duration::from_secs(1);
