//! Creates batches, and starts and cancels jobs. `jobs` runs them.

use super::{Located, Shelf};
use crate::base::decision_log::Event;
use crate::base::parse;
use crate::base::random;
use crate::base::refusal::Refusal;
use crate::features::batches::stores::account::Room;
use crate::features::batches::stores::store::{Store, Unavailable};
use crate::steps::record::Record;
use batch::file;
use batch::job::{ACTIVE_MAX, Arrival, NewBatch, Order, State, Status};
use batch::names::{DATA, INPUT, Kind, SHARED, Size};
use bytes::Bytes;
use openai::BadRequest;
use serde_json::Value;
use types::StoredId;

impl Shelf<'_> {
    pub(super) async fn create_batch(&self, body: &Bytes, record: &Record<'_>) -> Result<Value, Refusal> {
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
        let input = self.locate(Kind::File, Some(order.input.clone())).await?.ok_or(no_file.clone())?;
        let file = self.file(&input).await?.ok_or(no_file.clone())?;
        if file.purpose != "batch" {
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
        let id = StoredId::new(input.store.region.clone(), self.edge.clock.wall(), random::bytes());
        let (job, room) = self.add(Kind::Job, id, file.bytes).await?;
        // The copy lets its client delete the file at once.
        let copy = async {
            job.store.copy(&input.item.name(DATA), &job.item.name(INPUT)).await?.then_some(()).ok_or(no_file)
        };
        self.start(&job, room, Order { id: job.item.id.clone(), ..order }, copy, record).await
    }

    /// How many jobs of this kind have not ended.
    pub(super) async fn active(&self, store: &Store, kind: Kind) -> Result<usize, Unavailable> {
        Ok(store.active(Some(&self.owner)).await?.iter().filter(|job| job.kind == kind).count())
    }

    /// Makes a job known to edges, once `input` has been written. Returns it as its client sees it.
    pub(super) async fn start(
        &self,
        Located { store, item: job, .. }: &Located,
        room: Room,
        mut order: Order,
        input: impl Future<Output = Result<(), Refusal>>,
        record: &Record<'_>,
    ) -> Result<Value, Refusal> {
        let subject = self.caller.subject.as_ref();
        order.subject = subject.map(|subject| (subject.id, subject.limits.tokens_per_day));
        order.arrival = Some(Arrival {
            region: self.edge.region.clone(),
            request: record.id,
            rule: subject.and_then(|subject| subject.rule.clone()),
        });
        let bytes = room.bytes();
        let created = async {
            store.note_size(job, Size { number: 0, bytes }, 0).await?;
            input.await?;
            if job.subject.is_none() {
                store.put(&job.name(SHARED), Bytes::new()).await?;
            }
            store.put(&job.active(), Bytes::new()).await?;
            Ok(store.write_order(job, order).await?)
        };
        let order = match created.await {
            Ok(order) => order,
            Err(refusal) => {
                // The order may have been written, and its client is about to send another. The marker stays, because a
                // write without a response may still arrive.
                let _ = store.erase(job).await;
                return Err(refusal);
            }
        };
        room.used(bytes);
        self.caller.decision.add(Event::Queued { job: job.public_id() });
        let _ = self.edge.stores.changed.send(job.clone());
        Ok(self.for_client(order, State::default()).await)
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
                    return Ok(self.for_client(order, state).await);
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
