//! Runs the batches, background responses and indexings that no other edge runs.
//!
//! - this file takes them, as far as this edge has room
//! - [`watch`] looks for them in a store, and [`lease`] tells other edges which ones this edge runs
//! - [`runner`] takes one through its states, and [`results`] writes the files of a batch
//! - [`input`] reads the lines of a batch, [`feed`] paces them, and [`send`] sends one until it has a result
//! - [`response`] runs a background response and [`indexing`] fills a vector store, and all keep to the rules of [`tries`]
//! - [`journal`] writes its entries, results and bills, and [`billing`] decides the bills that a dead process has left

mod billing;
mod feed;
mod indexing;
mod input;
mod journal;
mod lease;
mod response;
mod results;
mod runner;
mod send;
mod tries;
mod watch;

use crate::Edge;
use crate::base::memory::CountedBytes;
use crate::base::random;
use crate::features::batches::stores::store::Store;
use crate::features::batches::{retention, upkeep};
use batch::duty::LOOK_EACH;
use batch::job::{Author, Order, State, Status};
use batch::lines::Reason;
use batch::names::{Item, Kind};
use batch::places::Places;
use bytes::Bytes;
use moka::sync::Cache;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};
use types::TenantName;
use types::admin::stores::RunningJobs;
use watch::Watch;

pub(crate) struct Jobs {
    edge: Arc<Edge>,
    /// `<region>/<name>` of this edge.
    name: String,
    /// It names the leases of this process.
    session: u64,
    /// A drain waits for these tasks, so that they can hand their jobs over.
    runners: TaskTracker,
    running: Mutex<BTreeMap<Item, Arc<Job>>>,
    /// How many of those wait.
    waiting: AtomicUsize,
    /// A job was given up before its end.
    released: Notify,
    places: Mutex<Places>,
    turns: Cache<TenantName, Arc<TenantTurns>>,
}

/// What the jobs of one tenant do one after the other.
struct TenantTurns {
    validations: Semaphore,
    /// A permit lets a file be indexed.
    files: Semaphore,
    /// While the embedder has no capacity, one of its requests is demand, so that the planner wakes a replica.
    embedding_demand: Semaphore,
    /// Held while a line runs that was at a crash, so that no other such line is at the next.
    suspect: tokio::sync::Mutex<()>,
}

/// Dropping it lets a job be taken again, also after a panic.
struct Running {
    jobs: Arc<Jobs>,
    job: Arc<Job>,
    has_ended: bool,
}

/// A job in its store.
struct Job {
    store: Arc<Store>,
    item: Arc<Item>,
    order: Arc<Order>,
    /// This edge signs its entries with this.
    author: Author,
    taken: Instant,
    /// It has nothing at a server. It then writes no entries, and counts against no place.
    is_waiting: AtomicBool,
}

/// The result of a line.
struct Done {
    line: u32,
    result: LineResult,
    /// Both are held until the store has the result, so no further lines run while that is down.
    _room: (OwnedSemaphorePermit, CountedBytes),
}

#[derive(Default)]
struct LineResult {
    is_success: bool,
    text: Bytes,
    record: Option<usage::Record>,
    /// Those of its earlier rounds and its calls, if it has hosted tools.
    earlier_records: Vec<usage::Record>,
    reasoning_tokens: u64,
    /// Why it has not run.
    reason: Option<Reason>,
}

/// This edge runs the job no longer.
struct Left;

/// The tasks for one store. Each store has its own, so that one that hangs holds up no other.
struct StoreTasks {
    watch: Arc<Watch>,
    _looking: [AbortOnDropHandle<()>; 2],
    upkeep: Option<AbortOnDropHandle<()>>,
}

impl Jobs {
    pub(crate) fn new(edge: Arc<Edge>, name: String, runners: TaskTracker) -> Arc<Self> {
        Arc::new(Self {
            edge,
            name,
            session: random::seed(),
            runners,
            running: Mutex::default(),
            waiting: AtomicUsize::new(0),
            released: Notify::new(),
            places: Mutex::default(),
            turns: Cache::builder().time_to_idle(batch::job::WINDOW).build(),
        })
    }

    /// Never returns.
    pub(crate) async fn keep_running(self: Arc<Self>) {
        let _billing = AbortOnDropHandle::new(tokio::spawn(billing::keep_billing(self.edge.clone())));
        let mut all = Vec::<StoreTasks>::new();
        let mut changed = self.edge.stores.changed.subscribe();
        let mut announced = None;
        loop {
            let stores = self.edge.stores.all();
            all.retain(|tasks| stores.iter().any(|store| Arc::ptr_eq(store, &tasks.watch.store)));
            for store in stores {
                if !all.iter().any(|tasks| Arc::ptr_eq(&store, &tasks.watch.store)) {
                    all.push(self.tasks_for(store));
                }
            }
            let until = Instant::now() + LOOK_EACH;
            for StoreTasks { watch, upkeep, .. } in &mut all {
                let (duty, is_busy) = self.edge.stores.duty(&watch.store);
                watch.assign(duty, is_busy);
                let start = || {
                    AbortOnDropHandle::new(tokio::spawn(upkeep::keep_up(
                        self.edge.clone(),
                        watch.store.clone(),
                    )))
                };
                *upkeep = duty.sweeps.then(|| upkeep.take().unwrap_or_else(start));
            }
            loop {
                // A job of a store that is new to this loop waits for the round above.
                if let Some((store, job)) = announced.take()
                    && let Some(tasks) = all.iter().find(|tasks| Arc::ptr_eq(&store, &tasks.watch.store))
                {
                    tasks.watch.announce(job);
                }
                tokio::select! {
                    () = tokio::time::sleep_until(until) => break,
                    () = self.edge.stores.briefed.notified() => break,
                    // A look finds those that are missed.
                    job = changed.recv() => announced = job.ok(),
                }
                if announced
                    .as_ref()
                    .is_some_and(|(store, _)| !all.iter().any(|it| Arc::ptr_eq(store, &it.watch.store)))
                {
                    break;
                }
            }
        }
    }

    fn tasks_for(self: &Arc<Self>, store: Arc<Store>) -> StoreTasks {
        let leasing = tokio::spawn(lease::keep_leasing(self.clone(), store.clone()));
        let (watch, watching) = Watch::start(self.clone(), store);
        StoreTasks { watch, _looking: [leasing, watching].map(AbortOnDropHandle::new), upkeep: None }
    }

    /// The jobs of each key and rule.
    pub(crate) fn by_sender(&self) -> Vec<RunningJobs> {
        let mut counts = BTreeMap::<_, RunningJobs>::new();
        for Job { item, order, .. } in self.running.lock().values().map(AsRef::as_ref) {
            let rule = order.arrival.as_ref().and_then(|arrival| arrival.rule.clone());
            let name = rule.clone().map(|rule| (rule.issuer, rule.claim, rule.has));
            let first = || RunningJobs { owner: item.owner.clone(), key: order.key, rule, jobs: 0 };
            counts.entry((order.key, name)).or_insert_with(first).jobs += 1;
        }
        counts.into_values().collect()
    }

    fn take(self: &Arc<Self>, store: Arc<Store>, item: Item, order: Order, state: State) {
        let job = Arc::new(Job {
            store,
            item: item.into(),
            order: order.into(),
            author: random::seed(),
            taken: Instant::now(),
            is_waiting: false.into(),
        });
        // An edge whose intent is older may not know the key yet, and would take it for revoked.
        let is_behind =
            job.order.revision > self.edge.stores.known_revision() && job.is_cancelled(&self.edge);
        if is_behind
            || !job.may_run(&self.edge)
            || !self.has_room(&job.item, job.bytes()) && !self.is_over(&job, &state)
        {
            return;
        }
        match self.running.lock().entry(Item::clone(&job.item)) {
            Entry::Occupied(_) => return,
            Entry::Vacant(vacant) => _ = vacant.insert(job.clone()),
        }
        job.store.note_busy();
        let worker = self.edge.workers.for_name(&job.item);
        let mut running = Running { jobs: self.clone(), job, has_ended: false };
        let run = async move {
            let Running { jobs, job, .. } = &running;
            let metrics = &jobs.edge.metrics;
            let _counted = match job.item.kind {
                Kind::Response => metrics.background_responses.guard(),
                Kind::Indexing => metrics.indexings.guard(),
                Kind::Job
                | Kind::File
                | Kind::VectorStore
                | Kind::Transcripts
                | Kind::Export
                | Kind::GpuJob => metrics.batches.guard(),
            };
            let has_ended = runner::run(jobs, job, state).await;
            running.end(has_ended);
        };
        self.runners.spawn_on(run, worker);
    }

    /// A tenant's first job always fits, unless the edge has very many. So no others can keep it out by waiting.
    fn has_room(&self, job: &Item, bytes: usize) -> bool {
        let all = self.load(|other| other.kind == job.kind);
        let own = self.load(|other| other.kind == job.kind && other.owner == job.owner);
        let is_first =
            own.jobs == own.waiting && own.bytes + bytes <= FIRST_BYTES && all.jobs < 4 * TAKEN_MAX;
        is_first || all.fits(job.kind, bytes, 1) && own.fits(job.kind, bytes, TENANT_SHARE)
    }

    /// Whether it needs no more engines. Few such jobs run at once, and not for long.
    fn is_over(&self, job: &Job, state: &State) -> bool {
        let is_over = state.status > Status::InProgress
            || job.is_cancelled(&self.edge)
            || job.order.expires() <= retention::clocks(&self.edge).earlier;
        let load = self.load(|other| other.kind == job.item.kind);
        is_over && load.jobs < 2 * TAKEN_MAX && load.bytes + job.bytes() <= 2 * BYTES_MAX
    }

    fn load(&self, counts: impl Fn(&Item) -> bool) -> Load {
        let mut load = Load::default();
        for job in self.running.lock().values().filter(|job| counts(&job.item)) {
            load.jobs += 1;
            load.waiting += usize::from(job.is_waiting.load(Relaxed));
            load.bytes += job.bytes();
        }
        load
    }

    fn turns_of(&self, tenant: &TenantName) -> Arc<TenantTurns> {
        let new = || {
            Arc::new(TenantTurns {
                validations: Semaphore::new(VALIDATIONS_MAX),
                files: Semaphore::new(indexing::FILES_AT_ONCE),
                embedding_demand: Semaphore::new(1),
                suspect: Default::default(),
            })
        };
        self.turns.get_with_by_ref(tenant, new)
    }

    /// The job neither waits nor needs a place any more.
    fn unschedule(&self, job: &Job) {
        self.set_waiting(job, false);
        self.places.lock().leave(&job.item, self.edge.clock.uptime());
    }

    fn set_waiting(&self, job: &Job, is_waiting: bool) {
        match (job.is_waiting.swap(is_waiting, Relaxed), is_waiting) {
            (false, true) => _ = self.waiting.fetch_add(1, Relaxed),
            (true, false) => _ = self.waiting.fetch_sub(1, Relaxed),
            _ => {}
        }
    }
}

/// Some of the jobs that an edge has taken.
#[derive(Default)]
struct Load {
    jobs: usize,
    waiting: usize,
    /// The inputs of background responses, which are in memory.
    bytes: usize,
}

impl Load {
    /// Whether one more fits into this share of the edge. [`Places`] bound the batches that run.
    fn fits(&self, kind: Kind, bytes: usize, share: usize) -> bool {
        let has_place = kind != Kind::Response || self.jobs - self.waiting < RESPONSES_MAX / share;
        self.jobs == 0
            || has_place && self.jobs < TAKEN_MAX / share && self.bytes + bytes <= BYTES_MAX / share
    }
}

impl Running {
    fn end(&mut self, has_ended: bool) {
        self.has_ended = has_ended;
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let Self { jobs, job, has_ended } = self;
        jobs.unschedule(job);
        jobs.running.lock().remove(&job.item);
        if !*has_ended {
            job.store.note_busy();
            jobs.released.notify_waiters();
        }
    }
}

impl Job {
    /// Whether an operator has cancelled it, or its key is gone, or the rule that has let its token in.
    fn is_cancelled(&self, edge: &Edge) -> bool {
        let Order { id, key, arrival, .. } = &*self.order;
        let rule = arrival.as_ref().and_then(|arrival| arrival.rule.as_ref());
        !edge.tenants.keeps_job(*key, id) || rule.is_some_and(|rule| edge.issuers.has_removed(rule, *key))
    }

    fn may_run(&self, edge: &Edge) -> bool {
        !edge.leaving.is_cancelled() && self.may_read(edge)
    }

    fn may_read(&self, edge: &Edge) -> bool {
        may_read(edge, &self.item) && !edge.stores.is_erased(&self.item, self.order.revision)
    }

    fn bytes(&self) -> usize {
        self.order.response.as_ref().map_or(0, |terms| terms.bytes)
    }
}

/// An edge outside of a tenant's regions must not fetch its prompts, and no edge those that are hidden.
fn may_read(edge: &Edge, job: &Item) -> bool {
    let is_here_allowed =
        |owner| retention::policy(edge, owner).is_some_and(|it| it.keeps_files_in(&edge.region).is_some());
    edge.check_certificate().is_ok() && retention::keep(edge, job).is_some() && is_here_allowed(&job.owner)
}

/// Three heartbeats. The look after that takes the job over.
const SILENCE_MAX: Duration = Duration::from_secs(9);
/// The jobs of one kind that an edge takes, also those that wait. A tenant gets one of [`TENANT_SHARE`] shares.
const TAKEN_MAX: usize = 8_192;
/// The background responses that it runs at once.
const RESPONSES_MAX: usize = 2_048;
const BYTES_MAX: usize = 512 << 20;
const FIRST_BYTES: usize = 1 << 20;
const TENANT_SHARE: usize = 8;
const VALIDATIONS_MAX: usize = 2;
