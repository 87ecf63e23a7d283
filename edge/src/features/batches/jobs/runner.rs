//! Takes a job through its states, from wherever another edge has left it.

use super::feed::{Feed, Unfed};
use super::input::{Input, InputLost};
use super::journal::{HEARTBEAT, Journal};
use super::results::finalize;
use super::send::LineSender;
use super::{Done, Job, Jobs, Left, indexing, response};
use crate::Edge;
use crate::base::origin::Origin;
use crate::base::origin::line::Line;
use crate::base::parse;
use crate::features::batches::retention;
use crate::steps::admit;
use batch::job::{Loss, Order, State, Status};
use batch::lines::{CANCELLED, EXPIRED, FAULTS_MAX, Fault, Reason, Valid, Validation};
use batch::names::{Kind, ORDER, Size, WORK};
use batch::totals;
use parking_lot::Mutex;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

/// Returns whether the job has ended.
pub(super) async fn run(jobs: &Jobs, job: &Job, state: State) -> bool {
    let edge = &jobs.edge;
    let noted = (None, state.result_bytes);
    let mut journal =
        Journal { jobs, edge, job, state, written_at: Instant::now(), noted, is_overfull: false };
    let is_barred = async {
        // A response that cannot be handed over may use the drain of its edge.
        let may_stay = if job.item.kind == Kind::Response { Job::may_read } else { Job::may_run };
        while may_stay(job, edge) {
            sleep(COMMIT_EACH).await;
        }
        // It has this long to hand the job over.
        sleep(HEARTBEAT).await;
    };
    let has_ended = tokio::select! {
        ended = steps(&mut journal) => ended.is_ok(),
        () = is_barred => false,
    };
    // It may have been erased while this edge was still writing.
    if matches!(job.store.checked_size(&job.item.name(ORDER)).await, Ok(None)) {
        let _ = job.store.erase(&job.item).await;
    }
    has_ended
}

async fn steps(journal: &mut Journal<'_>) -> Result<(), Left> {
    let Jobs { edge, name, .. } = journal.jobs;
    let Job { store, item, order, author, .. } = journal.job;
    if !journal.state.status.has_ended() {
        let is_takeover = journal.state.runner.replace(*author).is_some();
        let former = journal.state.edge.replace(name.clone());
        journal.state.takeovers += u32::from(is_takeover);
        journal.state.part = None;
        journal.commit(Vec::new()).await?;
        edge.metrics.batch_takeovers.inc_by(is_takeover.into());
        if is_takeover || item.kind == Kind::Job {
            tracing::info!(job = %item.id, tenant = %item.owner.tenant, former, is_takeover, "running a job");
        }
        match (&order.response, &order.indexing) {
            (Some(terms), _) => response::run(edge, journal, terms).await?,
            (None, Some(files)) => indexing::run(journal, files).await?,
            (None, None) => run_batch(journal).await?,
        }
    }
    let end = std::mem::take(&mut journal.state);
    let number = end.number;
    // Its first marker has allowed for a long wait. Today's policy must not count, since a change of that has a grace period.
    let until = order.response.as_ref().and_then(|terms| terms.until_after(&end));
    let until = until.filter(|until| order.until.is_none_or(|first| *until < first));
    let bytes = order.event_bytes(&end);
    let unended = order.clone();
    let ended =
        parse::work(&item.owner.tenant, bytes, move || Order { end: Some(end), ..Order::clone(&unended) })
            .await;
    let close = async {
        // Its order must not come back after an erasure, since no marker would lead to it.
        if store.size(&item.head()).await?.is_none() {
            return Ok(());
        }
        if let Some(until) = until {
            store.mark(item, until, order.revision).await?;
        }
        store.write_order(item, ended).await?;
        store.delete_all(&item.name(WORK)).await?;
        let bytes = store.list(&item.directory()).await?.iter().map(|(_, bytes)| bytes).sum();
        store.note_last_size(item, Size { number, bytes }).await?;
        store.delete(&item.active()).await
    };
    close.await.map_err(|_| Left)
}

async fn run_batch(journal: &mut Journal<'_>) -> Result<(), Left> {
    let Journal { jobs, job, .. } = *journal;
    if journal.state.lines == 0 && !journal.state.has_lost(Loss::Progress) {
        validate(journal).await?;
    }
    let sender = LineSender::new(
        &jobs.edge,
        job,
        jobs.turns_of(&job.item.owner.tenant),
        journal.state.has_known_models,
    );
    while journal.state.results() < journal.state.lines
        && !journal.state.has_lost(Loss::Input)
        && !journal.state.has_lost(Loss::Progress)
    {
        run_lines(journal, Feed::new(jobs, job, sender.clone())).await?;
    }
    jobs.unschedule(job);
    if journal.state.status.has_ended() { Ok(()) } else { finalize(journal).await }
}

async fn validate(journal: &mut Journal<'_>) -> Result<(), Left> {
    let Journal { jobs, edge, job, .. } = *journal;
    let check = async {
        let turns = jobs.turns_of(&job.item.owner.tenant);
        let _turn = turns.validations.acquire().await;
        let mut input = Input::open(edge, job).await?;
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
    let checked = journal.beside(check).await?.unwrap_or_else(|InputLost| Err(vec![Loss::Input.fault()]));
    let state = &mut journal.state;
    match checked {
        Ok(Valid { lines, models }) => {
            state.faults = unknown_models(edge, job, &models).ok_or(Left)?;
            state.lines = if state.faults.is_empty() { lines } else { 0 };
            state.has_known_models = true;
            state.model = models.into_iter().next().map(|(name, _)| name);
        }
        Err(faults) => state.faults = faults,
    }
    let is_valid = state.faults.is_empty();
    state.runner.take_if(|_| !is_valid);
    state.advance(if is_valid { Status::InProgress } else { Status::Failed }, edge.clock.wall());
    journal.commit(Vec::new()).await
}

/// `None` if this edge cannot tell yet.
fn unknown_models(edge: &Edge, job: &Job, models: &[(String, u64)]) -> Option<Vec<Fault>> {
    let table = edge.routing_table().ok()?;
    let origin = Origin::Job(Arc::new(Line::new(&job.item, &job.order, false)));
    // Those of a Message Batch were checked when it was created. A batch whose key is gone is about to be cancelled.
    let caller = edge.tenants.owner_by_id(job.order.key, origin, edge.clock.wall());
    let Some(caller) = caller.ok().filter(|_| !job.order.is_message_batch()) else { return Some(Vec::new()) };
    let fault = |(model, line): &(String, u64)| {
        let error = admit::model(&table, &caller, model).err()?.to_client().1;
        let param = Some("body.model".to_owned());
        Some(Fault { code: error.code.unwrap_or_default(), message: error.message, param, line: Some(*line) })
    };
    Some(models.iter().filter_map(fault).take(FAULTS_MAX).collect())
}

/// Returns when all lines have a result, when the rest needs another one than so far, or to free what waits in memory.
async fn run_lines(journal: &mut Journal<'_>, feed: Feed<'_>) -> Result<(), Left> {
    let Journal { edge, job, .. } = *journal;
    let reason = reason_to_stop(journal);
    let before = journal.state.clone();
    let began = Instant::now();
    journal.state.is_expired |= reason == Some(EXPIRED);
    let (sender, mut receiver) = mpsc::unbounded_channel();
    feed.schedule();
    let feeding = async {
        match feed.send_lines(&before, reason, sender).await {
            Ok(()) => std::future::pending().await,
            Err(unfed) => unfed,
        }
    };
    let committing = async {
        let mut told_at = None::<Instant>;
        loop {
            let left = (journal.state.lines - journal.state.results()) as usize;
            let results = gather(&mut receiver, left).await;
            let is_leaving = !job.may_run(edge);
            let state = &mut journal.state;
            state.estimate(state.results() - before.results(), began.elapsed(), edge.clock.wall());
            let has_results = !results.is_empty();
            if has_results {
                feed.sender.note_progress();
            }
            let waits_for = feed.schedule();
            // Its words may change with each try, and each entry is a request.
            let is_news = waits_for != state.waits_for && told_at.is_none_or(|at| at.elapsed() > TOLD_EACH);
            let is_written = is_leaving || is_news || has_results;
            if is_written {
                told_at = waits_for
                    .as_ref()
                    .filter(|_| !has_results && state.waits_for.is_some())
                    .map(|_| Instant::now());
                state.waits_for = waits_for;
            }
            state.runner.take_if(|_| is_leaving);
            let may_scale =
                retention::policy(edge, &job.item.owner).is_some_and(|policy| policy.scale_for_batches);
            feed.sender.needs_replicas.store(may_scale && state.is_late(&job.order), Relaxed);
            if is_written {
                journal.commit(results).await?;
            } else {
                journal.keep_alive(COMMIT_EACH).await?;
            }
            if is_leaving {
                return Err(Left);
            }
            feed.note_commit();
            journal.count_results().await?;
            if journal.state.results() == journal.state.lines
                || reason_to_stop(journal) != reason
                || !has_results && receiver.is_empty() && feed.holds_too_much()
            {
                return Ok(());
            }
        }
    };
    // Lines that are still running end as if their client had left, and are not billed.
    let unfed = tokio::select! {
        unfed = feeding => unfed,
        ended = committing => return ended,
    };
    match unfed {
        Unfed::Panic => Err(Left),
        Unfed::InputLost => {
            tracing::error!(batch = %job.item.id, "the input of a batch is missing from its store, or damaged");
            journal.state.faults.push(Loss::Input.fault());
            Ok(())
        }
    }
}

/// The results for the next entry. They are few enough for one object, also in a slow store.
async fn gather(receiver: &mut mpsc::UnboundedReceiver<Done>, left: usize) -> Vec<Done> {
    let mut results = Vec::new();
    let mut bytes = 0;
    let mut due = pin!(sleep(COMMIT_EACH));
    while results.len() < left && bytes < PART_BYTES_MAX {
        let next = if results.len() < COMMIT_AT {
            tokio::select! {
                biased;
                Some(done) = receiver.recv() => Some(done),
                () = &mut due => None,
            }
        } else {
            receiver.try_recv().ok()
        };
        let Some(done) = next else { break };
        bytes += done.result.text.len();
        results.push(done);
    }
    results
}

fn reason_to_stop(Journal { edge, job, state, is_overfull, .. }: &mut Journal<'_>) -> Option<Reason> {
    let now = retention::clocks(edge).earlier;
    if job.is_cancelled(edge) && job.may_run(edge) {
        state.advance(Status::Cancelling, now);
    }
    match state.status {
        Status::Cancelling => Some(CANCELLED),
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

const PART_BYTES_MAX: usize = 4 << 20;
const TOLD_EACH: Duration = Duration::from_secs(10);
const COMMIT_EACH: Duration = Duration::from_secs(1);
/// This many results are written without waiting.
const COMMIT_AT: usize = 256;
