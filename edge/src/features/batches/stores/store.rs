//! The objects of one store. Each call has a deadline, and is counted.

use super::account::Account;
use super::health::StoreHealth;
use super::mount::Mount;
use super::vector_store::KnownCatalog;
use crate::base::metrics::Metrics;
use crate::base::refusal::Refusal;
use batch::names::{Item, Kind};
use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use moka::sync::Cache;
use object_store::buffered::BufWriter;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{Error, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, PutPayload};
use outbound::store::Connected;
use parking_lot::Mutex;
use prometheus::IntCounterVec;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::io::AsyncWriteExt;
use tokio::sync::OnceCell;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use types::RegionName;
use types::admin::stores::SweptStore;
use types::destination::{Cloud, Destination, StoreUrl};
use types::manifest::JOBS_PREFIX;

pub(crate) struct Store {
    pub(crate) region: RegionName,
    /// Its URL as the intent has it; `None` for the default directory.
    pub(crate) named: Option<String>,
    pub(super) url: StoreUrl,
    /// Clusters and regions may share a bucket. Without this, one would erase the files of tenants that it does not know.
    prefix: [String; 2],
    objects: OnceCell<Arc<dyn ObjectStore>>,
    /// Set for a directory that an operator has named.
    mount: Option<Mount>,
    /// For many deletions in one request; `Some(None)` once it is known that the store cannot do that.
    bulk: Mutex<Option<Option<Arc<dyn ObjectStore>>>>,
    /// The highest entry that this edge has seen of each job.
    pub(super) known_entries: Cache<Item, u64>,
    /// When this edge has last written an entry of each job that it runs.
    pub(super) written: Cache<Item, Instant>,
    /// The jobs that this edge has lately found too damaged to run.
    pub(crate) damaged_jobs: Cache<Item, ()>,
    /// When this edge last knew of a job here that can run.
    busy_at: Mutex<Option<Instant>>,
    /// Set while this edge sweeps it.
    pub(crate) swept: Mutex<Option<SweptStore>>,
    /// By the text of their owners.
    pub(super) accounts: Cache<String, Arc<Account>>,
    /// The bytes that have been admitted and are not written yet, for all tenants.
    pub(super) promised_bytes: AtomicU64,
    requests: IntCounterVec,
    pub(super) health: Mutex<StoreHealth>,
    /// See [`Self::vectors`].
    vectors: OnceLock<Box<Store>>,
    /// See [`Self::for_kind`].
    for_agents: OnceLock<Box<Store>>,
    /// What this edge has last read of vector stores, each with its weight.
    pub(super) catalogs: Cache<Item, (Arc<KnownCatalog>, u32)>,
}

/// Its cause is for operators.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{why}")]
pub(crate) struct Unavailable {
    pub(crate) why: String,
    /// The store works, and one object cannot be parsed.
    pub(crate) is_damage: bool,
    /// The region of the store, if a call to it has failed.
    store: Option<RegionName>,
}

impl Unavailable {
    pub(crate) fn new(why: impl Into<String>) -> Self {
        Self { why: why.into(), is_damage: false, store: None }
    }

    pub(crate) fn damaged(why: String) -> Self {
        Self { why, is_damage: true, store: None }
    }
}

/// The names and sizes below a directory, in order. A bucket is asked for each page only when that is needed.
pub(crate) struct Listing<'a> {
    store: &'a Store,
    objects: BoxStream<'static, Result<ObjectMeta, Error>>,
    directory: Path,
    after: String,
    count: usize,
}

impl From<Unavailable> for Refusal {
    fn from(unavailable: Unavailable) -> Self {
        Self::StoreUnavailable(unavailable.store)
    }
}

/// What a write is for, which decides how much of a disk it must leave free.
#[derive(Clone, Copy)]
pub(crate) enum Writing {
    /// Something new. It leaves the whole reserve.
    New,
    /// Something that was accepted before. It may take half of the reserve, so that jobs can end.
    Admitted,
}

/// An object of any size. It exists once it is finished.
pub(crate) struct Upload<'a> {
    store: &'a Store,
    writer: BufWriter,
}

impl Store {
    pub(super) fn new(
        region: RegionName,
        named: Option<String>,
        url: StoreUrl,
        cluster: &str,
        marks: &std::path::Path,
        metrics: &Metrics,
    ) -> Self {
        let mount = match &url.destination {
            Destination::Directory(root) if named.is_some() => {
                Some(Mount::new(&root.join(cluster).join(region.as_str()), marks))
            }
            Destination::Directory(_) | Destination::Bucket { .. } => None,
        };
        Self { mount, ..Self::at(region, named, url, cluster, &metrics.store_requests) }
    }

    /// The part of it that search replicas may read.
    pub(crate) fn vectors(&self) -> &Self {
        self.vectors.get_or_init(|| self.part(vectors::names::PREFIX))
    }

    /// The part of it that has the objects of such an item.
    pub(crate) fn for_kind(&self, kind: Kind) -> &Self {
        if kind.is_for_agents() { self.for_agents.get_or_init(|| self.part(JOBS_PREFIX)) } else { self }
    }

    fn part(&self, prefix: &str) -> Box<Self> {
        let url = self.url.clone().join(prefix.trim_end_matches('/'));
        Self::at(self.region.clone(), self.named.clone(), url, &self.prefix[0], &self.requests).into()
    }

    /// The URL of the directory of an item.
    pub(crate) fn url_of(&self, item: &Item) -> String {
        let part = self.for_kind(item.kind);
        part.url.clone().join(&part.prefix.join("/")).join(&item.directory()).to_string()
    }

    /// The URL below which its names are.
    pub(crate) fn full_url(&self) -> String {
        self.url.clone().join(&self.prefix.join("/")).to_string()
    }

    fn at(
        region: RegionName,
        named: Option<String>,
        url: StoreUrl,
        cluster: &str,
        requests: &IntCounterVec,
    ) -> Self {
        let catalogs = Cache::builder().max_capacity(CATALOG_FILES_MAX).time_to_idle(CATALOG_KEPT_FOR);
        Self {
            mount: None,
            vectors: OnceLock::new(),
            for_agents: OnceLock::new(),
            catalogs: catalogs.weigher(|_, (_, files): &(_, u32)| *files).build(),
            prefix: [cluster.to_owned(), region.to_string()],
            region,
            named,
            url,
            objects: OnceCell::new(),
            bulk: Mutex::default(),
            written: Cache::new(KNOWN_JOBS_MAX),
            damaged_jobs: Cache::builder().max_capacity(KNOWN_JOBS_MAX).time_to_live(DAMAGE_KEPT_FOR).build(),
            busy_at: Mutex::default(),
            swept: Mutex::default(),
            known_entries: Cache::new(KNOWN_JOBS_MAX),
            accounts: Cache::builder().max_capacity(ACCOUNTS_MAX).time_to_idle(ACCOUNT_KEPT_FOR).build(),
            promised_bytes: AtomicU64::new(0),
            requests: requests.clone(),
            health: Mutex::default(),
        }
    }

    /// A directory is only created for its first file.
    pub(crate) fn exists(&self) -> bool {
        self.objects.initialized() || !self.is_missing() || self.mount.as_ref().is_some_and(Mount::was_used)
    }

    /// Whether it is a directory that has never been used, or whose disk is not mounted.
    pub(crate) fn is_missing(&self) -> bool {
        let [cluster, region] = &self.prefix;
        match &self.url.destination {
            Destination::Directory(directory) => !directory.join(cluster).join(region).exists(),
            Destination::Bucket { .. } => false,
        }
    }

    pub(crate) fn is_directory(&self) -> bool {
        matches!(self.url.destination, Destination::Directory(_))
    }

    pub(crate) fn note_busy(&self) {
        *self.busy_at.lock() = Some(Instant::now());
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.busy_at.lock().is_some_and(|at| at.elapsed() < BUSY_FOR)
    }

    pub(crate) async fn get(&self, name: &str) -> Result<Option<Bytes>, Unavailable> {
        let objects = self.objects().await?;
        self.short_call(name, async { found(async { objects.get(&name.into()).await?.bytes().await }.await) })
            .await
    }

    pub(crate) async fn get_range(
        &self,
        name: &str,
        range: Range<u64>,
    ) -> Result<Option<Bytes>, Unavailable> {
        let objects = self.objects().await?;
        self.call(LONG, async { found(objects.get_range(&name.into(), range).await) }).await
    }

    pub(crate) async fn size(&self, name: &str) -> Result<Option<u64>, Unavailable> {
        let objects = self.objects().await?;
        Ok(self
            .short_call(name, async { found(objects.head(&name.into()).await) })
            .await?
            .map(|object| object.size))
    }

    /// The same, and fails if the whole store is gone. That takes a second request, since the response to the first has no
    /// body that could tell it from a missing object.
    pub(crate) async fn checked_size(&self, name: &str) -> Result<Option<u64>, Unavailable> {
        let size = self.size(name).await?;
        if size.is_none() && self.get_range(name, 0..1).await?.is_some() {
            return self
                .size(name)
                .await?
                .map(Some)
                .ok_or_else(|| Unavailable::new(format!("{name} comes and goes")));
        }
        Ok(size)
    }

    pub(crate) async fn put(&self, name: &str, content: impl Into<PutPayload>) -> Result<(), Unavailable> {
        let content = content.into();
        let bytes = content.content_length() as u64;
        self.check_disk(bytes, Writing::Admitted).await?;
        let objects = self.objects().await?;
        let name = Path::from(name);
        let put = self.rewrite(|| objects.put(&name, content.clone()));
        if bytes > CHUNK_BYTES {
            self.call(LONG, put).await.map(drop)
        } else {
            self.short_call(name.as_ref(), put).await.map(drop)
        }
    }

    /// Returns false if the name is taken. After an error, it may have been written.
    pub(crate) async fn create(&self, name: &str, content: Bytes) -> Result<bool, Unavailable> {
        self.check_disk(content.len() as u64, Writing::Admitted).await?;
        self.short_call(name, create(self.objects().await?, name, content)).await
    }

    /// Returns false if there is nothing to copy.
    pub(crate) async fn copy(&self, from: &str, to: &str) -> Result<bool, Unavailable> {
        let objects = self.objects().await?;
        Ok(self.call(LONG, async { found(objects.copy(&from.into(), &to.into()).await) }).await?.is_some())
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<(), Unavailable> {
        let objects = self.objects().await?;
        let name = Path::from(name);
        self.call(SHORT, self.rewrite(|| async { found(objects.delete(&name).await) })).await.map(drop)
    }

    /// Deletes up to a [`PAGE`] of objects with one request. Returns false unless all of them are known to be gone.
    pub(super) async fn delete_in_bulk(&self, names: &[String]) -> bool {
        let known = self.bulk.lock().clone();
        let url = self.url.clone();
        let bulk = match known {
            Some(known) => known,
            None => {
                let opened = spawn_blocking(move || outbound::store::open_for_bulk_deletes(&url)).await;
                let opened = opened.ok().flatten().map(|connected| self.with_prefix(connected));
                self.bulk.lock().insert(opened).clone()
            }
        };
        let Some(bulk) = bulk else { return false };
        let paths = Vec::from_iter(names.iter().map(|name| Ok(Path::from(name.as_str()))));
        let results =
            timeout(LONG, bulk.delete_stream(stream::iter(paths).boxed()).collect::<Vec<_>>()).await;
        let results = results.unwrap_or_default();
        self.requests.with_label_values(&[self.region.as_str(), "ok"]).inc();
        // A store without that call says "not found" for the whole request.
        if matches!(results[..], [Err(Error::NotFound { .. })]) && names.len() > 1 {
            *self.bulk.lock() = Some(None);
        }
        results.len() == names.len() && results.into_iter().all(|result| found(result).is_ok())
    }

    /// Google Cloud Storage allows one write or deletion of a name each second, which is longer than requests are retried.
    async fn rewrite<T, F: Future<Output = Result<T, Error>>>(
        &self,
        write: impl Fn() -> F,
    ) -> Result<T, Error> {
        let is_google = matches!(self.url.destination, Destination::Bucket { cloud: Cloud::Google, .. });
        let mut result = write().await;
        for _ in 0..2 {
            if is_google && matches!(result, Err(Error::Generic { .. })) {
                sleep(GOOGLE_WRITE_EACH).await;
                result = write().await;
            }
        }
        result
    }

    /// The names and sizes at any depth, in order.
    pub(crate) async fn list(&self, directory: &str) -> Result<Vec<(String, u64)>, Unavailable> {
        self.list_if(directory, |_| true).await
    }

    /// The same for the wanted names, so that others cannot use up the limit of a list.
    pub(crate) async fn list_if(
        &self,
        directory: &str,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Vec<(String, u64)>, Unavailable> {
        let mut listing = self.list_after(directory, "").await?;
        let mut all = Vec::new();
        while all.len() < LISTED_MAX
            && let Some((name, size)) = listing.next().await?
        {
            if is_wanted(&name) {
                all.push((name, size));
            }
        }
        Ok(all)
    }

    /// Begins a list after this name, or at its start if that is empty.
    pub(crate) async fn list_after(&self, directory: &str, after: &str) -> Result<Listing<'_>, Unavailable> {
        let directory = Path::from(directory);
        let mut objects = match after {
            "" => self.objects().await?.list(Some(&directory)),
            _ => self.objects().await?.list_with_offset(Some(&directory), &after.into()),
        };
        // A file system lists in any order.
        if self.is_directory() {
            let mut all: Vec<ObjectMeta> = self.call(LONG, objects.try_collect()).await?;
            let sort = move || {
                all.sort_by(|one, other| one.location.cmp(&other.location));
                all
            };
            let all = spawn_blocking(sort).await.map_err(|error| Unavailable::new(error.to_string()))?;
            objects = stream::iter(all).map(Ok).boxed();
        }
        Ok(Listing { store: self, objects, directory, after: after.to_owned(), count: 0 })
    }

    pub(crate) async fn delete_all(&self, directory: &str) -> Result<(), Unavailable> {
        // Lists hide the files that a dead process has not finished, and those have prompts too.
        if let Destination::Directory(root) = &self.url.destination {
            self.check_mount().await?;
            let name = Path::from(format!("{}/{directory}", self.prefix.join("/")));
            let path = root.join(name.as_ref());
            let shelves = directory.matches('/').count().saturating_sub(1);
            let remove =
                async { Ok::<_, AnyError>(spawn_blocking(move || remove_tree(&path, shelves)).await??) };
            return self.call(LONG, remove).await;
        }
        let names = stream::iter(self.list(directory).await?).map(Ok);
        names.try_for_each_concurrent(AT_ONCE, |(name, _)| async move { self.delete(&name).await }).await
    }

    pub(crate) async fn upload(&self, name: &str) -> Result<Upload<'_>, Unavailable> {
        let writer = BufWriter::with_capacity(self.objects().await?.clone(), name.into(), PART_BYTES);
        Ok(Upload { store: self, writer: writer.with_max_concurrency(2) })
    }

    /// Fails if the store is a directory, and these bytes would leave too little of its disk.
    pub(crate) async fn check_disk(&self, bytes: u64, writing: Writing) -> Result<(), Unavailable> {
        let Some(why) = self.lack_of_disk(bytes, writing).await? else { return Ok(()) };
        self.call(SHORT, async { Err(why) }).await
    }

    /// Why [`Self::check_disk`] would fail.
    pub(crate) async fn lack_of_disk(
        &self,
        bytes: u64,
        writing: Writing,
    ) -> Result<Option<String>, Unavailable> {
        let Destination::Directory(root) = &self.url.destination else { return Ok(None) };
        self.objects().await?;
        let root = root.clone();
        let disk =
            timeout(SHORT, spawn_blocking(move || daemon::free_bytes(&root).zip(daemon::disk_bytes(&root))));
        // Some network file systems have no size.
        let Ok(Ok(Some((free, size @ 1..)))) = disk.await else { return Ok(None) };
        let whole = DISK_RESERVE_BYTES.min(size / 5);
        let reserve = match writing {
            Writing::New => whole,
            Writing::Admitted => whole / 2,
        };
        let why =
            || format!("its disk has {} MiB left, and {} MiB must stay free", free >> 20, reserve >> 20);
        Ok((free < reserve.saturating_add(bytes)).then(why))
    }

    fn with_prefix(&self, (objects, prefix): Connected) -> Arc<dyn ObjectStore> {
        let prefix =
            Path::from_iter(prefix.parts().chain(self.prefix.iter().map(|part| part.as_str().into())));
        Arc::new(PrefixStore::new(objects, prefix))
    }

    async fn check_mount(&self) -> Result<(), Unavailable> {
        let Some(mount) = self.mount.clone() else { return Ok(()) };
        let check =
            async { Ok::<_, AnyError>(timeout(SHORT, spawn_blocking(move || mount.check())).await???) };
        // Only a failure counts as a request.
        let Err(error) = check.await else { return Ok(()) };
        self.call(SHORT, async { Err(error) }).await
    }

    async fn objects(&self) -> Result<&Arc<dyn ObjectStore>, Unavailable> {
        self.check_mount().await?;
        let open = async {
            let url = self.url.clone();
            let objects = self.with_prefix(spawn_blocking(move || outbound::store::create_at(&url)).await??);
            // Some stores ignore the condition, and would let two edges run the same job.
            if create(&objects, PROBE, Bytes::new()).await? && create(&objects, PROBE, Bytes::new()).await? {
                return Err("it ignores `If-None-Match`, and batches need conditional writes".into());
            }
            if let Some(mount) = self.mount.clone() {
                spawn_blocking(move || mount.note_use()).await?;
            }
            Ok::<_, AnyError>(objects)
        };
        match self.objects.get() {
            Some(objects) => Ok(objects),
            None => self.call(SHORT, self.objects.get_or_try_init(|| open)).await,
        }
    }

    async fn short_call<T>(
        &self,
        name: &str,
        call: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Unavailable> {
        self.call(SHORT, self.watch(name, Box::pin(call))).await
    }

    async fn call<T, E: Into<AnyError>>(
        &self,
        within: Duration,
        call: impl Future<Output = Result<T, E>>,
    ) -> Result<T, Unavailable> {
        let error: AnyError = match timeout(within, call).await {
            Ok(Ok(done)) => {
                self.requests.with_label_values(&[self.region.as_str(), "ok"]).inc();
                self.health.lock().worked();
                return Ok(done);
            }
            Ok(Err(error)) => error.into(),
            Err(_) => format!("no response within {} s", within.as_secs()).into(),
        };
        self.requests.with_label_values(&[self.region.as_str(), "failed"]).inc();
        let cause =
            error.source().map(ToString::to_string).filter(|cause| !error.to_string().contains(cause));
        let why = format!(
            "the store of {}: {error}{}",
            self.region,
            cause.map(|cause| format!(": {cause}")).unwrap_or_default()
        );
        self.health.lock().failed(&why);
        Err(Unavailable { store: Some(self.region.clone()), ..Unavailable::new(why) })
    }
}

impl Listing<'_> {
    pub(crate) async fn next(&mut self) -> Result<Option<(String, u64)>, Unavailable> {
        loop {
            tokio::task::coop::consume_budget().await;
            let next = self.store.watch(self.directory.as_ref(), self.objects.try_next());
            let object = match timeout(SHORT * 3, next).await {
                // Most names come from a page that has arrived, and are no request.
                Ok(Ok(object)) if !self.count.is_multiple_of(PAGE) || self.store.is_directory() => object,
                Ok(result) => self.store.call(SHORT, async { result }).await?,
                Err(elapsed) => self.store.call(SHORT, async { Err(elapsed) }).await?,
            };
            self.count += 1;
            let Some(ObjectMeta { location, size, .. }) = object else { return Ok(None) };
            // Some stores ignore where a list is to begin.
            if location.as_ref() > self.after.as_str() {
                return Ok(Some((location.into(), size)));
            }
        }
    }
}

impl Upload<'_> {
    pub(crate) async fn write(&mut self, bytes: &[u8]) -> Result<(), Unavailable> {
        let written =
            timeout(LONG, self.writer.write_all(bytes)).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        // Most writes only fill a buffer, and are no request.
        if written.is_ok() { Ok(()) } else { self.store.call(LONG, async { written }).await }
    }

    /// Completes the object if all of its content has been `written`, and otherwise removes its parts.
    pub(crate) async fn end<T, E: From<Unavailable>>(mut self, written: Result<T, E>) -> Result<T, E> {
        match written {
            Ok(_) => self.store.call(LONG, self.writer.shutdown()).await?,
            Err(_) => drop(self.store.call(SHORT, self.writer.abort()).await),
        }
        written
    }
}

type AnyError = Box<dyn std::error::Error + Send + Sync>;

async fn create(objects: &Arc<dyn ObjectStore>, name: &str, content: Bytes) -> Result<bool, Error> {
    match objects.put_opts(&name.into(), content.into(), PutMode::Create.into()).await {
        Err(Error::AlreadyExists { .. }) => Ok(false),
        other => other.map(|_| true),
    }
}

/// `None` for a missing object. A missing bucket has the same status, and stays an error.
fn found<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    let is_bucket_missing = |said: &str| said.contains("NoSuchBucket") || said.contains("ContainerNotFound");
    match result {
        Err(Error::NotFound { source, .. }) if !is_bucket_missing(&source.to_string()) => Ok(None),
        other => other.map(Some),
    }
}

/// Also removes this many parents, which are named after a tenant or subject, unless they have more.
fn remove_tree(path: &std::path::Path, parents: usize) -> io::Result<()> {
    match std::fs::remove_dir_all(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let _ = path.ancestors().skip(1).take(parents).try_for_each(std::fs::remove_dir);
    Ok(())
}

/// The ranges in which large objects are read. No connection then has to last as long as its reader.
pub(crate) fn chunks(size: u64) -> impl Iterator<Item = Range<u64>> {
    (0..size).step_by(CHUNK_BYTES as usize).map(move |start| start..size.min(start + CHUNK_BYTES))
}

pub(crate) const CHUNK_BYTES: u64 = 2 << 20;
/// The least that S3 accepts.
pub(crate) const PART_BYTES: usize = 5 << 20;
/// How many small requests one task has in flight.
pub(crate) const AT_ONCE: usize = 16;
const SHORT: Duration = Duration::from_secs(10);
const LONG: Duration = Duration::from_secs(120);
const LISTED_MAX: usize = 1_000_000;
const KNOWN_JOBS_MAX: u64 = 10_000;
/// Longer than the pause between two looks at a job.
const DAMAGE_KEPT_FOR: Duration = Duration::from_secs(45);
const ACCOUNT_KEPT_FOR: Duration = Duration::from_hours(24);
const ACCOUNTS_MAX: u64 = 200_000;
/// In all catalogs of one store, which is about 100 MB.
const CATALOG_FILES_MAX: u64 = 400_000;
const CATALOG_KEPT_FOR: Duration = Duration::from_mins(30);
/// The names that a bucket lists, or deletes, with one request.
pub(crate) const PAGE: usize = 1_000;
/// Longer than a job's runner may be silent, so that other edges go on watching until they can take over.
const BUSY_FOR: Duration = Duration::from_secs(12);
const GOOGLE_WRITE_EACH: Duration = Duration::from_millis(1_050);
/// The usage log and a voter may need this much of the disk that has a directory's store. Of a small one, a fifth.
const DISK_RESERVE_BYTES: u64 = 2 << 30;
const PROBE: &str = "probe";
