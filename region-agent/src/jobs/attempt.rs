//! One attempt of a job on this node, and what it reports.
//!
//! ```text
//! Preparing ──▶ Waiting ──GPUs──▶ Running ──exit 0──▶ Finishing ──▶ Succeeded
//!                  ▲                 │  └───exit────▶ Crashed
//!                  └───preempted─────┘  in a group: Preempted
//! ```
//!
//! [`prepare`] gets its files, and [`compute`] runs its program. Beside those, [`upload`] keeps the store current.
//! In any phase, it ends when weights need the disk.

mod compute;
mod handover;
mod prepare;
mod upload;

use super::checkpoints::Saved;
use super::store::{JobStore, Pace, StoreError};
use super::{blocking, reaper};
use crate::desired::Desired;
use crate::node::Host;
use handover::Handover;
use prepare::NO_DISK;
use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OnceCell, watch};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{info, warn};
use types::intent::GpuJob;
use types::jobs::{JobPhase, JobReport};

pub(super) struct Attempt {
    host: Host,
    intent: watch::Receiver<Option<Arc<Desired>>>,
    job: GpuJob,
    rank: usize,
    directory: PathBuf,
    pace: Arc<Pace>,
    store: OnceCell<JobStore>,
    /// The checkpoint from which it would continue.
    saved: watch::Sender<Option<Arc<Saved>>>,
    /// The number of the latest one that is in the store, or that has been given up.
    uploaded: watch::Sender<Option<u64>>,
    processes: TaskTracker,
}

/// A final phase, with its reason.
struct End(JobPhase, String);

impl Attempt {
    pub(super) fn new(
        host: Host,
        intent: watch::Receiver<Option<Arc<Desired>>>,
        job: GpuJob,
        directory: PathBuf,
        pace: Arc<Pace>,
    ) -> Self {
        let rank = job.nodes.iter().position(|node| *node == host.node.name).unwrap_or(0);
        let (store, saved, uploaded, processes) = Default::default();
        Self { host, intent, job, rank, directory, pace, store, saved, uploaded, processes }
    }

    /// `over` says that the planner has ended it. After `stop`, the next agent continues it.
    pub(super) async fn run(self, over: CancellationToken, stop: CancellationToken) {
        self.set(JobPhase::Preparing, "");
        let mut lock = None;
        let work = async {
            lock = Some(self.open_directory().await);
            let handover = self.take_over().await;
            self.continue_report(&handover).await;
            let mut disk = None;
            if !self.change(|report| report.phase.is_final()) {
                disk = self.borrow_disk().await;
                let recall = disk.as_ref().map(|loan| loan.recall.clone()).unwrap_or_default();
                let end = recall.run_until_cancelled(self.work(&handover)).await;
                let End(phase, why) = end.unwrap_or_else(|| End(JobPhase::Preempted, NO_DISK.to_owned()));
                info!(job = %self.job.name, attempt = self.job.attempt, ?phase, why, "attempt of a job ended");
                self.wind_up().await;
                self.set(phase, why);
                self.save();
            }
            self.clear().await;
            drop(disk);
            std::future::pending::<()>().await;
        };
        over.run_until_cancelled(stop.run_until_cancelled(work)).await;
        if over.is_cancelled() {
            self.wind_up().await;
            let directory = self.directory.clone();
            blocking(move || super::remove(&directory)).await;
        } else if lock.is_some() {
            self.save();
            self.hand_over();
            self.until_processes_end().await;
        }
        self.host.node.jobs.lock().remove(&self.directory);
    }

    async fn work(&self, handover: &Handover) -> End {
        let disk = self.host.node.files.store().map(|weights| &weights.cache);
        let store = self.retry(|| JobStore::open(&self.job, self.pace.clone(), disk.cloned())).await;
        let store = match store {
            Ok(store) => self.store.get_or_init(async || store).await,
            Err(end) => return end,
        };
        match self.retry(|| upload::end_by_store(store)).await {
            Ok(Some(end)) | Err(end) => return end,
            Ok(None) => {}
        }
        tokio::select! {
            end = self.compute(store, handover) => end.unwrap_or_else(|end| end),
            end = self.watch_store(store) => end,
            never = self.upload_checkpoints(store) => match never {},
        }
    }

    /// Waits until the previous agent has left the directory.
    async fn open_directory(&self) -> File {
        loop {
            let directory = self.directory.clone();
            let open = move || {
                DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
                let lock = File::open(&directory)?;
                lock.try_lock()?;
                reaper::kill_strays(&directory);
                io::Result::Ok(lock)
            };
            match blocking(open).await {
                Ok(lock) => return lock,
                Err(error) => {
                    self.set(JobPhase::Waiting, format!("cannot use {}: {error}", self.directory.display()));
                }
            }
            sleep(RETRY_AFTER).await;
        }
    }

    /// Takes over what the previous agent has counted.
    async fn continue_report(&self, handover: &Handover) {
        let known = tokio::fs::read(self.directory.join(REPORT)).await.ok();
        if let Some(mut known) = known.and_then(|text| serde_json::from_slice::<JobReport>(&text).ok()) {
            let has_run = matches!(known.phase, JobPhase::Running | JobPhase::Saving | JobPhase::Finishing);
            let has_run = has_run && !handover.has_result;
            if has_run && self.is_group() {
                known.phase = JobPhase::Preempted;
            } else if has_run {
                known.tally.note_preemption();
                known.phase = JobPhase::Preparing;
            }
            self.change(|report| *report = known);
        }
        if *handover == Handover::default() {
            self.clear().await;
        }
    }

    /// Removes all but its report and its log.
    async fn clear(&self) {
        self.saved.send_replace(None);
        let entries = self.directory.read_dir().into_iter().flatten().flatten();
        let directories = Vec::from_iter(entries.map(|entry| entry.path()).filter(|path| path.is_dir()));
        blocking(move || directories.iter().for_each(|directory| super::remove(directory))).await;
    }

    /// The log comes before the report of an end, because operators look at it then.
    async fn wind_up(&self) {
        self.until_processes_end().await;
        if let Some(store) = self.store.get() {
            // The end of an attempt must not wait for a store that is down.
            let _ = timeout(LAST_WRITE_MAX, self.sync(store, &mut None)).await;
        }
    }

    async fn until_processes_end(&self) {
        self.processes.close();
        if timeout(KILLED_WITHIN, self.processes.wait()).await.is_err() {
            warn!(job = %self.job.name, "processes of a job do not end; they may be stuck in the driver");
        }
    }

    /// Waits while the store or the disk fails. Damage in the store fails the job.
    async fn retry<T, F: Future<Output = Result<T, StoreError>>>(
        &self,
        call: impl Fn() -> F,
    ) -> Result<T, End> {
        loop {
            match call().await {
                Ok(result) => return Ok(result),
                Err(damage @ StoreError::Damaged(_)) => {
                    return Err(End(JobPhase::Failed, damage.to_string()));
                }
                // A result that waits for the store must not be given up for another node.
                Err(error) if self.change(|report| report.phase == JobPhase::Finishing) => {
                    self.change(|report| report.problem = error.to_string());
                }
                Err(error) => self.set(JobPhase::Waiting, error.to_string()),
            }
            sleep(RETRY_AFTER).await;
        }
    }

    fn is_group(&self) -> bool {
        self.job.nodes.len() > 1
    }

    fn desired(&self) -> Arc<Desired> {
        self.intent.borrow().clone().unwrap_or_default()
    }

    fn set(&self, phase: JobPhase, detail: impl Into<String>) {
        self.change(|report| (report.phase, report.detail) = (phase, detail.into()));
    }

    fn change<T>(&self, change: impl FnOnce(&mut JobReport) -> T) -> T {
        let GpuJob { id, attempt, tally, .. } = &self.job;
        let new = || JobReport {
            id: id.clone(),
            attempt: *attempt,
            phase: JobPhase::Preparing,
            detail: String::new(),
            problem: String::new(),
            is_uploading: false,
            tally: *tally,
        };
        change(self.host.node.jobs.lock().entry(self.directory.clone()).or_insert_with(new))
    }

    /// For the next agent. Without the file, that only counts less.
    fn save(&self) {
        let _ = std::fs::write(self.directory.join(REPORT), self.change(|report| proto::json::text(report)));
    }
}

/// The names in its directory.
const REPORT: &str = "report.json";
const INPUT: &str = "input";
const OUTPUT: &str = "output";
const SAVED: &str = "saved";

const RETRY_AFTER: Duration = Duration::from_secs(2);
const CHECK_EVERY: Duration = Duration::from_millis(250);
const KILLED_WITHIN: Duration = Duration::from_secs(10);
const LAST_WRITE_MAX: Duration = Duration::from_secs(5);
