//! Writes the entries of a job. Results and bills count if their entry does, and only then.

use super::{Done, Job, Jobs, Left, LineResult};
use crate::Edge;
use crate::base::parse;
use crate::base::random;
use crate::features::batches::retention;
use crate::features::batches::stores::store::{Unavailable, Writing};
use batch::job::State;
use batch::lines::{CANCELLED, EXPIRED};
use batch::names::{INPUT, Kind, RESULTS, Size};
use batch::response::Part;
use daemon::sabotage;
use object_store::PutPayload;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use types::{RequestId, ToolName};
use usage::{PendingRecords, Record};

pub(super) struct Journal<'a> {
    pub(super) jobs: &'a Jobs,
    pub(super) edge: &'a Edge,
    pub(super) job: &'a Job,
    /// The latest entry, with the changes that the next one will have.
    pub(super) state: State,
    /// When it last wrote an entry, or looked for one while it waits.
    pub(super) written_at: Instant,
    /// The last size of a batch that this runner has written, and the bytes of its results then.
    pub(super) noted: (Option<Size>, u64),
    /// Its tenant has too much in the store.
    pub(super) is_overfull: bool,
}

impl Journal<'_> {
    /// Writes the next entry with these results of a batch.
    pub(super) async fn commit(&mut self, results: Vec<Done>) -> Result<(), Left> {
        let (mut parts, mut records) = ([Vec::new(), Vec::new()], Vec::new());
        for Done {
            line,
            result: LineResult { is_success, text, record, earlier_records, reasoning_tokens, reason },
            ..
        } in &results
        {
            self.state.cancelled += u32::from(*reason == Some(CANCELLED));
            self.state.expired += u32::from(*reason == Some(EXPIRED));
            let own = earlier_records.iter().chain(record);
            let generated: u64 = own.clone().map(|record| record.completion_tokens).sum();
            self.state.reasoning_tokens =
                self.state.reasoning_tokens.saturating_add(generated.min(*reasoning_tokens));
            self.state.add(*line, *is_success, text.len());
            parts[usize::from(!is_success)].push(text.clone());
            records.extend(own.cloned());
        }
        let of_models = records.iter().filter(|record| ToolName::from_model(&record.model).is_none());
        for Record { prompt_tokens, cached_tokens, completion_tokens, .. } in of_models {
            let tokens = self.state.tokens.iter_mut().zip([prompt_tokens, cached_tokens, completion_tokens]);
            tokens.for_each(|(sum, tokens)| *sum = sum.saturating_add(*tokens));
        }
        self.write(parts.map(PutPayload::from_iter), &records).await?;
        for done in results {
            self.edge
                .metrics
                .batch_lines
                .with_label_values(&[if done.result.is_success { "completed" } else { "failed" }])
                .inc();
        }
        Ok(())
    }

    /// Writes the next entry of a background response.
    pub(super) async fn commit_part(&mut self, part: Part, bills: &[Record]) -> Result<(), Left> {
        let bytes = part.events.bytes();
        let count = move || (part.events.next(), Some(Arc::new(part)));
        (self.state.events, self.state.part) = parse::work(&self.job.item.owner.tenant, bytes, count).await;
        self.write(Default::default(), bills).await?;
        self.state.part.take_if(|_| !self.state.status.has_ended());
        Ok(())
    }

    /// Writes the next entry of an indexing.
    pub(super) async fn commit_bills(&mut self, bills: &[Record]) -> Result<(), Left> {
        self.write(Default::default(), bills).await
    }

    /// Writes its last one.
    pub(super) async fn end_with(&mut self, part: Part, bills: &[Record]) -> Result<(), Left> {
        self.state.advance(self.state.ending(), retention::clocks(self.edge).later);
        self.state.runner = None;
        self.commit_part(part, bills).await
    }

    /// Counts the results of a batch for its tenant, once they have grown by some megabytes.
    pub(super) async fn count_results(&mut self) -> Result<(), Left> {
        let Job { store, item, .. } = self.job;
        let State { number, result_bytes, .. } = self.state;
        let (former, former_bytes) = self.noted;
        if result_bytes < former_bytes + UNCOUNTED_BYTES_MAX {
            return Ok(());
        }
        let count = async {
            let input_bytes = store.size(&item.name(INPUT)).await?.unwrap_or(0);
            let size = Size { number, bytes: input_bytes + result_bytes };
            store.note_size(item, size, result_bytes - former_bytes).await?;
            if let Some(former) = former {
                store.delete(&former.name(item)).await?;
            }
            // At its end, a batch copies its results into files.
            let can_end = store.lack_of_disk(result_bytes, Writing::New).await?.is_none();
            Ok::<_, Unavailable>((size, !can_end || store.is_overfull(&item.owner).await?))
        };
        if let Ok((size, is_overfull)) = self.beside(count).await? {
            self.noted = (Some(size), result_bytes);
            self.is_overfull |= is_overfull;
        }
        Ok(())
    }

    /// Writes an entry if none has been written for a while. That finds a cancellation, and shows older edges that this one
    /// lives. A job that waits only looks for a new entry, since it may wait for a day.
    pub(super) async fn keep_alive(&mut self, next_call_in: Duration) -> Result<(), Left> {
        let Job { store, item, is_waiting, .. } = self.job;
        if is_waiting.load(Relaxed) {
            let in_turn =
                LOOK_OF_WAITING * u32::try_from(self.jobs.waiting.load(Relaxed)).unwrap_or(u32::MAX);
            // A client that cancels a response waits for its end.
            let most = if item.kind == Kind::Response { 3 * HEARTBEAT } else { Duration::MAX };
            if self.written_at.elapsed() < in_turn.clamp(RETRY_AFTER, most) {
                return Ok(());
            }
            self.written_at = Instant::now();
            if !matches!(store.size(&item.entry(self.state.number + 1)).await, Ok(Some(_))) {
                return Ok(());
            }
        } else if self.written_at.elapsed() + next_call_in <= HEARTBEAT {
            return Ok(());
        }
        self.commit(Vec::new()).await
    }

    /// Waits for the store as long as that takes.
    async fn write(&mut self, parts: [PutPayload; 2], records: &[Record]) -> Result<(), Left> {
        let Job { store, item, .. } = self.job;
        loop {
            self.state.sign(self.job.author);
            let number = self.state.number;
            let parts = RESULTS.iter().zip(&parts).filter(|(_, part)| part.content_length() > 0);
            let parts: Vec<_> =
                parts.map(|(kind, part)| (item.part(number, self.job.author, kind), part)).collect();
            for (name, part) in &parts {
                let put = || store.put(name, PutPayload::clone(part));
                if sabotage::is_off("store-retries") {
                    drop(put().await);
                } else {
                    retry_until_available(put).await;
                }
            }
            let held = self.hold(records).await?;
            let entry = retry_until_available(|| store.append(item, &self.state)).await;
            if entry.author_of(number) == Some(self.job.author) || sabotage::is_off("fencing") {
                if let Some(held) = held {
                    self.edge.usage_recorder.count(held).await;
                }
                break;
            }
            held.into_iter().for_each(PendingRecords::discard);
            for (name, _) in &parts {
                let _ = store.delete(name).await;
            }
            if entry.runner != Some(self.job.author) {
                tracing::info!(job = %item.id, edge = entry.edge, "another edge runs this job");
                return Err(Left);
            }
            self.state.follow(&entry);
        }
        self.written_at = Instant::now();
        Ok(())
    }

    /// Shows other edges that this one is alive until `work` is done.
    pub(super) async fn beside<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Left> {
        let mut work = std::pin::pin!(work);
        loop {
            match tokio::time::timeout_at(self.written_at + HEARTBEAT, &mut work).await {
                Ok(done) => return Ok(done),
                Err(_) => self.commit(Vec::new()).await?,
            }
        }
    }

    async fn hold(&self, records: &[Record]) -> Result<Option<PendingRecords>, Left> {
        if records.is_empty() {
            return Ok(None);
        }
        let condition = format!("{} {} {}", self.job.item.active(), self.state.number, self.job.author);
        let (log, records) = (self.edge.usage_recorder.log.clone(), records.to_vec());
        let held = tokio::task::spawn_blocking(move || {
            log.hold(RequestId::from_random(random::bytes()), condition, records)
        });
        held.await.unwrap_or_else(|error| Err(error.into())).map(Some).map_err(|error| {
            tracing::error!(job = %self.job.item.id, %error, "cannot record the usage of a job; leaving it to another edge");
            Left
        })
    }
}

/// Repeats a call until the store responds. The store logs why it fails, so this does not.
pub(super) async fn retry_until_available<T, F: Future<Output = Result<T, Unavailable>>>(
    call: impl Fn() -> F,
) -> T {
    loop {
        match call().await {
            Ok(done) => return done,
            Err(_) => sleep(RETRY_AFTER).await,
        }
    }
}

pub(super) const HEARTBEAT: Duration = Duration::from_secs(3);
const UNCOUNTED_BYTES_MAX: u64 = 4 << 20;
/// The jobs that wait at one edge take turns to look, so together they make ten requests a second.
const LOOK_OF_WAITING: Duration = Duration::from_millis(100);
const RETRY_AFTER: Duration = Duration::from_secs(1);
