//! Creates, streams, cancels and deletes background responses. All that a client gets of one comes from its store.

use super::{CALL_BYTES, Located, Shelf};
use crate::Edge;
use crate::base::memory::{CountedBytes, SMALL_BYTES};
use crate::base::network::client::Client;
use crate::base::parse;
use crate::base::random;
use crate::base::refusal::Refusal;
use crate::base::refusal::stop::Stop;
use crate::features::batches::retention;
use crate::features::batches::stores::store::Unavailable;
use crate::features::guards::screen::GuardedRequest;
use crate::steps::admit::{self, Parameters};
use crate::steps::authorize::Authorized;
use crate::steps::recipient::{Destination, Recipient};
use crate::steps::record::Record;
use crate::steps::relay::keep_alive::KeepAlive;
use crate::steps::request::body_bytes::{BODY_BYTES_MAX, BodyBytes};
use crate::steps::request::receive::in_query;
use batch::job::{Order, State};
use batch::names::{DATA, INPUT, Item, Kind};
use batch::response::{ACTIVE_MAX, NewResponse};
use bytes::Bytes;
use futures_util::TryStreamExt;
use openai::BadRequest;
use openai::responses::{Earlier, References};
use serde_json::{Value, json};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Applies the rules of the edge where a background response arrives, before any of it is stored.
pub(crate) async fn admit(
    edge: &Arc<Edge>,
    caller: &Authorized,
    job: &NewResponse,
    parameters: Parameters,
    guarded: Option<Box<GuardedRequest>>,
) -> Result<(), Refusal> {
    admit::check_job(edge, caller, &parameters, job.terms.window.is_some()).await?;
    // Models are asked when it runs.
    guarded.map_or(Ok(()), |mut guarded| guarded.check_rules())
}

pub(crate) async fn create(
    edge: &Edge,
    caller: &Authorized,
    job: Box<NewResponse>,
    held: &mut BodyBytes,
    recipient: &mut Recipient<'_>,
    record: &mut Record<'_>,
) -> Result<(), Stop> {
    let shelf = Shelf::new(edge, caller);
    let client = recipient.client().ok_or(Stop::ClientGone)?;
    let bytes = job.bytes();
    let NewResponse { id, mut terms, input, items } = *job;
    let store = edge.stores.current(&id.region).map_err(Refusal::from)?.ok_or(Refusal::NoStore)?;
    if shelf.active(&store, Kind::Response).await.map_err(Refusal::from)? >= ACTIVE_MAX {
        return Err(Refusal::TooManyRequests.into());
    }
    let until = |item: &Item, keep| terms.until(&item.id, &State::default(), keep);
    let begun = shelf.add(store.clone(), (Kind::Response, id.clone()), bytes as u64, until).await?;
    let item = begun.located.item.clone();
    terms.keep = Some(begun.located.keep);
    let write = async {
        store.put(&item.name(INPUT), input).await?;
        if let Some(items) = items {
            store.put(&item.name(DATA), items).await?;
        }
        Ok(())
    };
    terms.subject_limits =
        caller.subject.as_ref().filter(|_| terms.window.is_none()).map(|subject| subject.limits);
    terms.cache_control = client.header("cache-control").map(|it| String::from_utf8_lossy(it).into_owned());
    let is_streamed = terms.is_streamed;
    let opening_bytes = terms.opening.bytes();
    let order = Order::for_response(id, caller.key_id(), terms);
    let (located, order) = shelf.start(begun, order, write, record).await?;
    held.set(CALL_BYTES + opening_bytes)?;
    if is_streamed {
        drop(order);
        return shelf.stream(&located, 0, client, record).await;
    }
    shelf.send(shelf.for_client(order, State::default()).await, client, record).await
}

/// The memory that reading a response takes. Its order has it whole once it has ended, and is copied when it is parsed.
/// `None` if it does not exist.
pub(super) async fn bytes_to_read(
    Located { store, item, .. }: &Located,
) -> Result<Option<usize>, Unavailable> {
    let bytes = store.checked_size(&item.head()).await?;
    // One that is larger than the bound can still be read, alone.
    Ok(bytes.map(|bytes| usize::try_from(2 * bytes).unwrap_or(usize::MAX).min(READ_BYTES_MAX)))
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
    let mut counted = CountedBytes::none(caller.entry.clone());
    for (text, id) in ids.take(REFERENCES_MAX) {
        let Some(located) = shelf.locate(Kind::Response, Some(id)).await? else { continue };
        let Some(bytes) = bytes_to_read(&located).await? else { continue };
        counted.grow(earlier.bytes() + bytes)?;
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
        let output = parse::in_turn(&caller.tenant, bytes, move || response["output"].to_string()).await;
        earlier.outputs.insert(text.clone(), output.into());
        if is_previous {
            let name = located.item.name(DATA);
            counted.grow(earlier.bytes() + located.store.size(&name).await?.unwrap_or(0) as usize)?;
            let input = located.store.get(&name).await?;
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
    pub(super) async fn stream(
        &self,
        located @ Located { store, item, .. }: &Located,
        from: u64,
        client: &mut Client,
        record: &mut Record<'_>,
    ) -> Result<(), Stop> {
        let (order, mut last) = self.job(located).await.map_err(Refusal::from)?.ok_or(NOT_FOUND)?;
        let opening = order.response.ok_or(NOT_FOUND)?.opening;
        let mut stored = pin!(store.entries_from(item, from, &last).await.map_err(Refusal::from)?);
        let (mut recipient, mut keep_alive) = (
            Recipient::new(Destination::Client(client)),
            KeepAlive::for_stream(self.edge, record.request_id()),
        );
        recipient.begin_events(record.request_id()).await?;
        let mut events = Some(opening);
        let mut counted = CountedBytes::none(self.caller.entry.clone());
        loop {
            let text = events.as_ref().map_or("", |events| events.starting_at(from));
            // The last entry repeats the whole response, and a client may read slowly.
            counted.set(0);
            if text.len() > SMALL_BYTES {
                counted.grow(2 * text.len())?;
            }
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
            .map(|part| Arc::unwrap_or_clone(part).events);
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
        let began = Instant::now();
        let mut checked = began;
        loop {
            let is_last = store.is_last_entry(item, number);
            if !is_last {
                match store.read_entry(item, number + 1).await {
                    Ok(Some(entry)) => return Ok(entry),
                    Err(damage @ Unavailable { is_damage: true, .. }) => return Err(damage.into()),
                    Ok(None) | Err(_) => {}
                }
            }
            if checked.elapsed() > ERASED_CHECK_EACH {
                checked = Instant::now();
                if retention::keep(self.edge, item).is_none() || matches!(self.job(located).await, Ok(None)) {
                    return Err(NOT_FOUND);
                }
            }
            // A response that waits for an engine may do so for hours.
            sleep(if is_last { POLL_EACH / 4 } else { (began.elapsed() / 4).clamp(POLL_EACH, POLL_MAX) })
                .await;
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
        (state.events, state.part) = (part.events.next(), Some(Arc::new(part)));
        state.sign(random::seed());
        store.append(item, &state).await
    }

    /// It has to end first, or its tokens would be free.
    pub(super) async fn delete_response(&self, located: &Located) -> Result<Value, Refusal> {
        let is_damaged =
            matches!(located.store.job(&located.item).await, Err(Unavailable { is_damage: true, .. }));
        if !is_damaged && !self.end(located).await? {
            return Err(Unavailable::new("its runner has not ended it").into());
        }
        // Its streams get this long to read its last event.
        sleep(3 * POLL_EACH).await;
        self.remove(located, None).await?;
        Ok(json!({"id": located.item.public_id(), "object": "response.deleted", "deleted": true}))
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
const READ_BYTES_MAX: usize = 4 * BODY_BYTES_MAX;
const POLL_EACH: Duration = Duration::from_millis(100);
const POLL_MAX: Duration = Duration::from_secs(2);
/// Longer than the pause between two heartbeats.
const ERASED_CHECK_EACH: Duration = Duration::from_secs(5);
/// An edge in another region takes a job after two of its rounds.
pub(super) const TAKEN_WITHIN: Duration = Duration::from_secs(6);
const UNTAKEN: (&str, &str) = ("server_error", "no edge in the tenant's regions could run it in time");
/// Enough for a takeover.
const END_WAIT_MAX: Duration = Duration::from_secs(20);
