//! Brings an attempt's checkpoints and its log to the store, and learns there that its job is erased or done. The program
//! goes on while the store is down.

use super::{Attempt, End, RETRY_AFTER};
use crate::jobs::blocking;
use crate::jobs::checkpoints::Saved;
use crate::jobs::process::LOG;
use crate::jobs::store::{Checkpoint, JobStore, Standing, StoreError};
use std::convert::Infallible;
use std::io::{Read, Seek, SeekFrom};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use tracing::warn;
use types::jobs::JobPhase;

impl Attempt {
    pub(super) async fn watch_store(&self, store: &JobStore) -> End {
        let mut uploaded_log = None;
        loop {
            sleep(LOOK_EVERY).await;
            // A failure that matters shows when a checkpoint or the result is uploaded.
            if let Ok(Some(end)) = self.sync(store, &mut uploaded_log).await {
                // This attempt may have written the result a moment ago.
                self.change(|report| (report.phase == JobPhase::Finishing).then(|| report.tally.keep_work()));
                return end;
            }
        }
    }

    /// Uploads the end of the log if that has changed. A write may cross an erasure, so this looks before and after it.
    pub(super) async fn sync(
        &self,
        store: &JobStore,
        uploaded: &mut Option<Vec<u8>>,
    ) -> Result<Option<End>, StoreError> {
        let path = self.directory.join(LOG);
        let log = blocking(move || end_of(&path)).await;
        if log != *uploaded
            && store.standing().await? != Standing::Erased
            && let Some(log) = log
        {
            store.put_log(self.job.attempt, self.rank, log.clone().into()).await?;
            *uploaded = Some(log);
        }
        end_by_store(store).await
    }

    /// Only the latest is uploaded, however many a program writes meanwhile.
    pub(super) async fn upload_checkpoints(&self, store: &JobStore) -> Infallible {
        let mut changes = self.saved.subscribe();
        loop {
            let saved = changes.borrow_and_update().clone();
            let Some(saved) = saved.filter(|it| !it.is_fetched && Some(it.number) > *self.uploaded.borrow())
            else {
                // This attempt has the sender.
                let _ = changes.changed().await;
                continue;
            };
            let result = self.upload_checkpoint(store, saved.clone()).await;
            self.change(|report| {
                report.problem = result.as_ref().err().map(ToString::to_string).unwrap_or_default();
                report.is_uploading = result.is_err() || changes.has_changed().unwrap_or(false);
            });
            match result {
                Ok(()) => _ = self.uploaded.send_replace(Some(saved.number)),
                Err(_) => sleep(RETRY_AFTER).await,
            }
        }
    }

    async fn upload_checkpoint(&self, store: &JobStore, saved: Arc<Saved>) -> Result<(), StoreError> {
        if daemon::sabotage::is_off("job-checkpoints") || store.standing().await? != Standing::Open {
            return Ok(());
        }
        let checkpoint = Checkpoint { attempt: self.job.attempt, number: saved.number };
        let manifest = store.upload_checkpoint(checkpoint, &saved.directory, &saved.listing).await?;
        if blocking(move || saved.is_intact()).await {
            store.complete_checkpoint(checkpoint, &manifest).await?;
        } else {
            warn!(job = %self.job.name, checkpoint = checkpoint.number, "a checkpoint was written over; skipping it");
        }
        end_by_store(store).await.map(drop)
    }
}

/// Also deletes what has been written since an erasure.
pub(super) async fn end_by_store(store: &JobStore) -> Result<Option<End>, StoreError> {
    Ok(match store.standing().await? {
        Standing::Open => None,
        Standing::HasResult => Some(End(JobPhase::Succeeded, String::new())),
        Standing::Erased => {
            // The job must stop even if this fails. The end of its attempt tries again.
            let _ = store.delete_all().await;
            Some(End(JobPhase::Failed, "its files were erased".to_owned()))
        }
    })
}

fn end_of(log: &Path) -> Option<Vec<u8>> {
    let mut file = std::fs::File::open(log).ok()?;
    file.seek(SeekFrom::Start(file.metadata().ok()?.len().saturating_sub(LOG_BYTES))).ok()?;
    let mut end = Vec::new();
    file.take(LOG_BYTES).read_to_end(&mut end).ok()?;
    Some(end)
}

const LOOK_EVERY: Duration = Duration::from_secs(5);
const LOG_BYTES: u64 = 256 << 10;
