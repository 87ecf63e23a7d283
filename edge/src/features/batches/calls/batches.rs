//! Creates batches, and starts and cancels jobs. `jobs` runs them.

use super::{Located, Shelf};
use crate::base::parse;
use crate::base::random;
use crate::base::refusal::Refusal;
use crate::features::batches::stores::store::{Store, Unavailable};
use batch::file;
use batch::job::{ACTIVE_MAX, NewBatch, Order, State, Status};
use batch::names::{DATA, INPUT, Kind, ORDER};
use bytes::Bytes;
use openai::BadRequest;
use serde_json::Value;

impl Shelf<'_> {
    pub(super) async fn create_batch(&self, body: &Bytes) -> Result<Value, Refusal> {
        let key = self.caller.key_id();
        let revision = self.edge.stores.revision();
        // It is checked there too, because even dropping a large one takes long.
        let read = move |body: &[u8]| {
            let new = openai::error::parse::<NewBatch>(body)?;
            let input = file::parse_id(&new.input_file_id);
            input.map(|input| new.into_order(input, key, revision)).transpose()
        };
        let no_file = Refusal::NotFound(Kind::File);
        let order = parse::read(&self.caller.tenant, body, read).await?.ok_or(no_file.clone())?;
        let input = self.locate(Kind::File, Some(order.input.clone()))?.ok_or(no_file.clone())?;
        if self.file(&input).await?.ok_or(no_file.clone())?.purpose != "batch" {
            return Err(BadRequest::OutOfRange {
                param: "input_file_id",
                expected: "a file with the purpose batch",
            }
            .into());
        }
        if self.active(&input.store, Kind::Job).await? >= ACTIVE_MAX {
            return Err(Refusal::StorageFull(
                "100 batches that have not ended; wait for some, or cancel them",
            ));
        }
        let job = self.add(Kind::Job, input.store.clone()).await?;
        // The copy lets its client delete the file at once.
        let copy = async {
            job.store.copy(&input.item.name(DATA), &job.item.name(INPUT)).await?.then_some(()).ok_or(no_file)
        };
        self.start(&job, Order { id: job.item.id.clone(), ..order }, copy).await
    }

    /// How many jobs of this kind have not ended.
    pub(super) async fn active(&self, store: &Store, kind: Kind) -> Result<usize, Unavailable> {
        Ok(store.active(Some(&self.owner)).await?.iter().filter(|job| job.kind == kind).count())
    }

    /// Makes a job known to edges, once `input` has been written. Returns it as its client sees it.
    pub(super) async fn start(
        &self,
        Located { store, item: job, .. }: &Located,
        mut order: Order,
        input: impl Future<Output = Result<(), Refusal>>,
    ) -> Result<Value, Refusal> {
        order.subject =
            self.caller.subject.as_ref().map(|subject| (subject.id, subject.limits.tokens_per_day));
        let created = async {
            input.await?;
            store.put(&job.active(), Bytes::new()).await?;
            Ok(store.write(&job.name(ORDER), &order).await?)
        };
        if let Err(refusal) = created.await {
            // The order may have been written, and its client is about to send another. The marker stays, because a
            // write without a response may still arrive.
            let _ = store.erase(job).await;
            return Err(refusal);
        }
        let _ = self.edge.stores.changed.send(job.clone());
        Ok(order.for_client(&State::default()))
    }

    /// Writes the next entry of the job. Its runner finds that when it tries to write the same number.
    pub(super) async fn cancel(&self, Located { store, item: job, .. }: &Located) -> Result<Value, Refusal> {
        let ((order, mut state), author) =
            (store.job(job).await?.ok_or(Refusal::NotFound(job.kind))?, random::seed());
        for _ in 0..TRIES_MAX {
            match state.status {
                Status::Validating | Status::InProgress => {
                    state.advance(Status::Cancelling, self.edge.clock.wall());
                }
                Status::Cancelling | Status::Cancelled => {
                    let _ = self.edge.stores.changed.send(job.clone());
                    return Ok(order.for_client(&state));
                }
                status => return Err(Refusal::NotCancellable(status.as_str())),
            }
            state.part = None;
            state.sign(author);
            state = store.append(job, &state).await?;
        }
        Err(Unavailable("its runner keeps writing first".to_owned()).into())
    }
}

const TRIES_MAX: usize = 50;
