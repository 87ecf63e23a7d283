//! The files of one node: provides them to its replicas and its peers, and knows which must stay.

mod wait;

use crate::blocking;
use crate::cache::{Cache, CacheError, Part};
use crate::hub::Settings;
use crate::jobs::{FileState, Jobs};
use crate::loans::Loans;
use crate::metrics::Metrics;
use crate::progress::size;
use crate::region::{Cluster, Holding};
use crate::source::{PART_BYTES, STALL};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use types::fleet::{Fetch, FetchState};
use types::intent::{ModelFile, Version};
use types::{ModelVersion, NodeName};

pub struct Store {
    pub cache: Cache,
    pub(crate) options: Options,
    pub(crate) cluster: Arc<dyn Cluster>,
    pub(crate) jobs: Jobs,
    /// Locked before `uses`.
    pub(crate) loans: Mutex<Loans>,
    uses: Mutex<BTreeMap<ModelVersion, Uses>>,
}

pub struct Options {
    pub node: NodeName,
    pub hub: Settings,
    pub metrics: Metrics,
    pub part_bytes: u64,
    /// A source or a peer without progress for this long is given up.
    pub stall: Duration,
}

/// Verified files, which stay for as long as this does.
pub struct Lease {
    directory: PathBuf,
    _used: Use,
}

/// The users that wait for one version, or hold it.
struct Uses {
    version: Arc<Version>,
    all: usize,
    waiting: usize,
    /// `None` while the wait is too short to tell of.
    report: Option<Fetch>,
    /// One reads its `source`, and the others then find the digests remembered.
    checking: Arc<Semaphore>,
}

struct Use {
    store: Arc<Store>,
    version: ModelVersion,
    is_waiting: bool,
}

impl Options {
    pub fn new(node: NodeName, hub: Settings, metrics: Metrics) -> Self {
        Self { node, hub, metrics, part_bytes: PART_BYTES, stall: STALL }
    }
}

impl Store {
    pub fn new(cache: Cache, options: Options, cluster: Arc<dyn Cluster>) -> Arc<Self> {
        Arc::new(Self {
            cache,
            options,
            cluster,
            jobs: Jobs::new(),
            loans: Mutex::default(),
            uses: Mutex::default(),
        })
    }

    /// Returns when all files of the version are here and match their digests. It never gives up: [`Self::waits_for`]
    /// tells what is wrong.
    pub async fn provide(self: &Arc<Self>, version: Arc<Version>) -> Lease {
        let (mut used, checking) = Use::begin(self, &version);
        let directory = wait::Wait::new(self, version, checking).until_provided().await;
        used.end_wait(&mut self.uses.lock());
        Lease { directory, _used: used }
    }

    /// Answers a peer. It fetches only what the intent names, and only from where that says.
    pub async fn find(self: &Arc<Self>, file: ModelFile, version: Option<ModelVersion>) -> Holding {
        let missing = |why: &str| Holding::Missing { why: why.to_owned() };
        let Some(version) = version else {
            let cache = self.cache.clone();
            return if blocking(move || cache.has(file)).await {
                Holding::Whole
            } else {
                missing("not found")
            };
        };
        // The peer may have heard of it a moment earlier.
        let Some(version) = self.cluster.catalog().versions.get(&version).cloned() else {
            return Holding::Coming { bytes: 0, activity: 0 };
        };
        let name = version.files.iter().find(|(name, known)| **known == file && Version::is_file_name(name));
        let Some((name, _)) = name else { return missing("the version has no such file") };
        match self.want(&version, name, file, true).await {
            FileState::Whole => Holding::Whole,
            FileState::Coming(meter) => Holding::Coming { bytes: meter.bytes(), activity: meter.activity() },
            FileState::Failed(failure) => Holding::Missing { why: failure.why },
        }
    }

    /// Why a version is not provided yet, if that takes more than a moment.
    pub fn waits_for(&self, version: ModelVersion) -> Option<Fetch> {
        self.uses.lock().get(&version)?.report.clone()
    }

    pub(crate) fn is_awaited(&self, version: ModelVersion) -> bool {
        self.uses.lock().get(&version).is_some_and(|uses| uses.waiting > 0)
    }

    pub fn is_waiting(&self) -> bool {
        self.uses.lock().values().any(|uses| uses.waiting > 0)
    }

    /// The versions that are awaited, and the prefetched ones.
    pub fn fetches(&self) -> Vec<Fetch> {
        let catalog = self.cluster.catalog();
        let ready = |Uses { version, all, waiting, .. }: &Uses| {
            let (bytes, is_ready) =
                (total(version), all > waiting && catalog.prefetched.contains(&version.version));
            is_ready.then(|| report(version, FetchState::Ready, bytes, format!("ready: {}", size(bytes))))
        };
        self.uses.lock().values().filter_map(|uses| uses.report.clone().or_else(|| ready(uses))).collect()
    }

    /// Removes the directories of unused versions, notes which files are in use, and updates the metrics. Blocks.
    pub fn tidy(&self) {
        self.cache.unlink_except(|| self.kept().into_keys().collect());
        self.kept_files().into_iter().for_each(|file| self.cache.touch(file));
        let gauge = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
        self.options.metrics.cache.set(gauge(self.cache.entries().iter().map(|entry| entry.bytes).sum()));
        self.options.metrics.limit.set(gauge(self.cache.limit().unwrap_or(0)));
    }

    /// Blocks.
    pub(crate) fn part(&self, file: ModelFile) -> Result<Part, CacheError> {
        // Under the lock of the cache, which a new use takes before it is provided.
        let kept = std::cell::LazyCell::new(|| self.kept_files());
        self.cache.part(file, &|digest| kept.contains(&digest))
    }

    fn kept(&self) -> BTreeMap<ModelVersion, Arc<Version>> {
        let catalog = self.cluster.catalog();
        let wanted =
            catalog.placed.union(&catalog.prefetched).filter_map(|version| catalog.versions.get(version));
        let uses = self.uses.lock();
        wanted.chain(uses.values().map(|uses| &uses.version)).map(|it| (it.version, it.clone())).collect()
    }

    fn kept_files(&self) -> BTreeSet<ModelVersion> {
        self.kept().values().flat_map(|version| version.files.values().map(|file| file.digest)).collect()
    }
}

impl Lease {
    pub fn directory(&self) -> &Path {
        &self.directory
    }
}

impl Use {
    fn begin(store: &Arc<Store>, version: &Arc<Version>) -> (Self, Arc<Semaphore>) {
        let checking = Semaphore::new(1).into();
        let mut all = store.uses.lock();
        let new = Uses { version: version.clone(), all: 0, waiting: 0, report: None, checking };
        let uses = all.entry(version.version).or_insert(new);
        (uses.all, uses.waiting) = (uses.all + 1, uses.waiting + 1);
        (Self { store: store.clone(), version: version.version, is_waiting: true }, uses.checking.clone())
    }

    fn end_wait(&mut self, all: &mut BTreeMap<ModelVersion, Uses>) {
        if let Some(uses) = all.get_mut(&self.version).filter(|_| std::mem::take(&mut self.is_waiting)) {
            uses.waiting -= 1;
            uses.report.take_if(|_| uses.waiting == 0);
        }
    }
}

impl Drop for Use {
    fn drop(&mut self) {
        let store = self.store.clone();
        let mut all = store.uses.lock();
        self.end_wait(&mut all);
        all.entry(self.version).and_modify(|uses| uses.all -= 1);
        all.retain(|_, uses| uses.all > 0);
    }
}

fn report(version: &Version, state: FetchState, done_bytes: u64, detail: String) -> Fetch {
    let (model, label, total_bytes) = (version.model.clone(), version.label(), total(version));
    Fetch { model, version: version.version, label, state, done_bytes, total_bytes, detail }
}

fn total(version: &Version) -> u64 {
    version.files.values().map(|file| file.bytes).fold(0, u64::saturating_add)
}
