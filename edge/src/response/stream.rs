//! Reads the answer of one attempt. Agents annotate their streams: each event has an id that proves that it continues
//! the answer. The annotations are checked and removed here. Servers without an agent send a plain stream or a whole
//! answer.

use crate::network::upstream::{Upstream, UpstreamError};
use crate::response::plain_stream::Counted;
use crate::servers::Server;
use memchr::memmem::Finder;
use openai::sse::{self, DONE, Event};
use routing::Outcome;
use std::sync::{Arc, LazyLock};
use stock::adapt::with_model;
use stock::{Audience, Differs, Reader, Transcript};
use types::header::{FAILURE_COMMENT, LOAD_COMMENT, WITNESS_COMMENT};
use types::{EventId, Failure, LoadFrame, ModelName, PrefixHash, StreamBroken, StreamPosition};

pub(crate) struct Stream {
    upstream: Upstream,
    kind: Kind,
    batch: Batch,
    is_done: bool,
    last_load: Option<LoadFrame>,
    /// The failure that the node reported. No more events follow.
    reported: Option<Failure>,
    /// `None` for an agent.
    server: Option<Arc<Server>>,
    /// The name to put into each chunk, if the server has another one for the model.
    model: Option<ModelName>,
}

/// The kind of answer, and how far it has been read.
pub(crate) enum Kind {
    /// A stream from an agent. The ids of its events prove that none is missing.
    Proven(StreamPosition),
    /// A stream from a known engine without an agent. Another server can continue it.
    Stock(Counted, Box<Reader>),
    /// A stream from any other server.
    Counted(Counted),
    /// A whole answer from a server without an agent.
    Json(Counted, Vec<u8>),
}

/// Checked events that the delivery has not taken over yet.
pub(crate) struct Batch {
    /// The position after these events.
    pub(crate) position: StreamPosition,
    pub(crate) token_ids: Vec<u32>,
    /// The events without annotations, as the client gets them.
    pub(crate) events: Vec<u8>,
    /// Set if the server reported a better number than the head.
    pub(crate) prompt_tokens: Option<u64>,
    pub(crate) cached_tokens: u64,
    /// The position counts chunks, because the server has not counted tokens.
    pub(crate) is_estimated: bool,
    /// The number of tokens that the agent counted in this stream. It comes at the end.
    pub(crate) witness: Option<u64>,
    /// The offset in `events` of the event with the `finish_reason`.
    pub(crate) finish_at: Option<usize>,
}

/// Why a stream broke after it had begun.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StreamError {
    #[error(transparent)]
    Upstream(#[from] UpstreamError),
    #[error("an event does not continue the stream")]
    Chain(#[from] StreamBroken),
    #[error(transparent)]
    Differs(#[from] Differs),
    #[error("an event has no id")]
    NoId,
    #[error("the node reported {0}")]
    Reported(Failure),
    #[error("the engine reported an error")]
    EngineError,
    #[error("the server reported status {0}")]
    NotServed(u16),
    /// The request is at fault, not the server.
    #[error("the server refused the request with status {status}")]
    Refused { status: u16, body: Vec<u8> },
    #[error("the answer does not have the format of the OpenAI API")]
    WrongFormat,
    #[error("the answer is longer than {JSON_BYTES_MAX} bytes")]
    TooLong,
}

impl StreamError {
    /// Whether the node itself reported the failure. Another replica of the node may then continue the answer.
    pub(crate) fn is_from_node(&self) -> bool {
        match self {
            Self::Upstream(error) => error.is_from_node(),
            Self::EngineError | Self::NotServed(_) | Self::Refused { .. } | Self::Reported(_) => true,
            Self::Chain(_) | Self::Differs(_) | Self::NoId | Self::WrongFormat | Self::TooLong => false,
        }
    }

    /// Whether a healthy node preempted the answer for a request of a higher class.
    pub(crate) fn is_preemption(&self) -> bool {
        matches!(self, Self::Reported(Failure::Preempted))
    }

    /// What the error means for the health of the node.
    pub(crate) fn outcome(&self) -> Outcome {
        match self {
            Self::Reported(failure) if !failure.is_fault() => Outcome::Unknown,
            Self::Differs(_) | Self::NotServed(_) | Self::Refused { .. } => Outcome::Unknown,
            _ => Outcome::Failed,
        }
    }
}

impl Stream {
    pub(crate) fn new(upstream: Upstream, kind: Kind) -> Self {
        let batch = Batch::at(kind.start());
        Self {
            upstream,
            kind,
            batch,
            is_done: false,
            last_load: None,
            reported: None,
            server: None,
            model: None,
        }
    }

    pub(crate) fn of_server(
        upstream: Upstream,
        mut kind: Kind,
        server: Arc<Server>,
        model: &ModelName,
    ) -> Self {
        let model = server.config.served_as.contains_key(model).then(|| model.clone());
        if let (Kind::Stock(_, reader), Some(model)) = (&mut kind, &model) {
            reader.rename_model(model.as_str());
        }
        Self { server: Some(server), model, ..Self::new(upstream, kind) }
    }

    /// Waits until at least one more event has been read, or the stream is complete. Comments do not end the wait.
    pub(crate) async fn advance(&mut self) -> Result<(), StreamError> {
        if let Kind::Json(..) = self.kind {
            return self.take_up_json().await;
        }
        while !self.take_up_events()? {
            if !self.upstream.read_events().await? {
                return Err(UpstreamError::EndedEarly.into());
            }
        }
        Ok(())
    }

    /// Whether the end of the answer has been read.
    pub(crate) fn is_done(&self) -> bool {
        self.is_done
    }

    /// The load that the node reported last.
    pub(crate) fn last_load(&self) -> Option<LoadFrame> {
        self.last_load
    }

    /// Returns the events since the last call, and adds them to the transcript if the answer has one.
    pub(crate) fn take(&mut self, transcript: Option<&mut Transcript>) -> Batch {
        if let Kind::Stock(_, reader) = &mut self.kind {
            reader.commit(transcript);
        }
        let next = Batch::at(self.batch.position);
        std::mem::replace(&mut self.batch, next)
    }

    pub(crate) async fn close(&mut self) {
        self.upstream.close().await;
    }

    pub(crate) fn into_upstream(self) -> Upstream {
        self.upstream
    }

    fn take_up_events(&mut self) -> Result<bool, StreamError> {
        let mut advanced = false;
        while !self.is_done && self.reported.is_none() {
            let Some(event) = self.upstream.events().next_event() else { break };
            let Event { id, data, comment } = event;
            if let Some(frame) = comment.and_then(load_of_comment) {
                self.last_load = Some(frame);
            }
            if matches!(self.kind, Kind::Proven(_)) {
                self.reported = comment.and_then(failure_of_comment);
                self.batch.witness = comment.and_then(witness_of_comment).or(self.batch.witness);
            }
            let Some(data) = data else { continue };
            let is_done = data == DONE;
            let read = match &mut self.kind {
                Kind::Stock(counted, reader) => self.batch.read_stock(reader, counted, data),
                _ if is_done => Ok(true),
                Kind::Proven(_) => {
                    self.batch.prove(id, data).map(|()| true).inspect(|_| self.batch.add(data))
                }
                Kind::Counted(counted) | Kind::Json(counted, _) => counted.chunk(data).inspect(|_| {
                    let renamed = self.model.as_ref().and_then(|model| with_model(data, model.as_str()));
                    self.batch.count(counted);
                    self.batch.add(renamed.as_deref().unwrap_or(data));
                }),
            };
            match (&self.server, &read) {
                (Some(server), Ok(true)) => server.note_output(),
                (Some(server), Ok(false)) if self.kind.is_replaying() => server.note_output(),
                (Some(server), Err(StreamError::EngineError)) => drop(server.note_error(500, data)),
                _ => {}
            }
            advanced |= read? || is_done;
            self.is_done = is_done;
        }
        // Events before the failure are delivered first.
        match self.reported {
            Some(failure) if !advanced => Err(StreamError::Reported(failure)),
            _ => Ok(advanced),
        }
    }

    async fn take_up_json(&mut self) -> Result<(), StreamError> {
        let Kind::Json(counted, json) = &mut self.kind else { return Ok(()) };
        if self.upstream.read_more(json).await? {
            return if json.len() <= JSON_BYTES_MAX { Ok(()) } else { Err(StreamError::TooLong) };
        }
        counted.whole(json)?;
        let renamed = self.model.as_ref().and_then(|model| with_model(json, model.as_str()));
        self.batch.events = renamed.unwrap_or_else(|| std::mem::take(json));
        self.batch.count(counted);
        self.is_done = true;
        Ok(())
    }
}

impl Batch {
    pub(crate) fn at(position: StreamPosition) -> Self {
        let (token_ids, events) = (Vec::new(), Vec::new());
        let (prompt_tokens, witness, finish_at) = (None, None, None);
        Self {
            position,
            token_ids,
            events,
            prompt_tokens,
            cached_tokens: 0,
            is_estimated: false,
            witness,
            finish_at,
        }
    }

    fn prove(&mut self, id: Option<&[u8]>, data: &[u8]) -> Result<(), StreamError> {
        let Some(id) = id else {
            let is_error = data.starts_with(b"{\"error\"");
            return Err(if is_error { StreamError::EngineError } else { StreamError::NoId });
        };
        let id: EventId =
            std::str::from_utf8(id).map_err(|_| StreamBroken::Malformed).and_then(str::parse)?;
        self.position.accept(&id)?;
        self.token_ids.extend_from_slice(&id.token_ids);
        Ok(())
    }

    /// Adds an event of a stock engine. Returns whether it had a token for the client.
    fn read_stock(
        &mut self,
        reader: &mut Reader,
        counted: &mut Counted,
        data: &[u8],
    ) -> Result<bool, StreamError> {
        let (before, mut has_content) = (reader.completion_tokens(), false);
        let emit = |chunk: &str, audience| {
            has_content |= counted.chunk(chunk.as_bytes())?;
            if audience == Audience::Client {
                self.add(chunk.as_bytes());
            }
            Ok::<_, StreamError>(())
        };
        if data == DONE { reader.end(emit) } else { reader.read(data, emit) }?;
        counted.ids(reader.prompt_tokens(), reader.completion_tokens());
        self.count(counted);
        Ok(reader.has_caught_up() && (has_content || reader.completion_tokens() > before))
    }

    fn count(&mut self, counted: &Counted) {
        self.position = counted_position(counted);
        self.prompt_tokens = counted.reported_prompt();
        self.cached_tokens = counted.cached_tokens;
        self.is_estimated = !counted.is_exact();
    }

    fn add(&mut self, data: &[u8]) {
        if self.finish_at.is_none() && finishes(data) {
            self.finish_at = Some(self.events.len());
        }
        sse::write_event(&mut self.events, None, data);
    }
}

impl Kind {
    /// Whether the server is still generating again what the client already has.
    fn is_replaying(&self) -> bool {
        matches!(self, Self::Stock(_, reader) if !reader.has_caught_up())
    }

    /// The position at which the answer begins or continues.
    pub(crate) fn start(&self) -> StreamPosition {
        match self {
            Self::Proven(start) => *start,
            Self::Stock(counted, _) | Self::Counted(counted) | Self::Json(counted, _) => {
                counted_position(counted)
            }
        }
    }
}

/// Whether a chunk has a `finish_reason` that is not empty.
fn finishes(data: &[u8]) -> bool {
    let mut reasons = FINISHES.find_iter(data);
    reasons.any(|at| data.get(at + FINISHES.needle().len()).is_some_and(|first| *first != b'"'))
}

/// A position that only counts tokens. No agent can continue from it.
fn counted_position(counted: &Counted) -> StreamPosition {
    static NO_TOKENS: LazyLock<PrefixHash> = LazyLock::new(|| PrefixHash::of_prompt(&[]));
    StreamPosition::at(counted.completion_tokens, *NO_TOKENS)
}

fn load_of_comment(comment: &[u8]) -> Option<LoadFrame> {
    std::str::from_utf8(comment).ok()?.strip_prefix(LOAD_COMMENT)?.parse().ok()
}

fn failure_of_comment(comment: &[u8]) -> Option<Failure> {
    std::str::from_utf8(comment).ok()?.strip_prefix(FAILURE_COMMENT)?.trim_end().parse().ok()
}

fn witness_of_comment(comment: &[u8]) -> Option<u64> {
    std::str::from_utf8(comment).ok()?.strip_prefix(WITNESS_COMMENT)?.parse().ok()
}

/// A million tokens with their log probabilities. Only a broken server sends more.
const JSON_BYTES_MAX: usize = 64 << 20;
/// The start of a reason that is not null. Inside a JSON string, the quotes would be escaped.
static FINISHES: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(b"\"finish_reason\":\""));

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_finish_reason_does_not_finish_an_answer() {
        assert!(finishes(br#"{"choices":[{"finish_reason":"stop"}]}"#));
        assert!(finishes(br#"{"choices":[{"finish_reason":""},{"finish_reason":"length"}]}"#));
        for open in [
            r#"{"finish_reason":""}"#,
            r#"{"finish_reason":null}"#,
            r#"{"finish_reason":"#,
            "\"finish_reason\":\"",
        ] {
            assert!(!finishes(open.as_bytes()), "{open}");
        }
    }
}
