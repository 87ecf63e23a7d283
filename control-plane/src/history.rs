//! What clients get, now and in the past. Each voter keeps its own, outside of Raft, from the reports of all edges.
//!
//! The package `telemetry` decides, and `series` stores. [`observer`] fills the journal of findings, and
//! [`keys`] looks for abuse. A voter never fails
//! because of any of this: what it cannot write or read is a gap.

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
use std::time::Instant;
use telemetry::Finding;
use telemetry::frame::Frame;
use telemetry::journal::{Current, Episode, Journal};
use telemetry::recorder::Recorder;
use telemetry::series::{Query, Split};
use telemetry::watch::TroubleDetector;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tonic::Status;
use tracing::warn;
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
        let troubles = self.0.watch.lock().troubles(self.0.now(), raft::now());
        Current { troubles, suspicions: self.suspicions(), findings: self.findings() }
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
        let mut slices = Vec::new();
        for ((edge, report), has_joined) in reports.iter().zip(joined) {
            let new = past.recorder.add(edge, report, now, wall);
            new.iter().for_each(|it| watch.add(edge, has_joined, it, now));
            slices.extend(new);
        }
        watch.round(now);
        drop(watch);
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

/// Plots must leave the voter's other work some CPU.
const READERS_MAX: usize = 2;
const SERVED_WITHIN_MS: u64 = 86_400_000;
