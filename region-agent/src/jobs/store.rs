//! The directory of one job in its store.
//!
//! | Name | Content |
//! |---|---|
//! | `about` | an edge writes it first, and erases it first. Without it, agents stop, and delete what they have added |
//! | `input/…`, `input.json` | the input that an operator has uploaded |
//! | `checkpoints/ATTEMPT/N/…`, `manifests/ATTEMPT.N` | a checkpoint |
//! | `results/ATTEMPT/…`, `result` | the result. Its manifest is only ever created, so the first attempt wins |
//! | `starts/ATTEMPT.RANK` | the checkpoint from which a node of a group is ready to start |
//! | `logs/ATTEMPT.RANK` | the end of the program's output |
//!
//! Each manifest is written after its files, and has their digests. An attempt writes only below its own number.

use super::blocking;
use super::files::Listing;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::buffered::BufWriter;
use object_store::path::Path as Name;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, ObjectStoreExt, PutMode};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::Instant;
use types::access::Digest;
use types::destination::StoreUrl;
use types::intent::GpuJob;
use types::manifest::{
    INPUT_DIRECTORY, INPUT_MANIFEST, JOB_HEAD, JOB_LOGS, ListedFile, Manifest, STORE_PROBE, export_directory,
    job_directory,
};
use weights::cache::Cache;

pub struct JobStore {
    objects: Arc<dyn ObjectStore>,
    directory: String,
    /// The same, or that of its export.
    input_directory: String,
    pace: Arc<Pace>,
    /// The disk whose reserve downloads must leave.
    disk: Option<Cache>,
}

/// Names a checkpoint in the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Checkpoint {
    pub attempt: u32,
    pub number: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Standing {
    Open,
    HasResult,
    Erased,
}

#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// Trying again does not help.
    #[error("{0} is missing or damaged in the store")]
    Damaged(String),
    #[error("cannot use the store: {0}")]
    Unavailable(String),
    #[error("cannot use {}: {cause}", path.display())]
    Disk { path: PathBuf, cause: io::Error },
}

/// Limits the uploads of all jobs, which share the network with streams.
pub struct Pace {
    bytes_per_second: u64,
    free_at: Mutex<Instant>,
}

type Result<T> = std::result::Result<T, StoreError>;

impl Pace {
    pub fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second, free_at: Mutex::new(Instant::now()) }
    }

    async fn wait_for(&self, bytes: usize) {
        let turn = {
            let mut free_at = self.free_at.lock();
            let turn = Instant::now().max(*free_at);
            *free_at = turn + Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
            turn
        };
        tokio::time::sleep_until(turn).await;
    }
}

impl JobStore {
    pub async fn open(job: &GpuJob, pace: Arc<Pace>, disk: Option<Cache>) -> Result<Self> {
        let url: StoreUrl = job.store.parse().map_err(|bad| unavailable(&bad))?;
        let (objects, prefix) =
            blocking(move || outbound::store::open_at(&url)).await.map_err(|error| unavailable(&error))?;
        let directory = job_directory(job.owner.as_ref(), &job.id);
        let input_directory =
            job.export.as_ref().map_or_else(|| directory.clone(), |it| export_directory(&it.owner, &it.id));
        Ok(Self {
            objects: Arc::new(PrefixStore::new(objects, prefix)),
            directory,
            input_directory,
            pace,
            disk,
        })
    }

    /// It lists, because S3 may say "forbidden" of a missing object.
    pub(super) async fn standing(&self) -> Result<Standing> {
        let names = self.names_in(&self.directory).await?;
        let has = |wanted| names.iter().any(|name| name == wanted);
        if has(JOB_HEAD) {
            return Ok(if has(RESULT) { Standing::HasResult } else { Standing::Open });
        }
        // An erasure costs the job all its files, so one list is not believed.
        if call(JOB_HEAD, self.objects.head(&self.name(JOB_HEAD).into())).await.is_ok() {
            return Err(StoreError::Unavailable("its list lacks an object that exists".to_owned()));
        }
        let unseen = |_| {
            StoreError::Unavailable(
                "this node does not see it; a region with several hosts needs a bucket".to_owned(),
            )
        };
        call(STORE_PROBE, self.objects.head(&STORE_PROBE.into()))
            .await
            .map_err(unseen)
            .map(|_| Standing::Erased)
    }

    pub async fn put_input(&self, from: &Path, listing: &Listing) -> Result<()> {
        let manifest = self.upload(from, listing, INPUT_DIRECTORY.to_owned()).await?;
        self.put(INPUT_MANIFEST, proto::json::text(&manifest).into()).await
    }

    /// Returns false if there is none.
    pub(super) async fn get_input(&self, to: &Path) -> Result<bool> {
        let exists = self.names_in(&self.input_directory).await?.iter().any(|name| name == INPUT_MANIFEST);
        if exists {
            self.download(&self.input_directory, INPUT_MANIFEST, to).await?;
        }
        Ok(exists)
    }

    /// The highest first.
    pub async fn checkpoints(&self) -> Result<Vec<Checkpoint>> {
        let names = self.names_in(&self.name(MANIFESTS)).await?;
        let mut all = Vec::from_iter(names.iter().filter_map(|name| Checkpoint::parse(name.split('.'))));
        all.sort_unstable_by_key(|it| std::cmp::Reverse((it.number, it.attempt)));
        Ok(all)
    }

    pub async fn get_checkpoint(&self, checkpoint: Checkpoint, to: &Path) -> Result<()> {
        self.download(&self.directory, &checkpoint.manifest(), to).await
    }

    /// It counts only after [`Self::complete_checkpoint`].
    pub(super) async fn upload_checkpoint(
        &self,
        Checkpoint { attempt, number }: Checkpoint,
        from: &Path,
        listing: &Listing,
    ) -> Result<Manifest> {
        self.upload(from, listing, format!("{CHECKPOINTS}/{attempt}/{number}")).await
    }

    /// Also deletes all earlier ones but the latest. Those of later attempts stay, so one that was cut off does no harm.
    pub(super) async fn complete_checkpoint(&self, new: Checkpoint, manifest: &Manifest) -> Result<()> {
        self.put(&new.manifest(), proto::json::text(manifest).into()).await?;
        let mut earlier = self.checkpoints().await?;
        earlier.retain(|it| *it < new);
        earlier.sort_unstable();
        let kept = earlier.pop();
        self.delete(earlier.iter().map(|it| self.name(&it.manifest()).into()).collect()).await?;
        let directory = Name::from(self.name(CHECKPOINTS));
        let is_left_over = |name: &Name| {
            let checkpoint = name
                .as_ref()
                .get(directory.as_ref().len() + 1..)
                .and_then(|it| Checkpoint::parse(it.split('/')));
            checkpoint.is_some_and(|it| it < new && Some(it) != kept)
        };
        self.delete(self.all_below(&directory).await?.into_iter().filter(is_left_over).collect()).await
    }

    /// Also succeeds if another attempt has been first.
    pub(super) async fn put_result(&self, attempt: u32, from: &Path, listing: &Listing) -> Result<()> {
        let manifest = self.upload(from, listing, format!("results/{attempt}")).await?;
        let name = self.name(RESULT).into();
        let create = async {
            match self
                .objects
                .put_opts(&name, proto::json::text(&manifest).into(), PutMode::Create.into())
                .await
            {
                Err(object_store::Error::AlreadyExists { .. }) => Ok(()),
                other => other.map(drop),
            }
        };
        call(RESULT, create).await
    }

    pub async fn get_result(&self, to: &Path) -> Result<()> {
        self.download(&self.directory, RESULT, to).await
    }

    pub(super) async fn put_start(&self, attempt: u32, rank: usize, from: Option<Checkpoint>) -> Result<()> {
        self.put(&format!("{STARTS}/{attempt}.{rank}"), proto::json::text(&from).into()).await
    }

    /// How many nodes are ready.
    pub(super) async fn count_starts(&self, attempt: u32) -> Result<usize> {
        let names = self.names_in(&self.name(STARTS)).await?;
        Ok(names.iter().filter(|name| name.starts_with(&format!("{attempt}."))).count())
    }

    /// That of the first node, which is ready before any other.
    pub(super) async fn first_start(&self, attempt: u32) -> Result<Option<Checkpoint>> {
        self.read(&self.name(&format!("{STARTS}/{attempt}.0"))).await
    }

    pub(super) async fn put_log(&self, attempt: u32, rank: usize, end: Bytes) -> Result<()> {
        self.put(&format!("{JOB_LOGS}/{attempt}.{rank}"), end).await
    }

    pub(super) async fn delete_all(&self) -> Result<()> {
        self.delete(self.all_below(&self.directory.as_str().into()).await?).await
    }

    async fn upload(&self, from: &Path, listing: &Listing, directory: String) -> Result<Manifest> {
        let mut files = BTreeMap::new();
        for name in listing.files.keys() {
            let mut writer =
                BufWriter::new(self.objects.clone(), self.name(&stored_name(&directory, name)).into())
                    .with_max_concurrency(2);
            match self.copy(&from.join(name), &mut writer).await {
                Ok(file) => files.insert(name.clone(), file),
                Err(error) => {
                    // Otherwise the bucket's lifecycle rule removes its parts.
                    let _ = call(name, writer.abort()).await;
                    return Err(error);
                }
            };
            let finished = tokio::time::timeout(CALL_MAX, writer.shutdown()).await.map_err(|_| too_late())?;
            finished.map_err(|error| unavailable(&error))?;
        }
        Ok(Manifest { directory, files })
    }

    async fn copy(&self, path: &Path, writer: &mut BufWriter) -> Result<ListedFile> {
        let mut file = tokio::fs::File::open(path).await.map_err(disk(path))?;
        let mut hasher = blake3::Hasher::new();
        loop {
            let mut part = Vec::with_capacity(PART_BYTES);
            if file.read_buf(&mut part).await.map_err(disk(path))? == 0 {
                return Ok(ListedFile { bytes: hasher.count(), blake3: Digest(hasher.finalize().into()) });
            }
            hasher.update(&part);
            self.pace.wait_for(part.len()).await;
            let written =
                tokio::time::timeout(CALL_MAX, writer.put(part.into())).await.map_err(|_| too_late())?;
            written.map_err(|error| unavailable(&error))?;
        }
    }

    async fn download(&self, parent: &str, manifest: &str, to: &Path) -> Result<()> {
        let Manifest { directory, files } = self.read(&format!("{parent}/{manifest}")).await?;
        self.expect_room(files.values().map(|file| file.bytes).fold(0, u64::saturating_add), to).await?;
        tokio::fs::create_dir_all(to).await.map_err(disk(to))?;
        for (name, listed) in files {
            if !Path::new(&name).components().all(|part| matches!(part, Component::Normal(_))) {
                return Err(StoreError::Damaged(manifest.to_owned()));
            }
            let path = to.join(&name);
            let name = stored_name(&directory, &name);
            let mut parts =
                call(&name, self.objects.get(&format!("{parent}/{name}").into())).await?.into_stream();
            tokio::fs::create_dir_all(path.parent().unwrap_or(to)).await.map_err(disk(to))?;
            let mut file = tokio::fs::File::create(&path).await.map_err(disk(&path))?;
            let mut hasher = blake3::Hasher::new();
            while hasher.count() <= listed.bytes
                && let Some(part) = call(&name, parts.try_next()).await?
            {
                hasher.update(&part);
                file.write_all(&part).await.map_err(disk(&path))?;
            }
            file.flush().await.map_err(disk(&path))?;
            if Digest(hasher.finalize().into()) != listed.blake3 {
                return Err(StoreError::Damaged(name));
            }
        }
        Ok(())
    }

    async fn expect_room(&self, bytes: u64, to: &Path) -> Result<()> {
        let Some(cache) = &self.disk else { return Ok(()) };
        // What an earlier try has left would count as used.
        let _ = tokio::fs::remove_dir_all(to).await;
        match cache.spare_bytes() {
            Ok(spare) if spare < bytes => {
                let why = format!(
                    "it needs {}, and its disk can spare {}",
                    weights::size(bytes),
                    weights::size(spare)
                );
                Err(disk(to)(io::Error::new(io::ErrorKind::StorageFull, why)))
            }
            _ => Ok(()),
        }
    }

    async fn read<T: DeserializeOwned>(&self, name: &str) -> Result<T> {
        let short = name.rsplit('/').next().unwrap_or(name);
        let found = call(short, self.objects.get(&name.into())).await?;
        let damaged = || StoreError::Damaged(short.to_owned());
        if found.meta.size > MANIFEST_BYTES_MAX {
            return Err(damaged());
        }
        serde_json::from_slice(&call(short, found.bytes()).await?).map_err(|_| damaged())
    }

    async fn put(&self, name: &str, content: Bytes) -> Result<()> {
        let full = self.name(name).into();
        let written = tokio::time::timeout(CALL_MAX, self.objects.put(&full, content.into()))
            .await
            .map_err(|_| too_late())?;
        written.map(drop).map_err(|error| unavailable(&error))
    }

    /// The objects directly in a directory.
    async fn names_in(&self, directory: &str) -> Result<Vec<String>> {
        let parent = Name::from(directory);
        let listed = call(directory, self.objects.list_with_delimiter(Some(&parent))).await;
        let mut names = listed.map_err(of_a_list)?.objects;
        // Some stores ignore the delimiter.
        names.retain(|it| it.location.parts().count() == parent.parts().count() + 1);
        Ok(names.iter().filter_map(|it| it.location.filename()).map(str::to_owned).collect())
    }

    async fn all_below(&self, directory: &Name) -> Result<Vec<Name>> {
        let names = self.objects.list(Some(directory)).map_ok(|object| object.location);
        call(directory.as_ref(), names.try_collect()).await.map_err(of_a_list)
    }

    async fn delete(&self, names: Vec<Name>) -> Result<()> {
        let delete = async |name: Name| match call(name.as_ref(), self.objects.delete(&name)).await {
            Err(StoreError::Damaged(_)) => Ok(()),
            other => other,
        };
        stream::iter(names).map(delete).buffer_unordered(DELETES_AT_ONCE).try_collect().await
    }

    fn name(&self, name: &str) -> String {
        format!("{}/{name}", self.directory)
    }
}

impl Checkpoint {
    fn parse<'a>(mut parts: impl Iterator<Item = &'a str>) -> Option<Self> {
        Some(Self { attempt: parts.next()?.parse().ok()?, number: parts.next()?.parse().ok()? })
    }

    fn manifest(self) -> String {
        format!("{MANIFESTS}/{}.{}", self.attempt, self.number)
    }
}

/// Stores limit the length of names, and write each unusual byte as three. So a long name is replaced by its digest.
fn stored_name(directory: &str, name: &str) -> String {
    if Name::from(name).as_ref().len() <= NAME_BYTES_MAX {
        format!("{directory}/{name}")
    } else {
        format!("{directory}/{}", blake3::hash(name.as_bytes()))
    }
}

/// A list is "not found" only if the whole bucket is missing.
fn of_a_list(error: StoreError) -> StoreError {
    match error {
        StoreError::Damaged(_) => StoreError::Unavailable("its bucket does not exist".to_owned()),
        other => other,
    }
}

async fn call<T>(name: &str, call: impl Future<Output = object_store::Result<T>>) -> Result<T> {
    tokio::time::timeout(CALL_MAX, call).await.map_err(|_| too_late())?.map_err(|error| match error {
        object_store::Error::NotFound { .. } => StoreError::Damaged(name.to_owned()),
        other => unavailable(&other),
    })
}

fn unavailable(error: &(dyn std::error::Error + 'static)) -> StoreError {
    StoreError::Unavailable(types::error::chain(error).chars().take(300).collect())
}

fn too_late() -> StoreError {
    StoreError::Unavailable(format!("it has not responded within {} s", CALL_MAX.as_secs()))
}

fn disk(path: &Path) -> impl FnOnce(io::Error) -> StoreError {
    |cause| StoreError::Disk { path: path.to_owned(), cause }
}

const CHECKPOINTS: &str = "checkpoints";
const MANIFESTS: &str = "manifests";
const STARTS: &str = "starts";
const RESULT: &str = "result";
const CALL_MAX: Duration = Duration::from_mins(2);
const NAME_BYTES_MAX: usize = 200;
const PART_BYTES: usize = 1 << 20;
/// The most files, with the longest paths.
const MANIFEST_BYTES_MAX: u64 = 64 << 20;
const DELETES_AT_ONCE: usize = 8;
