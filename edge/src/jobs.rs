//! Runs the batches that no other edge runs.
//!
//! - this file looks for them in the stores
//! - [`runner`] takes one through its states
//! - [`input`] reads its lines, and [`feed`] sends them as requests
//! - [`journal`] writes its entries, results and bills
//! - [`upkeep`] erases what has expired, and bills what a dead process has left undecided

mod feed;
mod input;
mod journal;
mod runner;
mod upkeep;

use crate::Edge;
use crate::stores::store::{AT_ONCE, Store};
use batch::job::{Order, State, Status};
use batch::names::{Item, Owner};
use client::FollowerState;
use daemon::sabotage;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::{Instant, MissedTickBehavior, interval};
use tokio_util::task::{AbortOnDropHandle, TaskTracker};
use types::intent::Policy;

pub(crate) struct Jobs {
    edge: Arc<Edge>,
    /// `<region>/<name>` of this edge.
    name: String,
    tenants: watch::Receiver<FollowerState>,
    /// A drain waits for these tasks, so that they can hand their jobs over.
    runners: TaskTracker,
    running: Mutex<BTreeSet<Item>>,
}

/// A job in its store.
struct Job {
    store: Arc<Store>,
    item: Item,
    order: Order,
}

/// The result of a line.
struct Done {
    line: u32,
    is_success: bool,
    text: Vec<u8>,
    record: Option<usage::Record>,
    /// It is held until the store has the result, so no further lines run while that is down.
    _room: OwnedSemaphorePermit,
}

/// This edge runs the job no longer.
struct Left;

/// The number of the latest entry of each job of other edges, and since when that has been so.
type Sightings = Mutex<BTreeMap<Item, (u64, Instant)>>;

impl Jobs {
    pub(crate) fn new(
        edge: Arc<Edge>,
        name: String,
        tenants: watch::Receiver<FollowerState>,
        runners: TaskTracker,
    ) -> Arc<Self> {
        Arc::new(Self { edge, name, tenants, runners, running: Mutex::default() })
    }

    /// Never returns. Each store has tasks of its own, so that one that hangs holds up no other.
    pub(crate) async fn keep_running(self: Arc<Self>) {
        let _billing = AbortOnDropHandle::new(tokio::spawn(upkeep::keep_billing(self.edge.clone())));
        let mut watched: Vec<(Arc<Store>, _)> = Vec::new();
        loop {
            let (created, stores) = (self.edge.stores.job_created.notified(), self.edge.stores.in_use());
            watched.retain(|(store, _)| stores.iter().any(|it| Arc::ptr_eq(it, store)));
            for store in stores {
                if !watched.iter().any(|(it, _)| Arc::ptr_eq(it, &store)) {
                    let sweeping =
                        upkeep::keep_sweeping(self.edge.clone(), store.clone(), self.tenants.clone());
                    let tasks = [tokio::spawn(self.clone().watch(store.clone())), tokio::spawn(sweeping)];
                    watched.push((store, tasks.map(AbortOnDropHandle::new)));
                }
            }
            let _ = tokio::time::timeout(LOOK_EACH, created).await;
        }
    }

    async fn watch(self: Arc<Self>, store: Arc<Store>) {
        let (seen, mut tick) = (Sightings::default(), interval(LOOK_EACH));
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for round in 0u64.. {
            let created = self.edge.stores.job_created.notified();
            // After an outage, runners get their full time to write again.
            let mut jobs = store.active(None).await.unwrap_or_default();
            jobs.retain(|job| !self.running.lock().contains(job) && may_run(&self.edge, job));
            seen.lock().retain(|job, _| jobs.binary_search_by(|it| it.id.cmp(&job.id)).is_ok());
            // A job for which there is no room may only need to be ended.
            jobs.retain(|job| self.has_room(job) || round % FULL_LOOK_EACH == 0);
            stream::iter(jobs).for_each_concurrent(AT_ONCE, |job| self.consider(&store, job, &seen)).await;
            tokio::select! {
                _ = tick.tick() => {}
                () = created => {}
            }
        }
    }

    async fn consider(self: &Arc<Self>, store: &Arc<Store>, item: Item, seen: &Sightings) {
        let (order, state) = match store.job(&item).await {
            Ok(Some(found)) => found,
            // The edge that was creating it has died.
            Ok(None) if item.id.created() + CREATION_MAX < self.edge.clock.wall() => {
                return drop(store.erase(&item).await);
            }
            Ok(None) | Err(_) => return seen.lock().retain(|job, _| *job != item),
        };
        let job = Job { store: store.clone(), item, order };
        let unchanged = {
            let mut seen = seen.lock();
            let (number, since) = seen.entry(job.item.clone()).or_insert((state.number, Instant::now()));
            if std::mem::replace(number, state.number) != state.number {
                *since = Instant::now();
            }
            since.elapsed()
        };
        if state.runner.is_some() && sabotage::is_off("takeovers") {
            return;
        }
        let is_near = store.region == self.edge.region;
        let timeout = state.runner.map_or(Duration::ZERO, |_| SILENCE_MAX)
            + if is_near { Duration::ZERO } else { LOOK_EACH };
        if unchanged >= timeout
            && job.order.revision <= self.edge.stores.revision()
            && (self.has_room(&job.item) || self.is_over(&job, &state))
        {
            self.running.lock().insert(job.item.clone());
            let (jobs, worker) = (self.clone(), self.edge.workers.for_name(&job.item));
            let run = async move {
                let _counted = jobs.edge.metrics.batches.guard();
                runner::run(&jobs.edge, &jobs.name, &job, state).await;
                jobs.running.lock().remove(&job.item);
            };
            self.runners.spawn_on(run, worker);
        }
    }

    fn has_room(&self, job: &Item) -> bool {
        let running = self.running.lock();
        running.len() < RUNNING_MAX
            && running.iter().filter(|it| it.owner == job.owner).count() < TENANT_RUNNING_MAX
    }

    /// Whether it needs no more engines. Few such jobs run at once, and not for long.
    fn is_over(&self, job: &Job, state: &State) -> bool {
        let is_over = state.status > Status::InProgress
            || job.is_cancelled(&self.edge)
            || job.order.expires() <= self.edge.clock.wall();
        is_over && self.running.lock().len() < 2 * RUNNING_MAX
    }
}

impl Job {
    /// Whether an operator has cancelled it, or its key is gone.
    fn is_cancelled(&self, edge: &Edge) -> bool {
        !edge
            .caller_with(self.order.key)
            .is_ok_and(|caller| !caller.settings().cancelled_batches.contains(&self.order.id))
    }
}

/// An edge outside of a tenant's regions must not fetch its prompts.
fn may_run(edge: &Edge, job: &Item) -> bool {
    let allows = |policy: &Policy| {
        [&edge.region, &job.id.region].iter().all(|region| policy.keeps_files_in(region).is_some())
    };
    !edge.leaving.is_cancelled()
        && edge.check_certificate().is_ok()
        && policy_of(edge, &job.owner).is_some_and(|policy| allows(&policy))
}

fn policy_of(edge: &Edge, Owner { tenant, created }: &Owner) -> Option<impl Deref<Target = Policy> + use<>> {
    edge.tenants.policy_of_owner(&client::responses::Owner { tenant: tenant.clone(), created: *created })
}

const LOOK_EACH: Duration = Duration::from_secs(2);
/// In rounds.
const FULL_LOOK_EACH: u64 = 15;
/// Three heartbeats. The round after that takes the job over.
const SILENCE_MAX: Duration = Duration::from_secs(9);
const CREATION_MAX: Duration = Duration::from_secs(600);
const RUNNING_MAX: usize = 64;
const TENANT_RUNNING_MAX: usize = 8;
