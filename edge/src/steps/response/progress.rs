//! The response that the client gets, assembled from one or more streams.

use crate::base::outcome::NotResumable;
use crate::base::servers::Run;
use crate::steps::response::resume_buffer::ResumeState;
use crate::steps::response::stream::Batch;
use openai::chunk::{CHAT_CHUNK, TEXT_COMPLETION};
use openai::sse::{self, DONE};
use openai::{Assembler, BrokenResponse, ChatChunk, CompletionChunk, Endpoint, Usage};
use serde::Deserialize;
use serde_json::Value;
use std::borrow::Cow;
use std::sync::Arc;
use std::time::{Duration, Instant};
use stock::Transcript;
use types::StreamPosition;

pub(crate) struct Progress {
    endpoint: Endpoint,
    include_usage: bool,
    position: StreamPosition,
    prompt_tokens: u64,
    is_prompt_estimated: bool,
    is_output_estimated: bool,
    cached_tokens: u64,
    witness: Option<u64>,
    /// What another node would need to continue the response.
    kept: Result<ResumeState, NotResumable>,
    /// For a server without an agent, `kept` only reserves the memory of this.
    transcript: Option<Box<KeptTranscript>>,
    form: Form,
    /// The chunk with the first `finish_reason`.
    finish: Option<Vec<u8>>,
    /// Whether the response is complete after that chunk, so that the edge can write the rest itself.
    finishes_alone: bool,
    has_usage: bool,
    /// False for servers without an agent, whose streams come with the usage that is billed.
    writes_usage: bool,
    is_complete: bool,
    joins: Joins,
}

struct KeptTranscript {
    origin: Origin,
    transcript: Transcript,
    reserved_bytes: usize,
}

/// The server without an agent that began a response.
#[derive(Debug, Clone)]
pub(crate) struct Origin {
    pub(crate) run: Arc<Run>,
    pub(crate) weights: u64,
    pub(crate) began: Instant,
}

/// What the client has received, including the events that wait to be written.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Delivered {
    pub(crate) prompt_tokens: u64,
    /// No server has counted the tokens of the prompt.
    pub(crate) is_prompt_estimated: bool,
    /// The same for the tokens of the response.
    pub(crate) is_output_estimated: bool,
    /// Prompt tokens that the engine reports as cached.
    pub(crate) cached_tokens: u64,
    pub(crate) completion_tokens: u64,
    /// The tokens that the agent of the last stream counted. After a resume, they only cover that stream.
    pub(crate) witness: Option<u64>,
    pub(crate) joins: Joins,
}

/// How often a response was resumed, and how long the client had to wait for that.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Joins {
    pub(crate) count: u32,
    pub(crate) exactness: Option<Exactness>,
    /// The longest time without events because of a resume.
    pub(crate) longest_gap: Duration,
    /// The longest time that a resume was expected to wait in the queue.
    pub(crate) expected_gap: Duration,
}

/// Whether a resumed response has the same tokens as the original would have had.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Exactness {
    /// The tokens so far are proven to be the same, and the engines are configured alike.
    Exact,
    /// Only the text so far is known to be the same, or the engines differ in their configuration.
    Approximate,
}

/// The form in which the client gets the response.
enum Form {
    /// A stream. Holds the events that wait to be written.
    Events(Vec<u8>),
    /// A whole response, assembled from events.
    Whole(Box<Assembler>),
    /// A whole response that the server sent as such.
    Json(Vec<u8>),
}

impl Progress {
    pub(crate) fn streamed(
        endpoint: Endpoint,
        include_usage: bool,
        start: StreamPosition,
        prompt_tokens: u64,
        kept: Result<ResumeState, NotResumable>,
    ) -> Self {
        Self {
            endpoint,
            include_usage,
            position: start,
            prompt_tokens,
            is_prompt_estimated: false,
            is_output_estimated: false,
            cached_tokens: 0,
            witness: None,
            kept,
            transcript: None,
            form: Form::Events(Vec::new()),
            finish: None,
            finishes_alone: false,
            has_usage: false,
            writes_usage: true,
            is_complete: false,
            joins: Joins::default(),
        }
    }

    /// Assembles a whole response from events.
    pub(crate) fn whole(
        endpoint: Endpoint,
        start: StreamPosition,
        prompt_tokens: u64,
        kept: Result<ResumeState, NotResumable>,
    ) -> Self {
        let form = Form::Whole(Box::new(Assembler::new(endpoint)));
        Self { form, ..Self::streamed(endpoint, false, start, prompt_tokens, kept) }
    }

    /// Passes on a whole response that the server sends as such.
    pub(crate) fn json(endpoint: Endpoint, start: StreamPosition, prompt_tokens: u64) -> Self {
        let form = Form::Json(Vec::new());
        Self { form, ..Self::streamed(endpoint, false, start, prompt_tokens, Err(NotResumable::Plain)) }
    }

    /// Makes this the response of a server without an agent. With an `origin`, another server can continue it.
    pub(crate) fn on_server(self, origin: Option<Origin>) -> Self {
        let kept = |origin| {
            Box::new(KeptTranscript { origin, transcript: Transcript::default(), reserved_bytes: 0 })
        };
        Self {
            transcript: origin.filter(|_| self.kept.is_ok()).map(kept),
            is_prompt_estimated: true,
            writes_usage: false,
            ..self
        }
    }

    /// Sets whether the edge can complete the response itself after a `finish_reason`. This needs a single choice from
    /// a known engine: with several choices, the others may still continue, and other servers may send a reason early.
    pub(crate) fn finishing_alone(self, finishes_alone: bool) -> Self {
        Self { finishes_alone, ..self }
    }

    /// The bytes of a server that wait to be written.
    pub(crate) fn unsent(&self) -> &[u8] {
        match &self.form {
            Form::Events(bytes) | Form::Json(bytes) => bytes,
            Form::Whole(_) => &[],
        }
    }

    /// Adds events from a stream. Returns the reason if the response can no longer be resumed because of them.
    pub(crate) fn take(&mut self, batch: Batch) -> Result<Option<NotResumable>, BrokenResponse> {
        let Batch {
            position,
            token_ids,
            mut events,
            prompt_tokens,
            cached_tokens,
            is_estimated,
            witness,
            finish_at,
        } = batch;
        if let Form::Json(json) = &mut self.form {
            append(json, std::mem::take(&mut events));
        }
        self.is_prompt_estimated &= prompt_tokens.is_none();
        self.is_output_estimated = is_estimated;
        self.prompt_tokens = prompt_tokens.unwrap_or(self.prompt_tokens);
        self.cached_tokens = cached_tokens.max(self.cached_tokens);
        self.witness = witness.or(self.witness);
        if let Form::Whole(response) = &mut self.form {
            data_of(&events).try_for_each(|data| response.add(data))?;
        }
        self.position = position;
        let no_more = self.keep(&token_ids).err();
        if let Some(reason) = no_more {
            (self.kept, self.transcript) = (Err(reason), None);
        }
        let after_finish = match (finish_at, &self.finish) {
            (Some(at), None) => {
                self.finish = data_of(&events[at..]).next().map(<[u8]>::to_vec);
                data_of(&events[at..]).nth(1).is_some()
            }
            (_, Some(_)) => !events.is_empty(),
            (None, None) => false,
        };
        self.has_usage |= after_finish;
        if let Form::Events(waiting) = &mut self.form {
            let is_last = self.has_usage || (self.finish.is_some() && !self.include_usage);
            if is_last && self.joins.exactness == Some(Exactness::Approximate) {
                mark_approximate(&mut events);
            }
            append(waiting, events);
        }
        Ok(no_more)
    }

    /// Keeps the new ids of an agent, or reserves the memory that the transcript has grown by.
    fn keep(&mut self, token_ids: &[u32]) -> Result<(), NotResumable> {
        let Ok(kept) = &mut self.kept else { return Ok(()) };
        let Some(KeptTranscript { transcript, reserved_bytes, .. }) = self.transcript.as_deref_mut() else {
            return kept.add(token_ids).map_err(|_| NotResumable::Buffer);
        };
        if let more @ 1.. = transcript.bytes().saturating_sub(*reserved_bytes) {
            *reserved_bytes += more;
            kept.hold(more).map_err(|_| NotResumable::Buffer)?;
        }
        if transcript.is_complete() { Ok(()) } else { Err(NotResumable::Plain) }
    }

    /// What a server without an agent needs to continue the response.
    pub(crate) fn transcript(&self) -> Option<(&Origin, &Transcript)> {
        self.transcript.as_ref().map(|kept| (&kept.origin, &kept.transcript))
    }

    pub(crate) fn transcript_mut(&mut self) -> Option<&mut Transcript> {
        self.transcript.as_mut().map(|kept| &mut kept.transcript)
    }

    /// Records that another stream continues the response.
    pub(crate) fn joined(
        &mut self,
        start: StreamPosition,
        exactness: Exactness,
        gap: Duration,
        expected: Duration,
    ) {
        self.position = start;
        self.witness = None;
        self.joins.count += 1;
        self.joins.exactness = self.joins.exactness.max(Some(exactness));
        self.joins.longest_gap = self.joins.longest_gap.max(gap);
        self.joins.expected_gap = expected;
    }

    /// Completes the response after its last token. The edge can write the usage and `[DONE]` itself if they are
    /// missing.
    pub(crate) fn finish(&mut self) {
        let is_owed = self.include_usage && !self.has_usage && self.writes_usage;
        if let (true, Form::Events(events), Some(finish)) = (is_owed, &mut self.form, &self.finish) {
            let usage =
                Usage::new(self.prompt_tokens, self.position.position()).with_cached(self.cached_tokens);
            if let Some(mut data) = usage_chunk(self.endpoint, finish, usage) {
                if self.joins.exactness == Some(Exactness::Approximate) {
                    data.pop();
                    data.extend_from_slice(APPROXIMATE);
                }
                sse::write_event(events, None, &data);
                self.has_usage = true;
            }
        }
        if let Form::Events(events) = &mut self.form {
            if let Some(exactness) = self.joins.exactness {
                sse::write_comment(events, &format_args!("rhumb-resume {exactness}"));
            }
            sse::write_event(events, None, DONE);
        }
        self.is_complete = true;
    }

    /// Whether the last token has arrived, so that the edge can complete the response without an engine.
    pub(crate) fn has_finished(&self) -> bool {
        self.finishes_alone && self.finish.is_some()
    }

    /// Whether it has ended for its length.
    pub(crate) fn has_run_out(&self) -> bool {
        let last = if let Form::Json(json) = &self.form { Some(json) } else { self.finish.as_ref() };
        let last: Value = last.and_then(|json| serde_json::from_slice(json).ok()).unwrap_or_default();
        last["choices"][0]["finish_reason"] == "length"
    }

    /// Whether nothing more follows.
    pub(crate) fn is_complete(&self) -> bool {
        self.is_complete
    }

    pub(crate) fn position(&self) -> StreamPosition {
        self.position
    }

    pub(crate) fn completion_tokens(&self) -> u64 {
        self.position.position()
    }

    pub(crate) fn kept(&self) -> Result<&ResumeState, NotResumable> {
        self.kept.as_ref().map_err(|reason| *reason)
    }

    pub(crate) fn delivered(&self) -> Delivered {
        let Self {
            prompt_tokens,
            is_prompt_estimated,
            is_output_estimated,
            cached_tokens,
            witness,
            joins,
            ..
        } = *self;
        let completion_tokens = self.completion_tokens();
        Delivered {
            prompt_tokens,
            is_prompt_estimated,
            is_output_estimated,
            cached_tokens,
            completion_tokens,
            witness,
            joins,
        }
    }

    /// Returns the events that wait to be written to the client.
    pub(crate) fn take_events(&mut self) -> Vec<u8> {
        match &mut self.form {
            Form::Events(events) => std::mem::take(events),
            Form::Whole(_) | Form::Json(_) => Vec::new(),
        }
    }

    /// The size of a whole response so far.
    pub(crate) fn whole_bytes(&self) -> usize {
        match &self.form {
            Form::Whole(response) => response.bytes(),
            Form::Json(json) => json.len(),
            Form::Events(_) => 0,
        }
    }

    /// The JSON of the whole response.
    pub(crate) fn into_whole(self) -> Result<Vec<u8>, BrokenResponse> {
        let usage = Usage::new(self.prompt_tokens, self.position.position()).with_cached(self.cached_tokens);
        match self.form {
            Form::Whole(response) => response.finish(usage).map(String::into_bytes),
            Form::Json(json) => Ok(json),
            Form::Events(_) => Err(BrokenResponse::Unfinished),
        }
    }
}

types::text_enum! { Exactness {
    Exact: "exact",
    Approximate: "approximate",
} }

/// Usually nothing is waiting, and nothing has to be copied.
fn append(waiting: &mut Vec<u8>, more: Vec<u8>) {
    if waiting.is_empty() { *waiting = more } else { waiting.extend(more) }
}

/// The data of events. The edge wrote them itself, so the data of each is one line.
pub(crate) fn data_of(events: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut begin = 0;
    memchr::memchr_iter(b'\n', events).chain([events.len()]).filter_map(move |end| {
        let line = &events[begin..end];
        begin = end + 1;
        line.strip_prefix(b"data: ")
    })
}

/// Marks the last chunk, because the response may differ from the original after a resume.
fn mark_approximate(events: &mut Vec<u8>) {
    if let Some(end) = events.len().checked_sub(b"}\n\n".len()).filter(|end| events[*end..] == *b"}\n\n") {
        events.truncate(end);
        events.extend_from_slice(APPROXIMATE);
        events.extend_from_slice(b"\n\n");
    }
}

/// A chunk with the usage and the id of the response. Returns `None` if the chunk before it cannot be parsed.
fn usage_chunk(endpoint: Endpoint, finish: &[u8], usage: Usage) -> Option<Vec<u8>> {
    #[derive(Deserialize)]
    struct Named<'a> {
        #[serde(borrow)]
        id: Cow<'a, str>,
        created: u64,
        #[serde(borrow)]
        model: Cow<'a, str>,
    }
    let Named { id, created, model } = serde_json::from_slice(finish).ok()?;
    let (id, model, usage) = (&*id, &*model, Some(Some(usage)));
    let json = match endpoint {
        Endpoint::Chat => serde_json::to_vec(&ChatChunk {
            id,
            object: CHAT_CHUNK,
            created,
            model,
            choices: Vec::new(),
            usage,
        }),
        Endpoint::Completions => serde_json::to_vec(&CompletionChunk {
            id,
            object: TEXT_COMPLETION,
            created,
            model,
            choices: Vec::new(),
            usage,
        }),
    };
    json.ok()
}

/// Replaces the last brace of a chunk.
const APPROXIMATE: &[u8] = br#","rhumb":{"resume":"approximate"}}"#;

#[cfg(test)]
mod tests {
    use super::*;
    use types::PrefixHash;

    #[test]
    fn a_response_with_an_approximate_resume_is_marked_at_its_end() {
        let start = StreamPosition::start(PrefixHash::from_prompt(&[]));
        let mut progress = Progress::streamed(Endpoint::Chat, true, start, 3, Err(NotResumable::Policy));
        let last = r#"{"id":"x","created":1,"model":"m","choices":[{"index":0,"finish_reason":"stop"}]}"#;
        let events = format!("data: {last}\n\n").into_bytes();
        let batch = Batch { events, finish_at: Some(0), ..Batch::at(start) };
        progress.take(batch).unwrap();
        for exactness in [Exactness::Approximate, Exactness::Exact] {
            progress.joined(start, exactness, Duration::ZERO, Duration::ZERO);
        }
        progress.finish();
        let events = String::from_utf8(progress.take_events()).unwrap();
        let end = r#""rhumb":{"resume":"approximate"}}"#.to_owned()
            + "\n\n: rhumb-resume approximate\n\ndata: [DONE]\n\n";
        assert!(events.contains(r#""usage":{"#) && events.ends_with(&end), "{events}");
    }
}
