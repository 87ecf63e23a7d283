//! Copies the files of a job between this machine and its store.

use anyhow::{Context, bail, ensure};
use operator::Cluster;
use operator::gpu_job::{self, Row};
use region_agent::jobs::files::Listing;
use region_agent::jobs::store::{JobStore, Pace};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use terminal::table::printable;
use types::intent::GpuJob;
use types::jobs::JobState;

/// A directory that is to become the input of a job.
pub(super) struct Input {
    directory: PathBuf,
    listing: Listing,
}

impl Input {
    pub(super) fn read(directory: PathBuf) -> anyhow::Result<Self> {
        let failed = || format!("cannot use {} as the input", directory.display());
        let listing = Listing::read(&directory, |_| true).with_context(failed)?;
        if let Some(name) = listing.left_out.first() {
            bail!(
                "{}: {} is no regular file, or its name is not UTF-8; `cp -rL` copies what links lead to",
                failed(),
                printable(name)
            );
        }
        ensure!(!listing.files.is_empty(), "{}: it has no files", failed());
        Ok(Self { directory, listing })
    }

    pub(super) async fn upload(&self, job: &GpuJob) -> anyhow::Result<()> {
        Ok(open(job).await?.put_input(&self.directory, &self.listing).await?)
    }
}

/// The directory gets its files only when all of them match their digests.
pub async fn fetch(
    cluster: &Cluster,
    Row { job, state, .. }: &Row,
    wants_checkpoint: bool,
    directory: &Path,
) -> anyhow::Result<()> {
    let name = &job.name;
    ensure!(
        wants_checkpoint || *state == JobState::Succeeded,
        "job/{name} has no result, since its state is {state}; `rhumb job fetch {name} --checkpoint` copies its latest checkpoint"
    );
    let is_taken = directory.read_dir().map_or(directory.exists(), |mut entries| entries.next().is_some());
    ensure!(!is_taken, "{} exists, and is not an empty directory", directory.display());
    gpu_job::open(cluster, job).await?;
    let failed = || format!("cannot write {}", directory.display());
    let directory = std::path::absolute(directory).with_context(failed)?;
    let unfinished = tempfile::tempdir_in(directory.parent().unwrap_or(&directory)).with_context(failed)?;
    let store = open(job).await?;
    if wants_checkpoint {
        let latest = *store
            .checkpoints()
            .await?
            .first()
            .with_context(|| format!("job/{name} has no checkpoint in its store"))?;
        store.get_checkpoint(latest, unfinished.path()).await?;
    } else {
        store.get_result(unfinished.path()).await?;
    }
    std::fs::rename(unfinished.path(), &directory).with_context(failed)
}

async fn open(job: &GpuJob) -> anyhow::Result<JobStore> {
    Ok(JobStore::open(job, Arc::new(Pace::new(u64::MAX)), None).await?)
}
