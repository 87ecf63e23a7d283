//! Embeds the chunks of a file, as its tenant's requests of the class `batch`.
//!
//! An embedder does not say which of its inputs is too long. So a request that it rejects is split in two, and a single
//! chunk is halved. Nothing is cut off.

use super::file::{FileWork, Indexer};
use crate::base::entrance::Entrance;
use crate::base::parse;
use crate::base::refusal::Refusal;
use crate::features::batches::jobs::journal::retry_until_available;
use crate::features::batches::jobs::tries;
use crate::features::batches::retention;
use crate::features::vector_search::models::{self, ModelReply, ModelRequest};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use vectors::catalog::{Change, Failure, Status};
use vectors::chunks::halve;
use vectors::models::{Embedded, Embedder};
use vectors::segment::Segment;
use vectors::vector::{Fingerprint, UnitVector};

type Chunks = Vec<Range<usize>>;

pub(super) async fn all(work: &mut FileWork<'_>, text: &Arc<str>, chunks: Chunks) -> Result<Segment, Status> {
    let tenant = &work.indexer.job.item.owner.tenant;
    let longest = chunks.iter().map(Range::len).max().unwrap_or(1);
    let mut requests =
        VecDeque::from_iter(chunks.chunks((BYTES_MAX / longest).clamp(1, CHUNKS_MAX)).map(Vec::from));
    let mut embedding = Embedding { work, fingerprint: None, checked: Instant::now() };
    let mut segment = Segment::default();
    while let Some(mut chunks) = requests.pop_front() {
        let Some(vectors) = embedding.vectors(text, &chunks).await? else {
            if let [chunk] = &chunks[..] {
                chunks = halve(text, chunk.clone()).ok_or(Status::Failed(Failure::NotEmbedded))?.into();
            }
            requests.push_front(chunks.split_off(chunks.len() / 2));
            requests.push_front(chunks);
            continue;
        };
        let text = text.clone();
        let bytes = chunks.len() * longest;
        let add = move || {
            for (chunk, vector) in chunks.into_iter().zip(vectors) {
                segment.add(&text, chunk, &vector.to_stored());
            }
            segment
        };
        segment = parse::in_turn(tenant, bytes, add).await;
        if segment.chunk_count() > Segment::CHUNKS_MAX || segment.bytes() > SEGMENT_BYTES_MAX {
            return Err(Status::Failed(Failure::TooLarge));
        }
        let counted = &mut embedding.work.counted;
        counted.set(counted.bytes().max(2 * segment.bytes()));
    }
    Ok(segment)
}

struct Embedding<'a, 'w> {
    work: &'a mut FileWork<'w>,
    /// That of the vector store, once it has been read.
    fingerprint: Option<Fingerprint>,
    /// When the catalog last said that the file is wanted.
    checked: Instant,
}

impl Embedding<'_, '_> {
    /// Waits while the error belongs to the moment. `None` if the embedder rejects these chunks.
    async fn vectors(
        &mut self,
        text: &str,
        chunks: &[Range<usize>],
    ) -> Result<Option<Vec<UnitVector>>, Status> {
        let Indexer { edge, job, .. } = *self.work.indexer;
        let mut failures = 0;
        let mut has_waited = false;
        loop {
            if self.checked.elapsed() > CHECKED_EACH {
                self.work.catalog().await?;
                self.checked = Instant::now();
            }
            let (body, bill) = match self.send(text, chunks, has_waited).await {
                Ok(ModelReply { body, bill, .. }) => (body, bill),
                Err(refusal) => (Err(refusal), None),
            };
            let is_over_limit = matches!(
                body,
                Err(Refusal::OverLimit(_) | Refusal::KeySuspended | Refusal::SubjectSuspended)
            );
            let (pause, failure) = match body {
                Ok(None) => return Ok(None),
                Ok(Some(body)) => {
                    let count = chunks.len();
                    let failure = match parse::read(&job.item.owner.tenant, &body, move |it| {
                        Embedded::parse(it, count)
                    })
                    .await
                    {
                        Some(embedded) if self.is_of_vector_store(embedded.fingerprint.clone()).await? => {
                            self.work.bills.extend(bill);
                            return Ok(Some(embedded.vectors));
                        }
                        Some(_) => Failure::EmbedderChanged,
                        None => Failure::NotEmbedded,
                    };
                    // The next try may go to another server, but seldom does.
                    failures += 2;
                    (tries::pause_after_failures(failures).map(|_| SOON), failure)
                }
                Err(refusal) => {
                    let is_outage = tries::is_outage(edge, bill.as_ref());
                    let may_return = !matches!(refusal, Refusal::ModelNotAllowed { .. });
                    (tries::pause_after(&refusal, &mut failures, is_outage, may_return), failure_by(&refusal))
                }
            };
            let pause = pause.ok_or(Status::Failed(failure))?;
            // While the embedder has no capacity, further files would only wait too.
            if is_over_limit {
                self.work.wait(pause).await;
            } else {
                sleep(pause).await;
            }
            has_waited = true;
        }
    }

    async fn send(
        &self,
        text: &str,
        chunks: &[Range<usize>],
        has_waited: bool,
    ) -> Result<ModelReply, Refusal> {
        let indexer @ Indexer { edge, job, turns, .. } = self.work.indexer;
        let demand = has_waited.then(|| turns.embedding_demand.try_acquire().ok()).flatten();
        let may_scale =
            retention::policy(edge, &job.item.owner).is_some_and(|policy| policy.scale_for_batches);
        let origin = indexer.origin(may_scale || demand.is_some());
        let proof = tries::proof(edge, &job.order);
        // A job that has to wait for its tenant leaves no records.
        let embedder = models::embedder(edge, &edge.check_again(&proof, origin.clone())?)?;
        let body = embedder.request_for_documents(chunks.iter().map(|chunk| &text[chunk.clone()]));
        let request = ModelRequest {
            entrance: Entrance::Indexing,
            proof,
            origin,
            user: None,
            path: Embedder::PATH,
            body,
        };
        Ok(request.send(edge).await)
    }

    /// The first vectors of a vector store decide which embedder it has.
    async fn is_of_vector_store(&mut self, own: Fingerprint) -> Result<bool, Status> {
        if self.fingerprint.is_none() {
            self.fingerprint.clone_from(&self.work.catalog().await?.fingerprint);
        }
        if self.fingerprint.is_none() {
            let target = self.work.indexer.target;
            let catalog = retry_until_available(|| target.change(Change::Fingerprinted(own.clone()))).await;
            self.fingerprint.clone_from(&catalog.ok_or(Status::Cancelled)?.fingerprint);
        }
        Ok(self.fingerprint.as_ref().is_some_and(|it| it.is_like(&own)))
    }
}

fn failure_by(refusal: &Refusal) -> Failure {
    match refusal {
        Refusal::Blocked(_) => Failure::Blocked,
        Refusal::OverLimit(_) => Failure::OverLimit,
        Refusal::ModelNotAllowed { .. } | Refusal::VectorStoresNotAllowed => Failure::NoEmbedder,
        _ => Failure::NotEmbedded,
    }
}

/// Of one request. With the sentence of the fingerprint, that is the default limit of Text Embeddings Inference.
const CHUNKS_MAX: usize = 31;
const BYTES_MAX: usize = 32 << 10;
const SEGMENT_BYTES_MAX: usize = 192 << 20;
const CHECKED_EACH: Duration = Duration::from_secs(2);
const SOON: Duration = Duration::from_millis(500);
