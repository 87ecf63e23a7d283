//! Creates batches, and starts and cancels jobs. `jobs` runs them.

use super::{Begun, Located, Shelf};
use crate::base::decision_log::Event;
use crate::base::parse;
use crate::base::random;
use crate::base::refusal::Refusal;
use crate::features::batches::retention;
use crate::features::batches::stores::store::{Store, Unavailable};
use crate::steps::record::Record;
use batch::file;
use batch::job::{ACTIVE_MAX, Arrival, NewBatch, Order, State, Status};
use batch::names::{DATA, INPUT, Item, Kind, SHARED, Size};
use bytes::Bytes;
use openai::BadRequest;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

impl Shelf<'_> {
    pub(super) async fn create_batch(&self, body: &Bytes, record: &Record<'_>) -> Result<Value, Refusal> {
        let key = self.caller.key_id();
        // It is checked there too, because even dropping a large one takes long.
        let read = move |body: &[u8]| {
            let new = openai::error::parse::<NewBatch>(body)?;
            let input = file::parse_id(&new.input_file_id);
            input.map(|input| new.into_order(input, key)).transpose()
        };
        let order = parse::read(&self.caller.tenant, body, read).await?.ok_or(NO_FILE)?;
        let input = self.locate(Kind::File, Some(order.input.clone())).await?.ok_or(NO_FILE)?;
        let file = self.file(&input).await?.ok_or(NO_FILE)?;
        if file.purpose != "batch" {
            return Err(BadRequest::OutOfRange {
                param: "input_file_id",
                expected: "a file with the purpose batch",
            }
            .into());
        }
        // A store copies only within itself, so the batch of a file in a former store runs there.
        let begun = self.begin_batch(input.store.clone(), file.bytes).await?;
        let job = begun.located.item.clone();
        let copy = copy_input(&input, &job, file.bytes);
        let (_, order) = self.start(begun, Order { id: job.id.clone(), ..order }, copy, record).await?;
        Ok(self.for_client(order, State::default()).await)
    }

    pub(super) async fn begin_batch(&self, store: Arc<Store>, bytes: u64) -> Result<Begun, Refusal> {
        if self.active(&store, Kind::Job).await? >= ACTIVE_MAX {
            return Err(Refusal::StorageFull(
                "100 batches that have not ended; wait for some, or cancel them",
            ));
        }
        let id = retention::new_id(self.edge, &store.region);
        self.add(store, (Kind::Job, id), bytes, Item::end).await
    }

    /// How many jobs of this kind have not ended.
    pub(super) async fn active(&self, store: &Store, kind: Kind) -> Result<usize, Unavailable> {
        Ok(store.active(Some(&self.owner)).await?.iter().filter(|job| job.kind == kind).count())
    }

    /// Makes a job known to edges, once `input` has been written.
    pub(super) async fn start(
        &self,
        Begun { located, marker, room }: Begun,
        mut order: Order,
        input: impl Future<Output = Result<(), Refusal>>,
        record: &Record<'_>,
    ) -> Result<(Located, Order), Refusal> {
        let Located { store, item: job, .. } = &located;
        order.revision = marker.revision;
        order.until = Some(marker.until);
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
            let order = store.write_order(job, order).await?;
            self.check_not_erased(&marker).map(|()| order)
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
        self.announce(&located);
        Ok((located, order))
    }

    /// Lets this edge take the job at once, and others with its next report.
    fn announce(&self, Located { store, item, .. }: &Located) {
        store.note_busy();
        let _ = self.edge.stores.changed.send((store.clone(), item.clone()));
    }

    /// Writes the next entry of the job. Its runner finds that when it tries to write the same number.
    pub(super) async fn cancel(
        &self,
        located @ Located { store, item: job, .. }: &Located,
    ) -> Result<(Order, State), Refusal> {
        let (order, mut state) = store.job(job).await?.ok_or(Refusal::NotFound(job.kind))?;
        let author = random::seed();
        for _ in 0..TRIES_MAX {
            match state.status {
                Status::Validating | Status::InProgress => {
                    state.advance(Status::Cancelling, self.edge.clock.wall());
                }
                Status::Cancelling | Status::Cancelled => {
                    self.announce(located);
                    return Ok((order, state));
                }
                status => return Err(Refusal::NotCancellable(status.as_str())),
            }
            state.part = None;
            state.sign(author);
            state = store.append(job, &state).await?;
        }
        Err(Unavailable::new("its runner keeps writing first").into())
    }
}

/// The copy lets its client delete the file at once. Azure may finish it later, and shows no bytes until then.
async fn copy_input(
    Located { store, item: file, .. }: &Located,
    job: &Item,
    bytes: u64,
) -> Result<(), Refusal> {
    let name = job.name(INPUT);
    if !store.copy(&file.name(DATA), &name).await? {
        return Err(NO_FILE);
    }
    let began = Instant::now();
    while store.size(&name).await? != Some(bytes) {
        if began.elapsed() > COPY_WAIT_MAX {
            return Err(Refusal::StoreUnavailable(None));
        }
        sleep(COPY_POLL_EACH).await;
    }
    Ok(())
}

const NO_FILE: Refusal = Refusal::NotFound(Kind::File);
const COPY_WAIT_MAX: Duration = Duration::from_secs(60);
const COPY_POLL_EACH: Duration = Duration::from_millis(500);
const TRIES_MAX: usize = 50;
