//! Takes a job through its states, from wherever another edge has left it.

use super::feed::{Feed, Reason};
use super::input::Input;
use super::journal::{HEARTBEAT, Journal, retry_until_available};
use super::{Job, Left, may_read, may_run, response};
use crate::Edge;
use crate::base::parse;
use crate::base::random;
use crate::features::batches::stores::store::{Unavailable, Upload, Writing, chunks};
use batch::file::{self, File};
use batch::job::{Order, State, Status};
use batch::lines::{Fault, Validation};
use batch::names::{DATA, Item, Kind, ORDER, RESULTS, Size, WORK, number_of_part};
use batch::response::UNSTORED_KEPT;
use batch::totals::{self, Totals};
use parking_lot::Mutex;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use types::StoredId;

#[derive(Debug, thiserror::Error)]
enum Unjoined {
    #[error("it has {0} lines")]
    Short(u32),
    #[error(transparent)]
    Store(#[from] Unavailable),
}

pub(super) async fn run(edge: &Arc<Edge>, name: &str, job: &Job, state: State) {
    let noted = (None, state.result_bytes);
    let mut journal = Journal {
        edge,
        job,
        author: random::seed(),
        state,
        written_at: Instant::now(),
        noted,
        is_overfull: false,
    };
    let is_barred = async {
        // A response that cannot be handed over may use the drain of its edge.
        let may_stay = if job.item.kind == Kind::Response { may_read } else { may_run };
        while may_stay(edge, &job.item) {
            sleep(COMMIT_EACH).await;
        }
        // It has this long to hand the job over.
        sleep(HEARTBEAT).await;
    };
    tokio::select! {
        _ = steps(edge, name, &mut journal) => {}
        () = is_barred => {}
    }
    // It may have been erased while this edge was still writing.
    if matches!(job.store.size(&job.item.name(ORDER)).await, Ok(None)) {
        let _ = job.store.erase(&job.item).await;
    }
}

async fn steps(edge: &Arc<Edge>, name: &str, journal: &mut Journal<'_>) -> Result<(), Left> {
    let Job { store, item, order } = journal.job;
    if !journal.state.status.has_ended() {
        let is_takeover = journal.state.runner.replace(journal.author).is_some();
        let former = journal.state.edge.replace(name.to_owned());
        journal.state.takeovers += u32::from(is_takeover);
        journal.state.part = None;
        journal.commit(Vec::new()).await?;
        edge.metrics.batch_takeovers.inc_by(is_takeover.into());
        if is_takeover || item.kind == Kind::Job {
            tracing::info!(job = %item.id, tenant = %item.owner.tenant, former, is_takeover, "running a job");
        }
        match &order.response {
            Some(terms) => response::run(edge, journal, terms).await?,
            None => run_batch(edge, journal).await?,
        }
    }
    let end = std::mem::take(&mut journal.state);
    let number = end.number;
    let bytes = order.event_bytes(&end);
    let unended = order.clone();
    let ended =
        parse::work(&item.owner.tenant, bytes, move || Order { end: Some(end), ..Order::clone(&unended) })
            .await;
    let close = async {
        if order.response.as_ref().is_some_and(|terms| !terms.is_stored) {
            store.mark(item, edge.clock.wall() + UNSTORED_KEPT, order.revision).await?;
        }
        store.write_order(item, ended).await?;
        store.delete_all(&item.name(WORK)).await?;
        let bytes = store.list(&item.directory()).await?.iter().map(|(_, bytes)| bytes).sum();
        store.note_last_size(item, Size { number, bytes }).await?;
        store.delete(&item.active()).await
    };
    close.await.map_err(|_| Left)
}

async fn run_batch(edge: &Arc<Edge>, journal: &mut Journal<'_>) -> Result<(), Left> {
    if journal.state.lines == 0 {
        validate(journal).await?;
    }
    while journal.state.results() < journal.state.lines {
        run_lines(edge, journal).await?;
    }
    if journal.state.status.has_ended() { Ok(()) } else { finalize(journal).await }
}

async fn validate(journal: &mut Journal<'_>) -> Result<(), Left> {
    let job = journal.job;
    let check = async {
        let mut input = Input::open(job).await?;
        // It is shared with the threads that parse long lines.
        let validation = Arc::new(Mutex::new(Validation::default()));
        loop {
            let validation = validation.clone();
            let endpoint = job.order.endpoint.clone();
            if input.next(move |line| validation.lock().add(&line, &endpoint)).await? != Some(true) {
                break;
            }
        }
        let validation = std::mem::take(&mut *validation.lock());
        Ok(validation.finish())
    };
    let (checked, now) = (journal.beside(check).await??, journal.edge.clock.wall());
    let state = &mut journal.state;
    match checked {
        Ok((lines, model)) => (state.lines, state.model) = (lines, Some(model)),
        Err(faults) => (state.faults, state.runner) = (faults, None),
    }
    state.advance(if state.faults.is_empty() { Status::InProgress } else { Status::Failed }, now);
    journal.commit(Vec::new()).await
}

/// Returns when all lines have a result, or the rest needs another one than so far.
async fn run_lines(edge: &Arc<Edge>, journal: &mut Journal<'_>) -> Result<(), Left> {
    let (job, reason, before, began) =
        (journal.job, reason_to_stop(journal), journal.state.clone(), Instant::now());
    journal.state.is_expired |= reason == Some(EXPIRED);
    let (feed, (sender, mut receiver)) = (Feed::new(edge, job), mpsc::unbounded_channel());
    let feeding = async {
        feed.send_lines(job, &before, reason, sender).await?;
        std::future::pending().await
    };
    let committing = async {
        let mut results = Vec::new();
        loop {
            let left = (journal.state.lines - journal.state.results()) as usize;
            let mut due = pin!(sleep(COMMIT_EACH));
            while results.len() < left.min(COMMIT_AT) {
                tokio::select! {
                    Some(done) = receiver.recv() => results.push(done),
                    () = &mut due => break,
                }
            }
            results.extend(std::iter::from_fn(|| receiver.try_recv().ok()));
            let (is_leaving, state) = (!may_run(edge, &job.item), &mut journal.state);
            state.estimate(state.results() - before.results(), began.elapsed(), edge.clock.wall());
            state.waits_for = feed.waits_for.lock().clone();
            state.runner.take_if(|_| is_leaving);
            let may_scale =
                edge.tenants.policy_of_owner(&job.item.owner).is_some_and(|policy| policy.scale_for_batches);
            feed.needs_replicas.store(may_scale && state.is_late(&job.order), Relaxed);
            if is_leaving || !results.is_empty() || journal.is_due_within(COMMIT_EACH) {
                journal.commit(std::mem::take(&mut results)).await?;
            }
            if is_leaving {
                return Err(Left);
            }
            journal.count_results().await?;
            if journal.state.results() == journal.state.lines || reason_to_stop(journal) != reason {
                return Ok(());
            }
        }
    };
    // Lines that are still running end as if their client had left, and are not billed.
    tokio::select! {
        failed = feeding => failed,
        ended = committing => ended,
    }
}

fn reason_to_stop(Journal { edge, job, state, is_overfull, .. }: &mut Journal<'_>) -> Option<Reason> {
    let now = edge.clock.wall();
    if job.is_cancelled(edge) && may_run(edge, &job.item) {
        state.advance(Status::Cancelling, now);
    }
    match state.status {
        Status::Cancelling => {
            Some(("batch_cancelled", "the batch was cancelled before this line had a result"))
        }
        _ if state.is_expired || job.order.expires() <= now => Some(EXPIRED),
        _ if state.result_bytes > totals::MAX.bytes => {
            Some(("storage_full", "the results of this batch are larger than 10 GiB"))
        }
        _ if *is_overfull => {
            Some(("storage_full", "the store of this batch is full, or has more than 20 GiB of this tenant"))
        }
        _ => None,
    }
}

async fn finalize(journal: &mut Journal<'_>) -> Result<(), Left> {
    let (edge, job) = (journal.edge, journal.job);
    let new_id = |_| StoredId::new(job.store.region.clone(), edge.clock.wall(), random::bytes());
    let ids = journal.state.files.get_or_insert_with(|| RESULTS.map(new_id)).clone();
    journal.state.advance(Status::Finalizing, edge.clock.wall());
    journal.commit(Vec::new()).await?;
    let state = journal.state.clone();
    let keep = edge
        .tenants
        .policy_of_owner(&job.item.owner)
        .and_then(|policy| policy.keeps_files_in(&job.store.region))
        .ok_or(Left)?;
    for ((id, results), mut lines) in ids.into_iter().zip(RESULTS).zip([state.completed, state.failed]) {
        let file = Item { kind: Kind::File, id, ..Item::clone(&job.item) };
        let expires = file.end(job.order.output_lifetime.map_or(keep, |lifetime| lifetime.min(keep)));
        while lines > 0 {
            let write = || async {
                job.store.mark(&file, expires, job.order.revision).await?;
                let mut upload = job.store.upload(&file.name(DATA)).await?;
                let joined = join_parts(job, &state, results, lines, &mut upload).await;
                let bytes = match upload.end(joined).await {
                    Ok(bytes) => bytes,
                    Err(Unjoined::Short(found)) => return Ok(Some(found)),
                    Err(Unjoined::Store(unavailable)) => return Err(unavailable),
                };
                let (id, filename) = (file.id.clone(), file::name_of_results(&job.item.id, results));
                // The results of a batch from an earlier release have no known owner either.
                let key = job.order.arrival.as_ref().map(|_| job.order.key);
                let about =
                    File { id, filename, purpose: file::RESULTS_PURPOSE.to_owned(), bytes, expires, key };
                job.store.write_file(&file, about).await?;
                job.store.note_added(&file.owner, Totals { bytes, ..Totals::one(Kind::File) });
                Ok(None)
            };
            let Some(found) = journal.beside(retry_until_available(write)).await? else { break };
            // An edge that was frozen finds the parts deleted. This commit fails then, so it cannot replace the whole file.
            let message = format!("the store has lost {} lines of the {results} file", lines.abs_diff(found));
            journal.state.faults.push(Fault {
                code: "results_lost".to_owned(),
                message,
                param: None,
                line: None,
            });
            journal.commit(Vec::new()).await?;
            tracing::error!(batch = %job.item.id, found, lines, "results of a batch are missing from its store");
            lines = found;
        }
    }
    journal.state.advance(journal.state.ending(), edge.clock.wall());
    journal.state.runner = None;
    journal.commit(Vec::new()).await
}

/// Returns the length of the file, if that has all of its `lines`.
async fn join_parts(
    job: &Job,
    state: &State,
    results: &str,
    lines: u32,
    upload: &mut Upload<'_>,
) -> Result<u64, Unjoined> {
    let counts = |name: &str| {
        let number = number_of_part(name).filter(|number| *number <= state.number);
        number
            .and_then(|number| Some(job.item.part(number, state.author_of(number)?, results)))
            .is_some_and(|it| it == name)
    };
    let mut parts = job.store.list(&job.item.name(WORK)).await?;
    parts.retain(|(name, _)| counts(name));
    job.store.check_disk(parts.iter().map(|(_, size)| size).sum(), Writing::Admitted).await?;
    let (mut found, mut bytes) = (0, 0);
    for (name, size) in parts {
        for range in chunks(size) {
            let chunk = job.store.get_range(&name, range).await?.unwrap_or_default();
            (found, bytes) = (found + memchr::memchr_iter(b'\n', &chunk).count(), bytes + chunk.len() as u64);
            upload.write(&chunk).await?;
        }
    }
    if found == lines as usize { Ok(bytes) } else { Err(Unjoined::Short(found as u32)) }
}

const EXPIRED: Reason = ("batch_expired", "this line could not run within the completion window");
const COMMIT_EACH: Duration = Duration::from_secs(1);
/// This many results are written without waiting.
const COMMIT_AT: usize = 256;
