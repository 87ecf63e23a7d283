//! Takes the response to a request: translates it into the API of the request, and writes it to its [`Destination`].
//!
//! The steps of a request know only this, so they run with and without a client's connection.

mod rounds;
pub(crate) mod tap;
pub(crate) mod turn;

use crate::base::memory::{CountedBytes, SMALL_BYTES};
use crate::base::network::client::{Api, Client, ClientGone};
use crate::base::parse;
use crate::base::quota::headers::RateLimits;
use crate::base::refusal::stop::Stop;
use crate::base::refusal::{self, Refusal};
use crate::base::tenant_table::Caller;
use crate::features::batches::draft::{Draft, Full};
use crate::features::kept_responses::Keeper;
use crate::features::transcripts::capture::Capture;
use bytes::Bytes;
use openai::service_tier::ServiceTier;
use openai::sse::write_event;
use openai::translate::Translation;
use openai::translate::names::FieldNames;
use openai::{BrokenResponse, ErrorObject};
use parking_lot::Mutex;
use std::time::Duration;
use tap::{HeldEnd, Tap};
use tools::rounds::Rounds;
use turn::Turn;
use types::TenantName;

/// Where a response goes. Only a client gets headers, and comments while it waits.
pub(crate) enum Destination<'a> {
    Client(&'a mut Client),
    /// Only for the Responses API.
    Turn(&'a mut Turn),
    /// A response beyond [`COLLECTED_BYTES_MAX`] ends as if its client had left.
    Memory(&'a mut Collected),
    /// The stream of a background response. Its job learns of an error from the result of the request.
    Draft(&'a Mutex<Draft>),
    Nowhere,
}

/// A response or an error in memory, as a client would have received it.
#[derive(Debug, Default)]
pub struct Collected {
    pub status: u16,
    pub body: Vec<u8>,
}

pub(crate) struct Recipient<'a> {
    destination: Destination<'a>,
    /// Translates responses for requests of the Responses API and of Anthropic's.
    translation: Option<Box<Translation>>,
    /// How much that has read: of a stream, or of the responses of all rounds.
    translated_bytes: usize,
    keeper: Option<Box<Keeper>>,
    /// While this is set, the end of the response waits in `held_end`.
    pub(crate) tap: Option<Box<Tap>>,
    held_end: Option<Box<HeldEnd>>,
    /// What the response holds of its tenant's memory. `None` for the edge's own requests.
    counted: Option<CountedBytes>,
    /// The part of that which a job has counted in advance.
    reserved_bytes: usize,
    /// In whose turn it is translated.
    tenant: Option<TenantName>,
    /// The form of errors without a client. A client has its own, from the head of its request.
    pub(crate) api: Api,
    /// The service tier that the response names.
    pub(crate) tier: Option<ServiceTier>,
    /// Set if the model can call hosted tools.
    pub(crate) rounds: Option<Box<Rounds>>,
    /// A tool that is not repeatable has been called, so a client must not retry after an error.
    pub(crate) has_effects: bool,
    /// The revision at which its request was chosen for a transcript. That holds for its later rounds too.
    pub(crate) transcribed_at: Option<types::intent::Revision>,
    pub(crate) capture: Option<Capture>,
}

impl<'a> Recipient<'a> {
    pub(crate) fn new(destination: Destination<'a>) -> Self {
        Self {
            destination,
            translation: None,
            translated_bytes: 0,
            keeper: None,
            tap: None,
            held_end: None,
            counted: None,
            reserved_bytes: 0,
            tenant: None,
            api: Api::OpenAi,
            tier: None,
            rounds: None,
            has_effects: false,
            transcribed_at: None,
            capture: None,
        }
    }

    pub(crate) fn client(&mut self) -> Option<&mut Client> {
        match &mut self.destination {
            Destination::Client(client) => Some(client),
            Destination::Turn(_) | Destination::Memory(_) | Destination::Draft(_) | Destination::Nowhere => {
                None
            }
        }
    }

    pub(crate) fn turn(&mut self) -> Option<&mut Turn> {
        if let Destination::Turn(turn) = &mut self.destination { Some(turn) } else { None }
    }

    /// Counts the response for this caller's tenant from now on.
    pub(crate) fn count_for(&mut self, caller: &Caller) {
        self.counted = Some(CountedBytes::none(caller.entry.clone()));
        self.tenant = Some(caller.tenant.clone());
        self.reserved_bytes = caller.origin.line().map_or(0, |line| line.reserved_bytes);
    }

    /// Counts a response that is in memory as a whole, unless its tenant holds too much.
    pub(crate) fn make_room(&mut self, bytes: usize) -> Result<(), Refusal> {
        let copies = 1 + usize::from(self.collects());
        let unreserved = (copies * bytes).saturating_sub(self.reserved_bytes);
        match &mut self.counted {
            Some(counted) if bytes > SMALL_BYTES && unreserved > 0 => counted.grow(unreserved)?,
            Some(counted) => drop(counted.set(unreserved)),
            None => {}
        }
        Ok(())
    }

    /// Counts the copies of a response that is passed through, when it has reached this size. The cache does without its
    /// copy if the tenant holds much.
    pub(crate) fn make_room_for_copies(&mut self, bytes: usize) -> Result<(), Refusal> {
        let is_wanted = matches!(self.tap.as_deref(), Some(Tap::Bytes { is_held: false, .. }));
        let bytes = bytes.min(COLLECTED_BYTES_MAX);
        if is_wanted && self.counted.as_mut().is_some_and(|counted| !counted.grow_if_spare(bytes)) {
            self.tap = None;
        }
        let is_needed = matches!(self.destination, Destination::Memory(_))
            || matches!(self.tap.as_deref(), Some(Tap::Bytes { is_held: true, .. }));
        if is_needed { self.make_room(bytes) } else { Ok(()) }
    }

    fn collects(&self) -> bool {
        matches!(self.destination, Destination::Memory(_))
    }

    /// Translates everything that is sent from now on.
    pub(crate) fn translate(&mut self, translation: Translation) {
        self.translation = Some(Box::new(translation));
    }

    /// `None` unless the request was translated.
    pub(crate) fn field_names(&self) -> Option<&FieldNames> {
        self.translation.as_deref().map(Translation::names)
    }

    /// Keeps the response before the recipient learns that it is complete.
    pub(crate) fn keep_response(&mut self, keeper: Keeper) {
        self.keeper = Some(Box::new(keeper));
    }

    /// For APIs that tell the length of the prompt before the response.
    pub(crate) fn expect_prompt(&mut self, tokens: u64) {
        if let Some(translation) = &mut self.translation {
            translation.expect_prompt(tokens);
        }
    }

    /// Adds to what a server's dialect has adjusted the tools that the translation has left out. `None` if there is neither.
    pub(crate) fn with_left_out(&mut self, adjusted: &str) -> Option<String> {
        if let Some(Tap::Chat { adjusted: kept, .. }) = self.tap.as_deref_mut() {
            adjusted.clone_into(kept);
        }
        let tools =
            self.translation.iter().flat_map(|it| it.left_out()).map(|kind| format!("tools.{kind}=omitted"));
        let all: Vec<_> =
            (!adjusted.is_empty()).then(|| adjusted.to_owned()).into_iter().chain(tools).collect();
        (!all.is_empty()).then(|| all.join(", "))
    }

    /// Whether a client has the head of the response, so that its status can no longer change.
    pub(crate) fn has_begun(&self) -> bool {
        match &self.destination {
            Destination::Client(client) => client.has_begun(),
            Destination::Turn(turn) => turn.has_begun,
            Destination::Memory(_) | Destination::Draft(_) | Destination::Nowhere => false,
        }
    }

    /// The bytes that a client has received. A translation has none for some events.
    pub(crate) fn bytes_sent(&mut self) -> u64 {
        self.client().map_or(0, |client| client.bytes_sent())
    }

    /// Waits until a client disconnects.
    pub(crate) async fn gone(&mut self) -> ClientGone {
        match self.client() {
            Some(client) => client.gone().await,
            None => std::future::pending().await,
        }
    }

    /// Tells a client what is left of its limits.
    pub(crate) fn tell_limits(&mut self, limits: RateLimits) {
        if let Some(client) = self.client() {
            client.tell_limits(limits.headers());
        }
    }

    /// Sends a client a header, or a comment if it has the head already.
    pub(crate) async fn tell(&mut self, name: &'static str, value: &str) -> Result<(), ClientGone> {
        // The first round has told it for all.
        if self.rounds.as_ref().is_some_and(|rounds| rounds.number() > 1) {
            return Ok(());
        }
        match self.client() {
            Some(client) if !client.has_begun() => client.add_header(name, value),
            Some(_) => self.write(format!(": {name} {value}\n\n").into(), false).await?,
            None => {}
        }
        Ok(())
    }

    /// Begins a response that is passed through.
    pub(crate) async fn begin(
        &mut self,
        status: u16,
        content_type: Option<&str>,
        mut length: Option<u64>,
        request_id: &str,
    ) -> Result<(), ClientGone> {
        if let Some(tap) = &mut self.tap {
            if tap.begin(status) {
                return Ok(());
            }
            // A client that knows the length would not wait for the end that is held.
            length = None;
        }
        match &mut self.destination {
            Destination::Client(client) => client.begin(status, content_type, length, request_id).await,
            other => other.collect(Some(status), &[]),
        }
    }

    /// Begins an event stream, unless it has begun.
    pub(crate) async fn begin_events(&mut self, request_id: &str) -> Result<(), ClientGone> {
        match &mut self.destination {
            Destination::Client(client) => client.begin_events(request_id).await,
            Destination::Turn(turn) => {
                turn.has_begun = true;
                Ok(())
            }
            other => other.collect(Some(200), &[]),
        }
    }

    /// Sends a part of a stream.
    pub(crate) async fn write(&mut self, mut part: Bytes, mut last: bool) -> Result<(), ClientGone> {
        if let Some(tap) = &mut self.tap {
            if tap.write(&part) {
                return Ok(());
            }
            if last {
                self.held_end = Some(Box::new(HeldEnd::LastPart(part)));
                return Ok(());
            }
        }
        if let Some(capture) = &self.capture {
            capture.add_events(&part);
        }
        if let Some(translation) = &mut self.translation {
            self.translated_bytes += part.len();
            // The last events repeat the whole response.
            let bytes = if last { self.translated_bytes } else { part.len() };
            if parse::is_quick(bytes) {
                part = translation.events(&part).into();
                let output = self.wants_output().then(|| self.translation.as_mut()?.take_output()).flatten();
                self.keep(output).await;
            } else {
                part = Box::pin(self.translate_large(part, bytes)).await;
            }
            if last && self.is_between_rounds() {
                last = false;
            }
            // An empty chunk would end the response.
            if part.is_empty() && !last {
                return Ok(());
            }
        }
        if let Some(tier) = self.tier {
            part = Box::pin(self.edited(part, move |events| Some(tier.named_in_events(events)))).await;
        }
        match &mut self.destination {
            Destination::Client(client) => client.write(part, last).await,
            Destination::Turn(turn) => turn.write(&part).await,
            Destination::Draft(draft) => draft.lock().write(&part).map_err(|Full| ClientGone),
            other => other.collect(None, &part),
        }
    }

    /// Edits a large response in its tenant's turn.
    fn edited<E>(&self, bytes: Bytes, edit: E) -> impl Future<Output = Bytes> + use<E>
    where
        E: FnOnce(&[u8]) -> Option<Vec<u8>> + Send + 'static,
    {
        let tenant = self.tenant.clone().unwrap_or_else(|| parse::NO_TENANT.clone());
        async move { parse::read(&tenant, &bytes, edit).await.map_or(bytes, Bytes::from) }
    }

    /// Ends a stream that cannot be completed. SDKs treat a regular end as success, so this sends the remaining
    /// events and then the error as an event, without `[DONE]`.
    pub(crate) async fn end_events(&mut self, mut events: Vec<u8>, error: &str) -> Result<(), ClientGone> {
        write_event(&mut events, None, error.as_bytes());
        self.write(events.into(), true).await
    }

    /// Translates a complete chat response if the request has another API.
    pub(crate) async fn translated(
        &mut self,
        tenant: &TenantName,
        chat: Bytes,
    ) -> Result<Bytes, BrokenResponse> {
        if let Some(Tap::Chat { recording, .. }) = self.tap.as_deref_mut() {
            recording.add(&chat);
        }
        if let Some(capture) = &self.capture {
            capture.add_whole(&chat);
        }
        let wants_output = self.wants_output();
        let Some(mut translation) = self.translation.take() else { return Ok(chat) };
        self.translated_bytes += chat.len();
        let translate = move |chat: &[u8]| {
            let response = translation.whole(chat);
            let output = (wants_output && response.is_ok()).then(|| translation.take_output()).flatten();
            (response, output, translation)
        };
        let (response, output, translation) = parse::read(tenant, &chat, translate).await;
        self.translation = Some(translation);
        let response = response?;
        // The translation keeps its items.
        self.count(2 * response.len());
        self.keep(output).await;
        Ok(response.into())
    }

    /// Translates a part of a stream in its tenant's turn. The events have about `bytes`.
    async fn translate_large(&mut self, chat: Bytes, bytes: usize) -> Bytes {
        let wants_output = self.wants_output();
        let Some(mut translation) = self.translation.take() else { return chat };
        let translate = move || {
            let events = translation.events(&chat);
            (events, wants_output.then(|| translation.take_output()).flatten(), translation)
        };
        let tenant = self.tenant.as_ref().unwrap_or(&parse::NO_TENANT);
        let (events, output, translation) = parse::in_turn(tenant, bytes, translate).await;
        self.translation = Some(translation);
        self.count(events.len() + output.as_ref().map_or(0, String::len));
        self.keep(output).await;
        events.into()
    }

    /// Counts a response that exists already.
    fn count(&mut self, bytes: usize) {
        if let Some(counted) = &mut self.counted {
            counted.set(bytes.saturating_sub(self.reserved_bytes).max(counted.bytes()));
        }
    }

    /// Sends a complete response as it is.
    pub(crate) async fn write_json(
        &mut self,
        status: u16,
        request_id: &str,
        headers: &[(&'static str, &str)],
        mut json: Bytes,
    ) -> Result<(), ClientGone> {
        if status == 200 && self.is_between_rounds() {
            return Ok(());
        }
        if self.tap.is_some() {
            let headers = headers.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
            self.held_end = Some(Box::new(HeldEnd::Whole { status, headers, json }));
            return Ok(());
        }
        if let Some(tier) = self.tier.filter(|_| status == 200) {
            json = Box::pin(self.edited(json, move |json| tier.named_in(json))).await;
        }
        match &mut self.destination {
            Destination::Client(client) => client.answer_json(status, request_id, headers, json).await,
            // A turn always streams, so this is an error.
            Destination::Turn(turn) => {
                turn.fail(status, &[headers, &[("x-request-id", request_id)]].concat(), &json);
                Ok(())
            }
            Destination::Memory(collected)
                if collected.body.is_empty() && json.len() <= COLLECTED_BYTES_MAX =>
            {
                // This copies nothing, unless the cache shares the bytes.
                **collected = Collected { status, body: json.into() };
                Ok(())
            }
            other => other.collect(Some(status), &json),
        }
    }

    /// Removes the tap, and sends the end of the response that it has held.
    pub(crate) async fn send_held_end(&mut self, request_id: &str) -> Result<(), ClientGone> {
        self.tap = None;
        match self.held_end.take().map(|end| *end) {
            Some(HeldEnd::LastPart(part)) => self.write(part, true).await,
            Some(HeldEnd::Whole { status, headers, json }) => {
                let headers = Vec::from_iter(headers.iter().map(|(name, value)| (*name, value.as_str())));
                self.write_json(status, request_id, &headers, json).await
            }
            None => Ok(()),
        }
    }

    /// Sends the error that has stopped the request; as an event, if the stream has begun.
    pub(crate) async fn reject(&mut self, stop: &Stop, request_id: &str) -> Result<(), ClientGone> {
        // An error is never cached, so it must not be held.
        self.tap = None;
        if let (Stop::Refused(Refusal::Blocked(_)), Some(translation)) = (stop, &mut self.translation) {
            translation.stop_renaming();
        }
        match stop {
            Stop::ClientGone => Err(ClientGone),
            Stop::Refused(refusal) if self.has_begun() => {
                self.end_events(Vec::new(), &refusal.to_client().1.to_json()).await
            }
            Stop::Refused(refusal) => self.refuse(refusal, request_id).await,
            Stop::Engine { body, .. } if self.has_begun() => {
                self.end_events(Vec::new(), &refusal::in_band(body)).await
            }
            Stop::Engine { status, body } => {
                let (status, body) = match self.reworded(*status, &ErrorObject::from_engine(body), request_id)
                {
                    Some((status, body)) => (status, body.into()),
                    None => (*status, refusal::whole(body.clone())),
                };
                self.write_json(status, request_id, self.has_effects.then_some(NO_RETRY).as_slice(), body)
                    .await
            }
        }
    }

    async fn refuse(&mut self, refusal: &Refusal, request_id: &str) -> Result<(), ClientGone> {
        let (status, error) = refusal.to_client();
        if let Refusal::OverLimit(over) = refusal {
            self.tell_limits(over.left);
        }
        let mut headers = Vec::new();
        let retry_after = refusal.retry_after().map(retry_after);
        if let Some([seconds, millis]) = &retry_after {
            headers.extend([("retry-after", seconds.as_str()), ("retry-after-ms", millis.as_str())]);
        }
        if let Some(allowed) = refusal.allowed_methods() {
            headers.push(("allow", allowed));
        }
        if let Refusal::BadUpgrade(_) = refusal {
            // RFC 6455 demands it if the version is wrong.
            headers.push(("sec-websocket-version", websocket::VERSION));
        }
        if self.has_effects || !refusal.retry_helps() {
            headers.push(NO_RETRY);
        } else if let Refusal::UnknownSigner { .. } = refusal {
            // Otherwise SDKs do not retry a 401.
            headers.push(("x-should-retry", "true"));
        }
        let (status, body) =
            self.reworded(status, &error, request_id).unwrap_or_else(|| (status, error.to_json()));
        self.write_json(status, request_id, &headers, body.into()).await
    }

    /// Status and body of an error, if this recipient needs another form or other names than clients of chats.
    fn reworded(&mut self, status: u16, error: &ErrorObject, request_id: &str) -> Option<(u16, String)> {
        let renamed = self.translation.as_ref().and_then(|translation| translation.renamed(error));
        match self.client().map(|client| client.api).unwrap_or(self.api) {
            Api::OpenAi => Some((status, renamed?.to_json())),
            Api::Anthropic => Some(openai::messages::error::translate(
                status,
                renamed.as_ref().unwrap_or(error),
                request_id,
            )),
        }
    }

    fn wants_output(&self) -> bool {
        self.keeper.is_some() || matches!(self.destination, Destination::Turn(_))
    }

    /// Keeps the items of a response that has just completed.
    async fn keep(&mut self, output: Option<String>) {
        let Some(mut output) = output else { return };
        let tenant = self.tenant.as_ref().unwrap_or(&parse::NO_TENANT);
        if let Destination::Turn(Turn { own: Some(own), .. }) = &mut self.destination {
            (own.output, output) =
                parse::work(tenant, output.len(), move || (Some(output.clone()), output)).await;
        }
        if let Some(keeper) = self.keeper.take() {
            Box::pin(keeper.keep(output)).await;
        }
    }
}

impl Destination<'_> {
    fn collect(&mut self, status: Option<u16>, part: &[u8]) -> Result<(), ClientGone> {
        let Self::Memory(collected) = self else { return Ok(()) };
        if collected.body.len() + part.len() > COLLECTED_BYTES_MAX {
            return Err(ClientGone);
        }
        collected.status = status.unwrap_or(collected.status);
        collected.body.extend_from_slice(part);
        Ok(())
    }
}

/// The time in seconds and in milliseconds, which SDKs prefer. It is rounded up, because a client that retries too
/// early is refused again.
fn retry_after(wait: Duration) -> [String; 2] {
    [1_000_000_000, 1_000_000].map(|unit| wait.as_nanos().div_ceil(unit).to_string())
}

const NO_RETRY: (&str, &str) = ("x-should-retry", "false");
/// Streams and responses that are passed through have no limit of their own.
pub(crate) const COLLECTED_BYTES_MAX: usize = 64 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_in_memory_is_bounded() {
        let (mut collected, part) = (Collected::default(), vec![0; COLLECTED_BYTES_MAX / 2]);
        let mut memory = Destination::Memory(&mut collected);
        let written = [&part[..], &part, &[0]].map(|part| memory.collect(None, part));
        assert_eq!((written, collected.body.len()), ([Ok(()), Ok(()), Err(ClientGone)], COLLECTED_BYTES_MAX));
    }

    fn tapped(collected: &mut Collected) -> Recipient<'_> {
        let mut recipient = Recipient::new(Destination::Memory(collected));
        recipient.tap = Some(Box::new(Tap::Chat { recording: Box::default(), adjusted: String::new() }));
        recipient
    }

    fn received(recipient: &Recipient<'_>) -> String {
        let Destination::Memory(collected) = &recipient.destination else { unreachable!() };
        String::from_utf8_lossy(&collected.body).into_owned()
    }

    #[tokio::test]
    async fn a_tap_holds_the_end_of_a_response_but_no_error() {
        let mut collected = Collected::default();
        let mut stream = tapped(&mut collected);
        stream.write("first ".into(), false).await.unwrap();
        stream.write("last".into(), true).await.unwrap();
        assert_eq!(received(&stream), "first ");
        stream.send_held_end("id").await.unwrap();
        assert_eq!(received(&stream), "first last");

        let mut collected = Collected::default();
        let mut whole = tapped(&mut collected);
        whole.write_json(200, "id", &[], "{}".into()).await.unwrap();
        assert_eq!(received(&whole), "");
        whole.send_held_end("id").await.unwrap();
        assert_eq!(received(&whole), "{}");

        let mut collected = Collected::default();
        let mut failed = tapped(&mut collected);
        let stop = Stop::Engine { status: 400, body: r#"{"error": {"message": "too long"}}"#.into() };
        failed.reject(&stop, "id").await.unwrap();
        assert!(received(&failed).contains("too long"));
    }

    #[test]
    fn retry_after_is_rounded_up() {
        let headers = |millis| retry_after(Duration::from_millis(millis));
        assert_eq!(headers(1900), ["2", "1900"]);
        assert_eq!(headers(2000), ["2", "2000"]);
        assert_eq!(retry_after(Duration::from_micros(1_000_001)), ["2", "1001"]);
    }
}
