//! Gets what an attempt starts from: its base, its input, a checkpoint, and GPUs.

use super::{Attempt, CHECK_EVERY, End, INPUT, SAVED};
use crate::gpus::Loan;
use crate::jobs::blocking;
use crate::jobs::checkpoints::{Saved, new_directory};
use crate::jobs::files::Listing;
use crate::jobs::store::{Checkpoint, JobStore, StoreError};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tracing::warn;
use types::fleet::Phase;
use types::jobs::{JobPhase, JobTally};
use weights::{DiskLoan, Lease};

impl Attempt {
    /// The directory of its verified base, which stays as long as the lease.
    pub(super) async fn get_base(&self) -> Result<Option<(PathBuf, Option<Lease>)>, End> {
        let Some(base) = &self.job.base else { return Ok(None) };
        let files = &self.host.node.files;
        let failed = |why| End(JobPhase::Failed, format!("its version of {} {why}", base.model));
        let version = files.version(base.version).ok_or_else(|| failed("was removed"))?;
        let mut provided = std::pin::pin!(files.provide(base.version));
        let lease = loop {
            match (timeout(CHECK_EVERY, &mut provided).await, files.waits_for(base.version)) {
                (Ok(lease), _) => break lease,
                (Err(_), Some((Phase::Failed, why))) => self.set(JobPhase::Waiting, why),
                (Err(_), progress) => self.set(JobPhase::Preparing, progress.unwrap_or_default().1),
            }
        };
        let directory = lease
            .as_ref()
            .map(Lease::directory)
            .or(version.source.strip_prefix("file://").map(AsRef::as_ref));
        let directory =
            directory.and_then(|it| std::path::absolute(it).ok()).ok_or_else(|| failed("has no files"))?;
        Ok(Some((directory, lease)))
    }

    pub(super) async fn get_input(&self, store: &JobStore) -> Result<(), End> {
        while self.is_disk_full() {
            self.set(JobPhase::Waiting, NO_DISK);
            sleep(CHECK_EVERY).await;
        }
        self.set(JobPhase::Preparing, "it gets its input");
        let directory = self.directory.join(INPUT);
        match (self.retry(|| store.get_input(&directory)).await?, &self.job.export) {
            (false, Some(export)) => {
                Err(End(JobPhase::Failed, format!("{export} has expired, or was erased")))
            }
            _ => Ok(()),
        }
    }

    /// All nodes of a group start from the checkpoint that the first has chosen, and only when all have it.
    pub(super) async fn get_checkpoint(&self, store: &JobStore) -> Result<(), End> {
        let attempt = self.job.attempt;
        let from = if self.rank == 0 {
            // After a restore, attempts have the numbers of earlier ones, whose starts the other nodes would believe.
            if self.is_group() && self.retry(|| store.count_starts(attempt)).await? > 0 {
                return Err(End(JobPhase::Preempted, "its attempt has begun before".to_owned()));
            }
            self.retry(|| self.get_highest(store)).await?
        } else {
            self.until_ready(store, 1).await?;
            let from = self.retry(|| store.first_start(attempt)).await?;
            if let Some(checkpoint) = from {
                // An earlier attempt that is cut off may have deleted it.
                let fetched = self.retry(|| self.fetch(store, checkpoint)).await;
                fetched.map_err(|End(_, why)| End(JobPhase::Crashed, why))?;
            }
            from
        };
        if self.is_group() {
            self.retry(|| store.put_start(attempt, self.rank, from)).await?;
            self.until_ready(store, self.job.nodes.len()).await?;
        }
        Ok(())
    }

    async fn get_highest(&self, store: &JobStore) -> Result<Option<Checkpoint>, StoreError> {
        self.saved.send_replace(None);
        self.uploaded.send_replace(None);
        let checkpoints = store.checkpoints().await?;
        // The highest may be what makes its program fail, so the last try takes the one before.
        let is_last_try = self.change(|report| report.tally.failures + 1 >= JobTally::FAILURES_MAX);
        let skipped = usize::from(is_last_try && checkpoints.len() > 1);
        for checkpoint in checkpoints.into_iter().skip(skipped) {
            match self.fetch(store, checkpoint).await {
                Err(error @ StoreError::Damaged(_)) => {
                    warn!(job = %self.job.name, %error, "skipping a checkpoint");
                }
                other => return other.map(|()| Some(checkpoint)),
            }
        }
        Ok(None)
    }

    async fn fetch(
        &self,
        store: &JobStore,
        checkpoint @ Checkpoint { number, .. }: Checkpoint,
    ) -> Result<(), StoreError> {
        self.set(JobPhase::Preparing, format!("it gets checkpoint {number}"));
        let directory = new_directory(&self.directory.join(SAVED), number);
        let mut saved =
            Saved { number, directory: directory.clone(), listing: Listing::default(), is_fetched: true };
        store.get_checkpoint(checkpoint, &directory).await?;
        let list = move || {
            Listing::read(&directory, |_| true).map_err(|cause| StoreError::Disk { path: directory, cause })
        };
        saved.listing = blocking(list).await?;
        self.change(|report| report.tally.note_checkpoint(number));
        self.uploaded.send_replace(Some(number));
        self.saved.send_replace(Some(Arc::new(saved)));
        Ok(())
    }

    async fn until_ready(&self, store: &JobStore, nodes: usize) -> Result<(), End> {
        while self.retry(|| store.count_starts(self.job.attempt)).await? < nodes {
            self.set(JobPhase::Preparing, "it waits until its other nodes have their files");
            sleep(Duration::from_secs(1)).await;
        }
        Ok(())
    }

    /// A group does not wait, because its other nodes would hold their GPUs meanwhile.
    pub(super) async fn get_gpus(&self) -> Result<Loan, End> {
        loop {
            match self.borrow().await {
                Ok(loan) => return Ok(loan),
                Err(why) if self.is_group() => return Err(End(JobPhase::Preempted, why)),
                Err(why) => self.set(JobPhase::Waiting, why),
            }
            sleep(CHECK_EVERY).await;
        }
    }

    async fn borrow(&self) -> Result<Loan, String> {
        if let Some(why) = self.displaced().or(self.is_disk_full().then_some(NO_DISK)) {
            return Err(why.to_owned());
        }
        let loan = self.host.node.gpus.borrow(&self.job)?;
        loan.recall().run_until_cancelled(loan.test()).await.ok_or("a replica needs its GPUs")??;
        Ok(loan)
    }

    pub(super) fn displaced(&self) -> Option<&'static str> {
        (!self.desired().servers.is_empty()).then_some("an added server on its node may take any GPU")
    }

    pub(super) fn is_disk_full(&self) -> bool {
        self.host
            .node
            .files
            .store()
            .is_some_and(|weights| weights.cache.spare_bytes().is_ok_and(|spare| spare == 0))
    }

    /// Waits while weights that have needed the disk are on their way.
    pub(super) async fn borrow_disk(&self) -> Option<DiskLoan> {
        let weights = self.host.node.files.store()?;
        loop {
            if let Some(loan) = weights.borrow_disk(self.job.base.as_ref().map(|base| base.version)) {
                return Some(loan);
            }
            self.set(JobPhase::Waiting, NO_DISK);
            sleep(CHECK_EVERY).await;
        }
    }
}

pub(super) const NO_DISK: &str = "the disk of weights has no room to spare";
