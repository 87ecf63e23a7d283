//! Runs the job that indexes files for a vector store, until each of them has reached an end.
//!
//! A [`file`] is first written, then billed with an entry of the job, and then named in the catalog. An edge that takes
//! over repeats the last step for the last entry. So each file counts once, and is billed once.

mod embed;
mod file;

use super::journal::{Journal, retry_until_available};
use super::{Job, Left};
use crate::features::batches::retention;
use crate::features::batches::stores::store::Unavailable;
use crate::features::batches::stores::vector_store::VectorStore;
use batch::job::{self, Indexing, Loss};
use batch::names::Item;
use file::{EndedFile, Indexer};
use futures_util::{StreamExt, stream};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use types::StoredId;
use vectors::catalog::{AttachmentId, Catalog, Change, Failure, Status};

pub(super) async fn run(journal: &mut Journal<'_>, indexing: &Indexing) -> Result<(), Left> {
    let Journal { jobs, edge, job, .. } = *journal;
    let home = retry_until_available(|| edge.stores.home_of(&indexing.vector_store, &job.store));
    let target = VectorStore::new(journal.beside(home).await?, indexing.vector_store.clone());
    let billed = journal.state.indexed.clone();
    journal.beside(publish(job, &target, billed)).await??;
    let files = journal.beside(open_files(journal.edge, job, &target, &indexing.files)).await??;
    journal.state.advance(job::Status::InProgress, edge.clock.wall());
    let indexer = Indexer::new(jobs, job, &target);
    if let Some(status) = index_all(journal, &indexer, &files).await? {
        let rest = files.iter().map(|file| (file.id.clone(), status)).collect();
        journal.beside(publish(job, &target, rest)).await??;
    }
    jobs.unschedule(job);
    journal.state.indexed.clear();
    journal.state.advance(journal.state.ending(), edge.clock.wall());
    journal.state.runner = None;
    journal.commit_bills(&[]).await
}

/// The files that it still has to index. The call that has created the job attaches them a moment later.
async fn open_files(
    edge: &crate::Edge,
    job: &Job,
    target: &VectorStore,
    all: &[Item],
) -> Result<Vec<Item>, Left> {
    let id = |file: &Item| AttachmentId { file: file.id.clone(), job: job.item.id.clone() };
    let mut pause = FIRST_PAUSE;
    loop {
        let Some(catalog) = read_catalog(job, target).await? else { return Ok(Vec::new()) };
        let is_attached = all.iter().any(|file| catalog.get(&id(file)).is_some());
        if is_attached || job.item.id.created() + ATTACHED_WITHIN < retention::clocks(edge).earlier {
            return Ok(all.iter().filter(|file| catalog.is_indexing(&id(file))).cloned().collect());
        }
        drop(catalog);
        sleep(pause).await;
        pause = (2 * pause).min(PAUSE_MAX);
    }
}

/// Returns the status for the rest if it has to stop early.
async fn index_all(
    journal: &mut Journal<'_>,
    indexer: &Indexer<'_>,
    files: &[Item],
) -> Result<Option<Status>, Left> {
    let Journal { jobs, edge, job, .. } = *journal;
    let (sender, mut receiver) = mpsc::channel(COMMITTED_MAX);
    let indexing = async {
        let index = async |file: Item| _ = sender.send(indexer.index(&file).await).await;
        stream::iter(files.to_vec()).for_each_concurrent(FILES_AT_ONCE, index).await;
        std::future::pending().await
    };
    let committing = async {
        let mut left = files.len();
        while left > 0 {
            if let Some(status) = reason_to_stop(journal) {
                return Ok(Some(status));
            }
            let mut ended = Vec::new();
            let _ = timeout(TICK, receiver.recv_many(&mut ended, COMMITTED_MAX)).await;
            left -= ended.len();
            jobs.set_waiting(job, ended.is_empty() && !indexer.is_working());
            if ended.is_empty() {
                journal.keep_alive(TICK).await?;
            } else {
                commit(journal, indexer.target, ended).await?;
                if left > 0 {
                    sleep(COMMIT_PAUSE).await;
                }
            }
            if !job.may_run(edge) {
                journal.state.runner = None;
                journal.commit_bills(&[]).await?;
                return Err(Left);
            }
        }
        Ok(None)
    };
    // Files that are still being embedded are not billed, like the lines of a batch.
    tokio::select! {
        never = indexing => never,
        ended = committing => ended,
    }
}

async fn commit(journal: &mut Journal<'_>, target: &VectorStore, ended: Vec<EndedFile>) -> Result<(), Left> {
    let bills = Vec::from_iter(ended.iter().flat_map(|file| file.bills.iter().cloned()));
    let statuses = Vec::from_iter(ended.into_iter().map(|file| (file.id, file.status)));
    journal.state.indexed.clone_from(&statuses);
    journal.commit_bills(&bills).await?;
    journal.beside(publish(journal.job, target, statuses)).await?
}

fn reason_to_stop(Journal { edge, job, state, .. }: &Journal<'_>) -> Option<Status> {
    if state.has_lost(Loss::Progress) {
        Some(Status::Failed(Failure::JobLost))
    } else if job.is_cancelled(edge) && job.may_run(edge) {
        Some(Status::Cancelled)
    } else {
        (job.order.expires() <= retention::clocks(edge).earlier).then_some(Status::Failed(Failure::Overdue))
    }
}

/// Gives files their last status, and deletes what was written for those that are no longer wanted.
async fn publish(job: &Job, target: &VectorStore, statuses: Vec<(StoredId, Status)>) -> Result<(), Left> {
    let id = |file: &StoredId| AttachmentId { file: file.clone(), job: job.item.id.clone() };
    let once = async || {
        let mut catalog = target.catalog().await?;
        if catalog.as_ref().is_some_and(|it| statuses.iter().any(|(file, _)| it.is_indexing(&id(file)))) {
            drop(catalog);
            catalog = target.change(Change::Ended(job.item.id.clone(), statuses.clone())).await?;
        }
        for (file, status) in &statuses {
            let kept = catalog.as_ref().and_then(|catalog| catalog.get(&id(file)));
            if let Status::Completed(indexed) = status
                && kept.is_none_or(|kept| kept.status != *status)
            {
                target.store.delete(&target.item.name(&id(file).text(indexed.author))).await?;
                target.vectors().delete(&target.item.name(&id(file).segment(indexed.author))).await?;
            }
        }
        Ok(())
    };
    if statuses.is_empty() { Ok(()) } else { unless_damaged(job, once).await }
}

async fn read_catalog(job: &Job, target: &VectorStore) -> Result<Option<Arc<Catalog>>, Left> {
    unless_damaged(job, || target.catalog()).await
}

/// Waits for a store that fails. A damaged vector store is reported to operators, and holds no place until it is mended.
async fn unless_damaged<T, F: Future<Output = Result<T, Unavailable>>>(
    job: &Job,
    call: impl Fn() -> F,
) -> Result<T, Left> {
    let read = retry_until_available(|| {
        let read = call();
        async { crate::features::batches::stores::items::unless_damaged(read.await) }
    });
    match read.await {
        Some(read) => Ok(read),
        None => {
            job.store.damaged_jobs.insert(Item::clone(&job.item), ());
            Err(Left)
        }
    }
}

/// Of one tenant at one edge. Each has one request in flight.
pub(super) const FILES_AT_ONCE: usize = 8;
/// In one entry.
const COMMITTED_MAX: usize = 256;
/// A commit costs more in a larger vector store, so each should have many files.
const COMMIT_PAUSE: Duration = Duration::from_millis(200);
const TICK: Duration = Duration::from_secs(1);
/// Longer than the call that attaches its files can take.
const ATTACHED_WITHIN: Duration = Duration::from_mins(5);
const FIRST_PAUSE: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(20);
