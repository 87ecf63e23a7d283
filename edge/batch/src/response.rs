//! A background response, which is a [job](crate::job) of one line.
//!
//! Each entry has the next [`Events`], and what another edge needs to continue after them. Clients get only events that are
//! in an entry, so a takeover cannot contradict them.

use crate::job::{State, Status};
use openai::BadRequest;
use openai::hosted::Offer;
use openai::responses::{Background, Earlier, ResponsesRequest};
use openai::translate::Translated;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use types::intent::Limits;
use types::{StoredId, UnixMs};

/// What its order says about it. Like all types here, this is a stored form. Fields may be added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    /// With one, it has the class and the price of a batch.
    pub window: Option<Duration>,
    pub is_streamed: bool,
    pub is_stored: bool,
    /// The size of its [`Input`].
    pub bytes: usize,
    pub opening: Events,
    /// All limits of its subject. With a window, only those of a batch apply.
    pub subject_limits: Option<Limits>,
    pub cache_control: Option<String>,
    /// How long its tenant kept files when it was created.
    pub keep: Option<Duration>,
}

/// A background response that has been read, and is not stored yet.
pub struct NewResponse {
    pub id: StoredId,
    pub terms: Terms,
    /// Its [`Input`], as JSON.
    pub input: Vec<u8>,
    /// Its conversation, if later requests may continue it.
    pub items: Option<String>,
}

/// Its request, with the earlier responses that this refers to. So it needs no voter later.
#[derive(Debug, Serialize, Deserialize)]
pub struct Input {
    body: String,
    inputs: BTreeMap<String, String>,
    outputs: BTreeMap<String, String>,
    /// Takes the place of `body` if hosted tools are a part of its chat. An edge from before cluster version 32 would run the
    /// response without them. It cannot read an empty body, and so leaves the response to a newer one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    hosted: Option<HostedInput>,
}

#[derive(Debug, Serialize, Deserialize)]
struct HostedInput {
    body: String,
    offer: Offer,
}

/// What one entry adds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    pub events: Events,
    /// Only runners read this.
    pub checkpoint: Value,
}

/// Consecutive events, as clients get them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Events {
    /// The `sequence_number` of the first.
    first: u64,
    text: String,
}

impl Terms {
    /// How long it waits for an engine to begin.
    pub fn wait_max(&self) -> Duration {
        self.window.unwrap_or(WAIT_MAX)
    }

    /// When it is gone, if its tenant keeps files for this long. It has an hour to end after its time to begin.
    pub fn until(&self, id: &StoredId, state: &State, keep: Duration) -> UnixMs {
        let at_first = id.created() + keep.max(self.wait_max() + RUN_TIME);
        self.until_after(state).map_or(at_first, |until| until.min(at_first))
    }

    /// When it is gone at the latest, once it has ended.
    pub fn until_after(&self, state: &State) -> Option<UnixMs> {
        let ended = state.times.get(&state.status).filter(|_| state.status.has_ended())?;
        Some(*ended + if self.is_stored { self.keep? } else { UNSTORED_KEPT })
    }

    /// The same for one that has begun, and has lost its engine.
    pub fn pause_max(&self) -> Duration {
        self.window.unwrap_or(PAUSE_MAX)
    }

    /// Its last event, for an edge that does not have its input. It fails with `error` unless it is being cancelled.
    pub fn last_without_input(&self, state: &State, (code, message): (&str, &str)) -> Part {
        let (status, error) = match state.status {
            Status::Cancelling => ("cancelled", Value::Null),
            _ => ("failed", json!({"code": code, "message": message})),
        };
        let (mut response, first) =
            (self.opening.response().unwrap_or_default(), state.events.max(self.opening.next()));
        if let Some(fields) = response.as_object_mut() {
            fields.extend([("status".into(), status.into()), ("error".into(), error)]);
        }
        // The API has no event of its own for a cancellation.
        let kind = if state.status == Status::Cancelling { "response.incomplete" } else { "response.failed" };
        let event = json!({"type": kind, "sequence_number": first, "response": response});
        Part {
            events: Events { first, text: format!("event: {kind}\ndata: {event}{END}") },
            checkpoint: Value::Null,
        }
    }

    /// A cancellation shows only once the runner has ended the response, which may have completed it instead.
    pub fn for_client(&self, state: &State) -> Value {
        let last = state.part.as_ref().filter(|_| state.status.has_ended());
        last.and_then(|part| part.events.response()).unwrap_or_else(|| {
            let mut response = self.opening.response().unwrap_or_default();
            if let (Some(status), true) =
                (response.get_mut("status"), state.times.contains_key(&Status::InProgress))
            {
                *status = "in_progress".into();
            }
            response
        })
    }
}

impl NewResponse {
    /// Returns its chat too. Its terms still lack what only its request's head says.
    pub fn parse(
        body: &[u8],
        id: StoredId,
        earlier: &Earlier,
        offer: Option<&Offer>,
    ) -> Result<(Self, Translated), BadRequest> {
        let Background { request, is_streamed, window, opening, .. } = parse(body, &id, earlier, offer)?;
        let is_same_without = || {
            parse(body, &id, earlier, None)
                .is_ok_and(|plain| plain.request.translated.chat == request.translated.chat)
        };
        let offer = offer.filter(|offer| !offer.is_empty() || !is_same_without());
        let ResponsesRequest { translated, input_to_keep, is_stored } = request;
        let terms = Terms {
            window,
            is_streamed,
            is_stored,
            bytes: body.len() + earlier.bytes() + offer.map_or(0, Offer::bytes),
            opening: Events::new(0, &opening),
            subject_limits: None,
            cache_control: None,
            keep: None,
        };
        let input =
            serde_json::to_vec(&Input::new(body, earlier, offer)).expect("the keys of its maps are text");
        Ok((Self { id, terms, input, items: input_to_keep }, translated))
    }

    /// What it takes before it runs.
    pub fn bytes(&self) -> usize {
        self.input.len() + self.items.as_ref().map_or(0, String::len) + self.terms.opening.bytes()
    }
}

impl Input {
    pub fn bytes(&self) -> usize {
        let hosted = self.hosted.as_ref().map_or(0, |hosted| hosted.body.len() + hosted.offer.bytes());
        hosted
            + self
                .inputs
                .values()
                .chain(self.outputs.values())
                .chain([&self.body])
                .map(String::len)
                .sum::<usize>()
    }

    pub fn offer(&self) -> Option<&Offer> {
        Some(&self.hosted.as_ref()?.offer)
    }

    fn new(body: &[u8], Earlier { inputs, outputs }: &Earlier, offer: Option<&Offer>) -> Self {
        let text = |json: &[u8]| String::from_utf8_lossy(json).into_owned();
        let [inputs, outputs] =
            [inputs, outputs].map(|lists| lists.iter().map(|(id, json)| (id.clone(), text(json))).collect());
        let hosted = offer.map(|offer| HostedInput { body: text(body), offer: offer.clone() });
        Self { body: if hosted.is_some() { String::new() } else { text(body) }, inputs, outputs, hosted }
    }

    pub fn parse(self, id: &StoredId) -> Result<Background, BadRequest> {
        let [inputs, outputs] = [self.inputs, self.outputs]
            .map(|lists| lists.into_iter().map(|(id, json)| (id, json.into())).collect());
        let (body, offer) = self.hosted.map_or((self.body, None), |hosted| (hosted.body, Some(hosted.offer)));
        parse(body.as_bytes(), id, &Earlier { inputs, outputs }, offer.as_ref())
    }
}

impl Events {
    /// Leaves out the comments of a translated stream.
    pub fn new(first: u64, stream: &[u8]) -> Self {
        let stream = String::from_utf8_lossy(stream);
        Self { first, text: stream.split_inclusive(END).filter(|event| !event.starts_with(':')).collect() }
    }

    pub fn bytes(&self) -> usize {
        self.text.len()
    }

    /// The `sequence_number` that follows.
    pub fn next(&self) -> u64 {
        self.first + memchr::memmem::find_iter(self.text.as_bytes(), END).count() as u64
    }

    /// The events with at least this `sequence_number`.
    pub fn starting_at(&self, number: u64) -> &str {
        let before = usize::try_from(number.saturating_sub(self.first)).unwrap_or(usize::MAX);
        &self.text[self.text.split_inclusive(END).take(before).map(str::len).sum()..]
    }

    /// The response as the last event that has it shows it.
    fn response(&self) -> Option<Value> {
        let mut data = self.text.rsplit('\n').filter_map(|line| line.strip_prefix("data: "));
        data.find_map(|event| Some(serde_json::from_str::<Value>(event).ok()?.get_mut("response")?.take()))
    }
}

fn parse(
    body: &[u8],
    id: &StoredId,
    earlier: &Earlier,
    offer: Option<&Offer>,
) -> Result<Background, BadRequest> {
    ResponsesRequest::parse_background(body, &id.to_string(), id.created().0 / 1000, earlier, offer)
}

pub fn parse_id(text: &str) -> Option<StoredId> {
    text.strip_prefix(PREFIX)?.parse().ok()
}

pub const PREFIX: &str = "resp_";
/// Those of a tenant in one store that have not ended.
pub const ACTIVE_MAX: usize = 1_000;
/// With `store: false`, its client has this long after the end to read it.
const UNSTORED_KEPT: Duration = Duration::from_mins(10);
const WAIT_MAX: Duration = Duration::from_hours(1);
const RUN_TIME: Duration = Duration::from_hours(1);
const PAUSE_MAX: Duration = Duration::from_mins(10);
const END: &str = "\n\n";
