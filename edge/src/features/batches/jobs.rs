//! Runs the batches and background responses that no other edge runs.
//!
//! - this file looks for them in the stores
//! - [`runner`] takes one through its states
//! - [`input`] reads the lines of a batch, and [`feed`] sends them as requests
//! - [`response`] runs a background response, and both keep to the rules of [`tries`]
//! - [`journal`] writes its entries, results and bills
//! - [`upkeep`] erases what has expired, and bills what a dead process has left undecided

mod feed;
mod input;
mod journal;
mod response;
mod runner;
mod tries;
mod upkeep;

use crate::Edge;
use crate::base::memory::CountedBytes;
use crate::features::batches::stores::store::{AT_ONCE, Store};
use batch::job::{Order, State, Status};
use batch::names::{Item, Kind};
use bytes::Bytes;
use client::FollowerState;
use daemon::sabotage;
use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::pin::pin;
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
    /// With the bytes of the input that each has in memory.
    running: Mutex<BTreeMap<Item, usize>>,
}

/// Dropping it lets a job be taken again, also after a panic.
struct Running(Arc<Jobs>, Item);

/// A job in its store.
struct Job {
    store: Arc<Store>,
    item: Arc<Item>,
    order: Arc<Order>,
}

/// The result of a line.
struct Done {
    line: u32,
    is_success: bool,
    text: Bytes,
    record: Option<usage::Record>,
    /// Both are held until the store has the result, so no further lines run while that is down.
    _room: (OwnedSemaphorePermit, CountedBytes),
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
        let mut changed = self.edge.stores.changed.subscribe();
        loop {
            let stores = self.edge.stores.in_use();
            watched.retain(|(store, _)| stores.iter().any(|it| Arc::ptr_eq(it, store)));
            for store in stores {
                if !watched.iter().any(|(it, _)| Arc::ptr_eq(it, &store)) {
                    let sweeping =
                        upkeep::keep_sweeping(self.edge.clone(), store.clone(), self.tenants.clone());
                    let tasks = [tokio::spawn(self.clone().watch(store.clone())), tokio::spawn(sweeping)];
                    watched.push((store, tasks.map(AbortOnDropHandle::new)));
                }
            }
            let _ = tokio::time::timeout(LOOK_EACH, changed.recv()).await;
        }
    }

    async fn watch(self: Arc<Self>, store: Arc<Store>) {
        let (seen, mut changed) = (Sightings::default(), self.edge.stores.changed.subscribe());
        let (mut rounds, mut considered) = (pin!(self.look(&store, &seen)), FuturesUnordered::new());
        loop {
            tokio::select! {
                () = &mut rounds => {}
                Some(()) = considered.next() => {}
                // A round finds those that are missed.
                job = changed.recv(), if considered.len() < AT_ONCE => {
                    let job = job.ok().filter(|job| job.id.region == store.region);
                    considered.extend(job.map(|job| self.consider(&store, job, &seen)));
                }
            }
        }
    }

    /// Never returns.
    async fn look(self: &Arc<Self>, store: &Arc<Store>, seen: &Sightings) {
        let mut tick = interval(LOOK_EACH);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for round in 0u64.. {
            tick.tick().await;
            // After an outage, runners get their full time to write again.
            let mut jobs = store.active(None).await.unwrap_or_default();
            seen.lock().retain(|job, _| jobs.binary_search_by(|it| it.id.cmp(&job.id)).is_ok());
            // A job for which there is no room may only need to be ended.
            jobs.retain(|job| self.has_room(job, 0) || round % FULL_LOOK_EACH == 0);
            stream::iter(jobs).for_each_concurrent(AT_ONCE, |job| self.consider(store, job, seen)).await;
        }
    }

    async fn consider(self: &Arc<Self>, store: &Arc<Store>, item: Item, seen: &Sightings) {
        let is_open = !self.running.lock().contains_key(&item) && may_run(&self.edge, &item);
        let Some(state) = (if is_open { store.latest(&item).await.ok() } else { None }) else {
            seen.lock().remove(&item);
            return;
        };
        let unchanged = {
            let mut seen = seen.lock();
            let (number, since) = seen.entry(item.clone()).or_insert((state.number, Instant::now()));
            if std::mem::replace(number, state.number) != state.number {
                *since = Instant::now();
            }
            since.elapsed()
        };
        let is_near = store.region == self.edge.region;
        let timeout = state.runner.map_or(Duration::ZERO, |_| SILENCE_MAX)
            + if is_near { Duration::ZERO } else { LOOK_EACH };
        if unchanged < timeout || state.runner.is_some() && sabotage::is_off("takeovers") {
            return;
        }
        match store.job(&item).await {
            Ok(Some((order, latest))) if latest.number == state.number => {
                self.take(Job { store: store.clone(), item: item.into(), order: order.into() }, latest);
            }
            // The edge that was creating it has died.
            Ok(None) if item.id.created() + CREATION_MAX < self.edge.clock.wall() => {
                drop(store.erase(&item).await);
            }
            Ok(_) | Err(_) => {}
        }
    }

    fn take(self: &Arc<Self>, job: Job, state: State) {
        let bytes = job.order.response.as_ref().map_or(0, |terms| terms.bytes);
        if job.order.revision > self.edge.stores.revision()
            || !self.has_room(&job.item, bytes) && !self.is_over(&job, &state, bytes)
            || self.running.lock().insert(Item::clone(&job.item), bytes).is_some()
        {
            return;
        }
        let (running, worker) =
            (Running(self.clone(), Item::clone(&job.item)), self.edge.workers.for_name(&job.item));
        let run = async move {
            let (Running(jobs, item), metrics) = (&running, &running.0.edge.metrics);
            let _counted =
                if item.kind == Kind::Job { &metrics.batches } else { &metrics.background_responses }.guard();
            runner::run(&jobs.edge, &jobs.name, &job, state).await;
        };
        self.runners.spawn_on(run, worker);
    }

    fn has_room(&self, job: &Item, bytes: usize) -> bool {
        self.fits(job, bytes, 1, |_| true)
            && self.fits(job, bytes, TENANT_SHARE, |other| other.owner == job.owner)
    }

    /// Whether it needs no more engines. Few such jobs run at once, and not for long.
    fn is_over(&self, job: &Job, state: &State, bytes: usize) -> bool {
        let is_over = state.status > Status::InProgress
            || job.is_cancelled(&self.edge)
            || job.order.expires() <= self.edge.clock.wall();
        let (count, held) = self.load(|other| other.kind == job.item.kind);
        is_over && count < 2 * running_max(job.item.kind) && held + bytes <= 2 * BYTES_MAX
    }

    /// Whether it fits beside the jobs that count, into this share of the edge.
    fn fits(&self, job: &Item, bytes: usize, share: usize, counts: impl Fn(&Item) -> bool) -> bool {
        let (count, held) = self.load(|other| other.kind == job.kind && counts(other));
        count == 0 || count < running_max(job.kind) / share && held + bytes <= BYTES_MAX / share
    }

    fn load(&self, counts: impl Fn(&Item) -> bool) -> (usize, usize) {
        let running = self.running.lock();
        running
            .iter()
            .filter(|(job, _)| counts(job))
            .fold((0, 0), |(count, sum), (_, bytes)| (count + 1, sum + bytes))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.running.lock().remove(&self.1);
    }
}

impl Job {
    /// Whether an operator has cancelled it, or its key is gone, or the rule that has let its token in.
    fn is_cancelled(&self, edge: &Edge) -> bool {
        let Order { id, key, arrival, .. } = &*self.order;
        let rule = arrival.as_ref().and_then(|arrival| arrival.rule.as_ref());
        !edge.tenants.keeps_job(*key, id) || rule.is_some_and(|rule| edge.issuers.has_removed(rule, *key))
    }
}

fn running_max(kind: Kind) -> usize {
    if kind == Kind::Job { BATCHES_MAX } else { RESPONSES_MAX }
}

fn may_run(edge: &Edge, job: &Item) -> bool {
    !edge.leaving.is_cancelled() && may_read(edge, job)
}

/// An edge outside of a tenant's regions must not fetch its prompts.
fn may_read(edge: &Edge, job: &Item) -> bool {
    let allows = |policy: &Policy| {
        [&edge.region, &job.id.region].iter().all(|region| policy.keeps_files_in(region).is_some())
    };
    edge.check_certificate().is_ok()
        && edge.tenants.policy_of_owner(&job.owner).is_some_and(|policy| allows(&policy))
}

const LOOK_EACH: Duration = Duration::from_secs(2);
/// In rounds.
const FULL_LOOK_EACH: u64 = 15;
/// Three heartbeats. The round after that takes the job over.
const SILENCE_MAX: Duration = Duration::from_secs(9);
const CREATION_MAX: Duration = Duration::from_secs(600);
/// What one edge runs at once. A tenant gets one of this many shares.
const BATCHES_MAX: usize = 64;
const RESPONSES_MAX: usize = 2048;
const BYTES_MAX: usize = 512 << 20;
const TENANT_SHARE: usize = 8;
