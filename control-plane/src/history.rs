//! What clients get, now and in the past. Each voter keeps its own, outside of Raft, from the reports of all edges.
//!
//! The package `telemetry` decides, and `series` stores. [`observer`] fills the journal of findings, [`keys`] looks for
//! abuse, and [`budgets`] for those that run out. A voter never fails
//! because of any of this: what it cannot write or read is a gap.

mod budgets;
pub(crate) mod keys;
mod observer;

use crate::board::Boards;
use parking_lot::Mutex;
use planner::Occupancy;
use raft::Raft;
use series::Store;
use state::State;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use telemetry::abuse::excuses::Excuses;
use telemetry::frame::Frame;
use telemetry::health::HealthDetector;
use telemetry::journal::{Current, Episode, Journal};
use telemetry::recorder::Recorder;
use telemetry::series::{Query, Split};
use telemetry::watch::{Kind, TroubleDetector};
use telemetry::{Finding, graph};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tonic::Status;
use tracing::warn;
use types::access::{AuditEntry, Effect};
use types::intent::ResourceId;
use types::{ModelName, Monotonic, RegionName, UnixMs};

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct History(Arc<Shared>);

struct Shared {
    raft: Raft<State>,
    boards: Arc<Boards>,
    directory: PathBuf,
    epoch: Instant,
    watch: Mutex<TroubleDetector>,
    health: Mutex<HealthDetector>,
    budgets: Mutex<telemetry::budget::Warnings>,
    /// With the number of the last entry of the audit log that they know.
    excuses: Mutex<(Excuses, u64)>,
    /// Only blocking threads lock it, since it is held while the disk is written.
    past: Mutex<Past>,
    journal: Mutex<Journal>,
    keys: Mutex<telemetry::abuse::AbuseDetector>,
    subjects: Mutex<telemetry::abuse::AbuseDetector>,
    keys_saved: Mutex<Instant>,
    readers: Semaphore,
}

struct Past {
    recorder: Recorder,
    /// Or why it cannot be opened.
    store: Result<Store, String>,
    has_failed: bool,
}

impl History {
    pub(crate) async fn open(raft: Raft<State>, boards: Arc<Boards>, data: &Path) -> Self {
        let (directory, epoch, readers) = (data.join("history"), Instant::now(), Semaphore::new(READERS_MAX));
        let past = Past {
            recorder: Recorder::default(),
            store: Err("it is being opened".into()),
            has_failed: false,
        };
        let (watch, journal, past) = (Mutex::default(), Mutex::default(), Mutex::new(past));
        let history = Self(Arc::new(Shared {
            raft,
            boards,
            directory,
            epoch,
            watch,
            health: Mutex::default(),
            budgets: Mutex::default(),
            excuses: Mutex::default(),
            past,
            journal,
            keys: Mutex::default(),
            subjects: Mutex::default(),
            keys_saved: Mutex::new(epoch),
            readers,
        }));
        let _ = history.blocking(Shared::load).await;
        history
    }

    /// Records what edges have reported since the last call. It blocks while the disk is written.
    pub(crate) fn record(&self, occupancy: impl IntoIterator<Item = ((ModelName, RegionName), Occupancy)>) {
        self.0.round(occupancy);
    }

    /// Writes what is only in memory, before the voter stops.
    pub(crate) async fn flush(&self) {
        let flush = |shared: &Shared| {
            let past = &mut *shared.past.lock();
            let frames = std::mem::take(&mut past.recorder).peek();
            past.write(frames);
            shared.save_keys();
        };
        let _ = self.blocking(flush).await;
    }

    pub(crate) fn current(&self) -> Current {
        let wall = raft::now();
        let troubles = self.0.watch.lock().troubles(self.0.now(), wall);
        let dependencies = Some(self.0.health.lock().healths(self.0.now(), wall));
        let budgets = self.0.budgets.lock().clone();
        let suspicions = self.suspicions();
        let findings = self.findings();
        let state = self.0.raft.state();
        let of_tenants =
            troubles.iter().filter(|it| matches!(it.kind, Kind::TenantOutage | Kind::LimitedTenant));
        let tenants = of_tenants.filter_map(|it| state.get(&ResourceId::Tenant(it.subject.parse().ok()?)));
        let links = tenants.flat_map(|stored| graph::links(&stored.resource)).collect();
        let failing = dependencies.iter().flat_map(|it| &it.failing);
        let all_worked = failing.filter_map(|it| it.worked_unix_ms).min().unwrap_or(wall);
        let recent =
            state.access().audit_after(0).rev().take_while(|it| all_worked < it.unix_ms + CHANGES_WITHIN);
        let changes =
            recent.filter(|it| may_cause_fault(it)).take(CHANGES_MAX).map(|it| (**it).clone()).collect();
        Current { troubles, suspicions, dependencies, budgets, changes, links, findings }
    }

    pub(crate) fn findings(&self) -> Vec<Finding> {
        self.0.journal.lock().open().cloned().collect()
    }

    pub(crate) fn episodes(&self, (from, until): (UnixMs, UnixMs)) -> Vec<Episode> {
        self.0.journal.lock().between(from, until)
    }

    /// As JSON, which can be too long to write on a thread of the runtime.
    pub(crate) async fn series(&self, query: Query) -> Result<String, Status> {
        let _permit = self.0.readers.acquire().await;
        self.blocking(|shared| shared.series(query).map(|series| proto::json::text(&series))).await?
    }

    async fn blocking<T: Send + 'static>(
        &self,
        run: impl FnOnce(&Shared) -> T + Send + 'static,
    ) -> Result<T, Status> {
        let shared = self.0.clone();
        spawn_blocking(move || run(&shared)).await.map_err(|error| Status::internal(error.to_string()))
    }
}

impl Shared {
    fn load(&self) {
        let store = Store::open(&self.directory).map_err(|error| error.to_string());
        self.past.lock().store =
            store.inspect_err(|error| warn!(error, "cannot open the history; this voter keeps none"));
        *self.journal.lock() = observer::load(&self.directory, observer::FILE);
        self.load_keys();
        // Keys that are created from now on are watched for all of their life.
        self.watch_keys(&[], raft::now());
        let (until, by) = (raft::now(), Some(Split::Model));
        let from = UnixMs(until.0.saturating_sub(SERVED_WITHIN_MS));
        let groups = self
            .series(Query { from, until, points: 1, model: None, region: None, by })
            .unwrap_or_default()
            .groups;
        let served = groups.into_iter().filter(|it| it.total.requests > it.total.errors());
        self.watch.lock().remember_served(served.filter_map(|it| it.name.parse().ok()));
    }

    fn round(&self, occupancy: impl IntoIterator<Item = ((ModelName, RegionName), Occupancy)>) {
        let (reports, now, wall) = (self.boards.traffic.fresh(Instant::now()), self.now(), raft::now());
        let joined = {
            let state = self.raft.state();
            Vec::from_iter(reports.keys().map(|edge| state.access().host(edge).is_some()))
        };
        let (past, mut watch) = (&mut *self.past.lock(), self.watch.lock());
        let mut health = self.health.lock();
        let mut slices = Vec::new();
        for ((edge, report), has_joined) in reports.iter().zip(joined) {
            let new = past.recorder.add(edge, report, now, wall);
            for slice in &new {
                watch.add(edge, has_joined, slice, now);
                health.add(edge, slice.dependencies.as_deref(), now);
            }
            slices.extend(new);
        }
        watch.round(now);
        health.round(now);
        drop((watch, health));
        self.watch_keys(&slices, wall);
        let samples = occupancy
            .into_iter()
            .map(|((model, region), it)| ((Some(model), region), it.queued, it.replicas));
        past.recorder.sample(samples, wall);
        let frames = past.recorder.close(now, wall);
        past.write(frames);
    }

    fn series(&self, query: Query) -> Result<telemetry::series::Series, Status> {
        let reader = {
            let Past { recorder, store, .. } = &*self.past.lock();
            let store = store
                .as_ref()
                .map_err(|why| Status::unavailable(format!("this voter has no history: {why}")))?;
            store.reader(query, recorder.peek(), raft::now())
        };
        reader.and_then(series::Reader::read).map_err(|bad| Status::invalid_argument(bad.to_string()))
    }

    fn now(&self) -> Monotonic {
        Monotonic::default() + self.epoch.elapsed()
    }
}

impl Past {
    fn write(&mut self, frames: Vec<(UnixMs, Frame)>) {
        let Ok(store) = &mut self.store else { return };
        for (start, frame) in frames {
            let written = store.add(start, &frame);
            if let (false, Err(error)) = (std::mem::replace(&mut self.has_failed, written.is_err()), written)
            {
                warn!(%error, "cannot write the history; it will have a gap");
            }
        }
    }
}

/// False for sign-ins, and for new tenants and keys, which may come by the thousand.
fn may_cause_fault(entry: &AuditEntry) -> bool {
    let is_customer = |id: &str| ["key/", "tenant/", "policy/"].iter().any(|kind| id.starts_with(kind));
    entry.changes.iter().any(|it| it.effect != Effect::Added || !is_customer(&it.id))
}

/// With little traffic, a finding appears minutes after its first failure. The journal then keeps its change.
const CHANGES_WITHIN: Duration = Duration::from_mins(15);
const CHANGES_MAX: usize = 100;
/// Plots must leave the voter's other work some CPU.
const READERS_MAX: usize = 2;
const SERVED_WITHIN_MS: u64 = 86_400_000;
