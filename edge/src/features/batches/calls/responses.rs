//! Creates, streams, cancels and deletes background responses. All that a client gets of one comes from its store.

use super::{CALL_BYTES, Located, Shelf};
use crate::Edge;
use crate::base::network::client::Client;
use crate::base::parse;
use crate::base::random;
use crate::base::refusal::Refusal;
use crate::base::refusal::stop::Stop;
use crate::features::batches::stores::store::Unavailable;
use crate::steps::admit;
use crate::steps::authorize::Authorized;
use crate::steps::recipient::{Destination, Recipient};
use crate::steps::record::Record;
use crate::steps::relay::keep_alive::KeepAlive;
use crate::steps::request::body_bytes::{BODY_BYTES_MAX, BodyBytes};
use crate::steps::request::receive::in_query;
use batch::job::{Order, State};
use batch::names::{DATA, INPUT, Kind};
use batch::response::{ACTIVE_MAX, Events, Input, PREFIX, TENANT_ITEMS_MAX, Terms};
use bytes::Bytes;
use futures_util::TryStreamExt;
use openai::BadRequest;
use openai::responses::{Background, Earlier, References, ResponsesRequest};
use serde_json::{Value, json};
use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, sleep};

pub(crate) async fn create(
    edge: &Edge,
    client: &mut Client,
    caller: &Authorized,
    record: &mut Record<'_>,
    (body, earlier): (Bytes, Earlier),
    held: &mut BodyBytes,
) -> Result<(), Stop> {
    let (shelf, bytes) = (Shelf::new(edge, caller), body.len() + earlier.bytes());
    let store = edge.stores.nearest(caller.regions()).ok_or(Refusal::NoStore)?;
    let located @ Located { store, item, end } = &shelf.place(Kind::Response, store);
    held.grow(3 * bytes)?;
    let id = item.id.clone();
    let read = move |body: &[u8]| {
        batch::response::parse(body, &id, &earlier).map(|it| (it, Input::new(body, &earlier)))
    };
    let (Background { request, model, is_streamed, window, opening }, input) =
        parse::read_as_large_as(&caller.tenant, bytes, &body, read).await?;
    if request.translated.chat.len() > BODY_BYTES_MAX {
        return Err(Refusal::BodyTooLarge { max: BODY_BYTES_MAX }.into());
    }
    admit::model(&*edge.routing_table()?, caller, &model)?;
    let ResponsesRequest { input_to_keep, is_stored, translated } = request;
    drop((body, translated));
    shelf.check_room(located).await?;
    let write = async {
        store.mark(item, *end, edge.stores.revision()).await?;
        store.write(&item.name(INPUT), &input).await?;
        if let Some(items) = input_to_keep {
            store.put(&item.name(DATA), items.into()).await?;
        }
        Ok(())
    };
    let subject_limits = caller.subject.as_ref().filter(|_| window.is_none()).map(|subject| subject.limits);
    let cache_control = client.header("cache-control").map(|it| String::from_utf8_lossy(it).into_owned());
    let opening = Events::new(0, &opening);
    let terms = Terms { window, is_streamed, is_stored, bytes, opening, subject_limits, cache_control };
    let order = Order::for_response(item.id.clone(), caller.key_id(), edge.stores.revision(), terms);
    let response = shelf.start(located, order, write).await?;
    drop(input);
    held.set(CALL_BYTES)?;
    if is_streamed {
        return shelf.stream(located, 0, client, record).await;
    }
    client.answer_json(200, record.request_id(), &[], response.to_string().into()).await?;
    record.complete();
    Ok(())
}

/// Adds the complete background responses that a request refers to.
pub(crate) async fn add_earlier(
    edge: &Edge,
    caller: &Authorized,
    references: &References,
    earlier: &mut Earlier,
) -> Result<(), Refusal> {
    let shelf = Shelf::new(edge, caller);
    let ids = references.outputs.iter().filter_map(|text| Some((text, text.parse().ok()?)));
    for (text, id) in ids.take(REFERENCES_MAX) {
        let Some(located) = shelf.locate(Kind::Response, Some(id))? else { continue };
        let response = shelf.show(&located).await?.unwrap_or_default();
        let is_previous = references.previous.as_ref() == Some(text);
        if response["store"] != true
            || !matches!(response["status"].as_str(), Some("completed" | "incomplete"))
        {
            if is_previous && !response.is_null() {
                let expected = "a response that has completed, and was not created with `store: false`";
                return Err(BadRequest::OutOfRange { param: "previous_response_id", expected }.into());
            }
            continue;
        }
        earlier.outputs.insert(text.clone(), response["output"].to_string().into());
        if is_previous {
            let input = located.store.get(&located.item.name(DATA)).await?;
            earlier.inputs.extend(input.map(|items| (text.clone(), items.into())));
        }
        if earlier.bytes() > BODY_BYTES_MAX {
            return Err(Refusal::BodyTooLarge { max: BODY_BYTES_MAX });
        }
    }
    Ok(())
}

/// The `sequence_number` from which a query asks for events. `None` if it asks for no stream.
pub(super) fn first_event(query: &str) -> Result<Option<u64>, BadRequest> {
    let bad = |param, expected| BadRequest::OutOfRange { param, expected };
    let after = in_query(query, "starting_after").map(|number| number.parse::<u64>()).transpose();
    let first = after
        .map_err(|_| bad("starting_after", "the sequence_number of an event"))?
        .map_or(0, |it| it.saturating_add(1));
    match in_query(query, "stream").map(|it| it.to_ascii_lowercase()).as_deref() {
        None | Some("false") => Ok(None),
        Some("true") => Ok(Some(first)),
        Some(_) => Err(bad("stream", "true or false")),
    }
}

impl Shelf<'_> {
    async fn check_room(&self, Located { store, .. }: &Located) -> Result<(), Refusal> {
        if self.active(store, Kind::Response).await? >= ACTIVE_MAX {
            return Err(Refusal::TooManyRequests);
        }
        if store.count_item(&self.owner).await? < TENANT_ITEMS_MAX {
            Ok(())
        } else {
            Err(Refusal::StorageFull("100,000 background responses; delete some, or send `store: false`"))
        }
    }

    pub(super) async fn stream(
        &self,
        located @ Located { store, item, .. }: &Located,
        from: u64,
        client: &mut Client,
        record: &mut Record<'_>,
    ) -> Result<(), Stop> {
        let (order, mut last) = store.job(item).await.map_err(Refusal::from)?.ok_or(NOT_FOUND)?;
        let opening = order.response.ok_or(NOT_FOUND)?.opening;
        let mut stored = pin!(store.entries_from(item, from, &last).await.map_err(Refusal::from)?);
        let (mut recipient, mut keep_alive) = (
            Recipient::new(Destination::Client(client)),
            KeepAlive::for_stream(self.edge, record.request_id()),
        );
        recipient.begin_events(record.request_id()).await?;
        let mut events = Some(opening);
        loop {
            let text = events.as_ref().map_or("", |events| events.starting_at(from));
            // An empty chunk would end the response.
            if !text.is_empty() {
                recipient.write(Bytes::copy_from_slice(text.as_bytes()), false).await?;
                keep_alive.sent();
            }
            events = match stored.try_next().await.map_err(Refusal::from)? {
                Some(entry) => entry.part,
                None if last.status.has_ended() => break,
                None => {
                    last = keep_alive
                        .during(&mut recipient, pin!(self.entry_after(located, last.number)))
                        .await??;
                    last.part.take()
                }
            }
            .map(|part| part.events);
        }
        recipient.write(Bytes::new(), true).await?;
        record.complete();
        Ok(())
    }

    /// Waits for the next entry, also while the store is down, as its runner does.
    async fn entry_after(
        &self,
        located @ Located { store, item, .. }: &Located,
        number: u64,
    ) -> Result<State, Refusal> {
        let (name, mut checked) = (item.entry(number + 1), Instant::now());
        loop {
            if let Ok(Some(entry)) = store.read(item, &name).await {
                return Ok(entry);
            }
            if checked.elapsed() > ERASED_CHECK_EACH {
                checked = Instant::now();
                if let Ok(None) = self.show(located).await {
                    return Err(NOT_FOUND);
                }
            }
            sleep(POLL_EACH).await;
        }
    }

    /// Returns it as it has ended, which may have been before the cancellation.
    pub(super) async fn cancel_response(&self, located: &Located) -> Result<Value, Refusal> {
        self.end(located).await?;
        self.show(located).await?.ok_or(NOT_FOUND)
    }

    /// Ends a response that no edge has taken, for example because its tenant's regions have none.
    pub(super) async fn end_untaken(
        &self,
        Located { store, item, .. }: &Located,
        order: &Order,
        mut state: State,
    ) -> Result<State, Unavailable> {
        let Some(terms) =
            order.response.as_ref().filter(|_| state.edge.is_none() && !state.status.has_ended())
        else {
            return Ok(state);
        };
        let part = terms.last_without_input(&state, UNTAKEN);
        state.advance(state.ending(), self.edge.clock.wall());
        (state.events, state.part) = (part.events.next(), Some(part));
        state.sign(random::seed());
        store.append(item, &state).await
    }

    /// It has to end first, or its tokens would be free.
    pub(super) async fn delete_response(&self, located: &Located) -> Result<Value, Refusal> {
        if !self.end(located).await? {
            return Err(Unavailable("its runner has not ended it".to_owned()).into());
        }
        // Its streams get this long to read its last event.
        sleep(3 * POLL_EACH).await;
        self.remove(located).await?;
        Ok(
            json!({"id": format!("{PREFIX}{}", located.item.id), "object": "response.deleted", "deleted": true}),
        )
    }

    /// Cancels it, and returns whether it has ended in time.
    async fn end(&self, located: &Located) -> Result<bool, Refusal> {
        match self.cancel(located).await {
            Ok(_) | Err(Refusal::NotCancellable(_)) => {}
            Err(refusal) => return Err(refusal),
        }
        let (active, began) = (located.item.active(), Instant::now());
        while located.store.size(&active).await?.is_some() {
            if began.elapsed() > TAKEN_WITHIN
                && let Some((order, state)) = located.store.job(&located.item).await?
                && self.end_untaken(located, &order, state).await?.edge.is_none()
            {
                break;
            }
            if began.elapsed() > END_WAIT_MAX {
                return Ok(false);
            }
            sleep(POLL_EACH).await;
        }
        Ok(true)
    }
}

const NOT_FOUND: Refusal = Refusal::NotFound(Kind::Response);
/// Each takes a request to a store. Further ones count as expired.
const REFERENCES_MAX: usize = 256;
const POLL_EACH: Duration = Duration::from_millis(100);
/// Longer than the pause between two heartbeats.
const ERASED_CHECK_EACH: Duration = Duration::from_secs(5);
/// An edge in another region takes a job after two of its rounds.
pub(super) const TAKEN_WITHIN: Duration = Duration::from_secs(6);
const UNTAKEN: (&str, &str) = ("server_error", "no edge in the tenant's regions could run it in time");
/// Enough for a takeover.
const END_WAIT_MAX: Duration = Duration::from_secs(20);
