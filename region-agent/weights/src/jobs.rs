//! One job for each missing file, however many replicas and peers wait for it.
//!
//! Waiting callers ask again and again. A job ends when nobody has asked for a while, and what it has fetched stays for
//! the next one. After a failure, the next job waits.

use crate::blocking;
use crate::progress::Meter;
use crate::region::{Attempt, FetchError};
use crate::store::Store;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinHandle;
use tracing::warn;
use types::intent::{ModelFile, Version};
use types::{Backoff, ModelVersion, NodeName};

pub(crate) struct Jobs {
    by_file: Mutex<BTreeMap<Key, Job>>,
    /// Peers that have sent wrong bytes, and when.
    distrusted: Mutex<BTreeMap<NodeName, Instant>>,
    pub(crate) slots: Arc<Semaphore>,
    pub(crate) ended: Notify,
}

/// With the size, so that a version which states a wrong one holds up no other.
type Key = (ModelVersion, u64);

struct Job {
    origin: Option<String>,
    asked: Instant,
    meter: Arc<Meter>,
    task: JoinHandle<()>,
    /// In a row.
    failures: u32,
    failure: Option<(Failure, Instant)>,
}

pub(crate) enum FileState {
    Whole,
    Coming(Arc<Meter>),
    Failed(Failure),
}

#[derive(Debug, Clone)]
pub(crate) struct Failure {
    pub(crate) why: String,
    /// Operators should know of it.
    pub(crate) is_serious: bool,
}

impl Jobs {
    pub(crate) fn new() -> Self {
        let (by_file, distrusted, ended) = Default::default();
        Self { by_file, distrusted, slots: Semaphore::new(PARTS_MAX).into(), ended }
    }

    pub(crate) fn trusts(&self, peer: &NodeName) -> bool {
        self.distrusted.lock().get(peer).is_none_or(|since| since.elapsed() > REMEMBERED)
    }

    pub(crate) fn distrust(&self, peer: &NodeName) {
        let mut distrusted = self.distrusted.lock();
        distrusted.retain(|_, since| since.elapsed() < REMEMBERED);
        distrusted.insert(peer.clone(), Instant::now());
    }

    async fn until_abandoned(&self, key: Key) {
        while self.by_file.lock().get(&key).is_some_and(|job| job.asked.elapsed() < ABANDONED_AFTER) {
            tokio::time::sleep(ABANDONED_AFTER / 4).await;
        }
    }

    fn end(&self, key: Key, name: &str, error: Option<FetchError>, took: Duration) {
        let mut by_file = self.by_file.lock();
        by_file.retain(|_, job| job.asked.elapsed() < REMEMBERED);
        if let Some((error, job)) = error.zip(by_file.get_mut(&key)) {
            // An origin with other content would otherwise be read all the time, at the price of its traffic.
            let wasted = if error.is_wrong_content() { (took * 20).min(REMEMBERED) } else { Duration::ZERO };
            let pause = BACKOFF.delay(job.failures).max(wasted);
            warn!(file = name, %error, ?pause, "cannot fetch a file of a model; trying again after a pause");
            job.failures += 1;
            let is_serious = error.is_lasting() || job.failures >= FAILURES_MAX;
            let failure = Failure { why: format!("cannot fetch {name}: {error}"), is_serious };
            job.failure = Some((failure, Instant::now() + pause));
        } else {
            by_file.remove(&key);
        }
        self.ended.notify_waiters();
    }
}

impl Job {
    /// `None` if it is time for another one. Another origin gets its chance at once.
    fn ask(&mut self, version: &Version) -> Option<FileState> {
        self.asked = Instant::now();
        match &self.failure {
            None => (!self.task.is_finished()).then(|| FileState::Coming(self.meter.clone())),
            Some((failure, until)) => (self.asked < *until && self.origin == version.origin)
                .then(|| FileState::Failed(failure.clone())),
        }
    }
}

impl Store {
    /// Starts a job for the file if it needs one. `is_asked`: for a peer.
    pub(crate) async fn want(
        self: &Arc<Self>,
        version: &Arc<Version>,
        name: &str,
        file: ModelFile,
        is_asked: bool,
    ) -> FileState {
        let key = (file.digest, file.bytes);
        if let Some(state) = self.jobs.by_file.lock().get_mut(&key).and_then(|job| job.ask(version)) {
            return state;
        }
        let cache = self.cache.clone();
        if blocking(move || cache.has(file)).await {
            return FileState::Whole;
        }
        let mut by_file = self.jobs.by_file.lock();
        if let Some(state) = by_file.get_mut(&key).and_then(|job| job.ask(version)) {
            return state;
        }
        let (origin, meter) = (version.origin.clone(), Arc::<Meter>::default());
        let failures = by_file.get(&key).filter(|job| job.origin == origin).map_or(0, |job| job.failures);
        let (store, version, name) = (self.clone(), version.clone(), name.into());
        let task =
            tokio::spawn(run(Attempt { store, version, name, file, is_asked, meter: meter.clone() }, key));
        by_file.insert(
            key,
            Job { origin, asked: Instant::now(), meter: meter.clone(), task, failures, failure: None },
        );
        FileState::Coming(meter)
    }
}

async fn run(attempt: Attempt, key: Key) {
    let (jobs, began) = (&attempt.store.jobs, Instant::now());
    let error = tokio::select! {
        result = attempt.run() => result.err(),
        () = jobs.until_abandoned(key) => None,
    };
    jobs.end(key, &attempt.name, error, began.elapsed());
}

/// Each takes a few megabytes of buffers.
const PARTS_MAX: usize = 16;
const ABANDONED_AFTER: Duration = Duration::from_secs(20);
const BACKOFF: Backoff = Backoff { first: Duration::from_millis(500), max: Duration::from_secs(60) };
const FAILURES_MAX: u32 = 3;
/// How long failures are remembered, and peers that have sent wrong bytes.
const REMEMBERED: Duration = Duration::from_secs(3600);
