//! Answers the calls of Anthropic's Message Batches, which are batches without an input file.

use super::{CALL_BYTES, Located, Shelf};
use crate::base::clock::rfc3339;
use crate::base::network::client::Client;
use crate::base::parse;
use crate::base::refusal::Refusal;
use crate::base::refusal::stop::Stop;
use crate::features::batches::stores::store::{CHUNK_BYTES, Unavailable, chunks};
use crate::steps::admit;
use crate::steps::record::Record;
use crate::steps::request::body_bytes::BodyBytes;
use crate::steps::request::receive;
use batch::call::Action;
use batch::job::{Order, State};
use batch::lines::Splitter;
use batch::messages::{self, NewMessageBatch};
use batch::names::{DATA, INPUT, Item, Kind};
use batch::page::Page;
use bytes::Bytes;
use openai::BadRequest;
use serde_json::{Value, json};

impl Shelf<'_> {
    pub(super) async fn create_message_batch(
        &self,
        client: &mut Client,
        held: BodyBytes,
        record: &mut Record<'_>,
    ) -> Result<Value, Stop> {
        let (body, mut held) = receive::body(client, held).await?;
        held.grow(2 * body.len())?;
        let NewMessageBatch { input, lines, models } =
            parse::read(&self.caller.tenant, &body, NewMessageBatch::parse).await?;
        drop(body);
        let table = self.edge.routing_table()?;
        for model in &models {
            admit::model(&table, self.caller, model)?;
        }
        let store = self.edge.stores.nearest(self.caller.regions()).ok_or(Refusal::NoStore)?;
        let begun = self.begin_batch(store.clone(), input.len() as u64).await?;
        let job = begun.located.item.clone();
        let order = Order::new(job.id.clone(), self.caller.key_id(), messages::ENDPOINT.to_owned());
        let write = async { Ok(store.put(&job.name(INPUT), input).await?) };
        let (_, order) = self.start(begun, Order { lines: Some(lines), ..order }, write, record).await?;
        Ok(messages::for_client(&order, &State::default(), rfc3339))
    }

    pub(super) async fn list_message_batches(&self, query: &str) -> Result<Value, Refusal> {
        let page = Page::parse_messages(|name| receive::in_query(query, name))?;
        let show = async |located: Located| {
            let batch = self.message_batch(&located).await?;
            Ok(batch.map(|(order, state)| messages::for_client(&order, &state, rfc3339)))
        };
        self.page(Kind::Job, page, |located| Box::pin(show(located))).await
    }

    pub(super) async fn answer_about_message_batch(
        &self,
        located: &Located,
        action: Action,
        client: &mut Client,
        held: &mut BodyBytes,
        record: &mut Record<'_>,
    ) -> Result<(), Stop> {
        let found = self.message_batch(located).await.map_err(Refusal::from)?;
        let (order, state) = found.ok_or(Refusal::NotFound(Kind::Job))?;
        let response = match action {
            Action::Download | Action::Delete if !state.status.has_ended() => {
                let expected = "a batch whose processing has ended; wait for it, or cancel it";
                return Err(BadRequest::OutOfRange { param: "message_batch_id", expected }.into());
            }
            Action::Download => return self.send_results(located, &state, client, held, record).await,
            Action::Delete => {
                for file in results(located, &state) {
                    self.remove_file(&file).await.map_err(Refusal::from)?;
                }
                self.remove(located, None).await.map_err(Refusal::from)?;
                json!({"id": format!("{}{}", messages::PREFIX, order.id), "type": "message_batch_deleted"})
            }
            Action::Show => messages::for_client(&order, &state, rfc3339),
            Action::Cancel => messages::for_client(&order, &self.cancel(located).await?.1, rfc3339),
        };
        self.send(response, client, record).await
    }

    async fn message_batch(&self, located: &Located) -> Result<Option<(Order, State)>, Unavailable> {
        Ok(self.job(located).await?.filter(|(order, _)| order.is_message_batch()))
    }

    async fn send_results(
        &self,
        located: &Located,
        state: &State,
        client: &mut Client,
        held: &mut BodyBytes,
        record: &mut Record<'_>,
    ) -> Result<(), Stop> {
        let mut files = Vec::new();
        for file in results(located, state) {
            let about =
                self.file(&file).await.map_err(Refusal::from)?.ok_or(Refusal::NotFound(Kind::File))?;
            files.push((file.item.name(DATA), about.bytes));
        }
        held.grow(
            CALL_BYTES + 3 * files.iter().map(|(_, bytes)| *bytes).sum::<u64>().min(CHUNK_BYTES) as usize,
        )?;
        client.begin(200, Some("application/x-jsonl"), None, record.request_id()).await?;
        let mut splitter = Splitter::unbounded();
        for (name, bytes) in files {
            for range in chunks(bytes) {
                // It is too late for a status. The client notices that the last chunk is missing.
                let chunk =
                    located.store.get_range(&name, range).await.ok().flatten().ok_or(Stop::ClientGone)?;
                let bytes = splitter.unread_bytes() + chunk.len();
                held.grow(CALL_BYTES + 3 * bytes).map_err(|_| Stop::ClientGone)?;
                let convert = move || {
                    splitter.push(&chunk);
                    let mut converted = Vec::new();
                    while let Some(line) = splitter.next_line() {
                        converted.extend(messages::result(line.text?)?);
                    }
                    Some((splitter, converted))
                };
                let converted;
                (splitter, converted) =
                    parse::work(&self.owner.tenant, bytes, convert).await.ok_or(Stop::ClientGone)?;
                // An empty chunk would end the response.
                if !converted.is_empty() {
                    client.write(converted.into(), false).await?;
                }
            }
        }
        client.write(Bytes::new(), true).await?;
        record.complete();
        Ok(())
    }
}

/// The files that have the results of a batch.
fn results(Located { store, item, keep }: &Located, state: &State) -> Vec<Located> {
    let ids =
        state.files.iter().flatten().zip([state.completed, state.failed]).filter(|(_, lines)| *lines > 0);
    let file = |id| Located {
        store: store.clone(),
        item: Item { kind: Kind::File, id, ..item.clone() },
        keep: *keep,
    };
    ids.map(|(id, _)| file(id.clone())).collect()
}
