//! Reads the response of one attempt. Agents annotate their streams: each event has an id that proves that it continues
//! the response. The annotations are checked and removed here. Servers without an agent send a plain stream or a whole
//! response.

mod derender;

use crate::base::losses::Sign;
use crate::base::network::upstream::{Upstream, UpstreamError};
use crate::base::parse;
use crate::base::servers::{Pausing, Server};
use memchr::memmem::Finder;
use openai::ErrorObject;
use openai::reply::{Cause, Incomplete, Meter, Reader, ServerError};
use openai::sse::{self, DONE, Event};
use rollout::tally::End;
use routing::Outcome;
use std::sync::{Arc, LazyLock};
use stock::derender::Unparsed;
use stock::response::Broken;
use stock::{Differs, Response, Transcript};
use tokio::task::yield_now;
use types::TenantName;
use types::header::{CACHED_COMMENT, FAILURE_COMMENT, LOAD_COMMENT, WITNESS_COMMENT};
use types::{EventId, Failure, LoadFrame, PrefixHash, StreamBroken, StreamPosition};

/// Always boxed, because it is returned through a dozen futures.
pub(crate) struct Stream {
    upstream: Upstream,
    kind: Kind,
    batch: Batch,
    is_done: bool,
    /// Whether the last batch that was taken had many events.
    was_large: bool,
    last_load: Option<LoadFrame>,
    /// The failure that the node reported. No more events follow.
    reported: Option<Failure>,
    start: StreamPosition,
    /// `None` for an agent.
    server: Option<Arc<Server>>,
    _pausing: Option<Pausing>,
    derendering: Option<Box<derender::Derendering>>,
}

enum Kind {
    /// A stream from an agent. The ids of its events prove that none is missing.
    Proven,
    /// A stream from a server without an agent.
    Events(Box<Response>),
    /// The same if the server calls it JSON, with what has arrived. Some ignore `stream`, and some send the wrong type.
    Mislabelled(Box<Response>, Vec<u8>),
    /// A whole response from such a server, as far as it has arrived. Its reader is taken at its end.
    Json(Option<Box<Response>>, Vec<u8>, TenantName),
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
    /// The position is an estimate, because the server has not counted tokens.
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
    #[error(transparent)]
    Unparsed(#[from] Unparsed),
    #[error("an event has no id")]
    NoId,
    #[error("the node reported {0}")]
    Reported(Failure),
    #[error("the engine reported an error")]
    EngineError,
    #[error(transparent)]
    Server(Box<ServerError>),
    /// It is malformed, or has ended early.
    #[error(transparent)]
    Incomplete(Incomplete),
    #[error("the response is longer than {JSON_BYTES_MAX} bytes")]
    TooLong,
}

impl StreamError {
    /// Whether the node itself reported the failure. Another replica of the node may then continue the response.
    pub(crate) fn is_from_node(&self) -> bool {
        match self {
            Self::Upstream(error) => error.is_from_node(),
            Self::EngineError | Self::Server(_) | Self::Reported(_) => true,
            Self::Chain(_)
            | Self::Differs(_)
            | Self::Unparsed(_)
            | Self::NoId
            | Self::Incomplete(_)
            | Self::TooLong => false,
        }
    }

    /// Whether a healthy node preempted the response for a request of a higher class.
    pub(crate) fn is_preemption(&self) -> bool {
        matches!(self, Self::Reported(Failure::Preempted))
    }

    /// What the error shows about the version.
    pub(crate) fn end(&self) -> Option<End> {
        match self {
            Self::Reported(failure) if !failure.is_fault() => None,
            Self::Upstream(_) | Self::Reported(_) => Some(End::Lost),
            _ => Some(End::Failed),
        }
    }

    /// What suggests that the engine has crashed.
    pub(crate) fn sign(&self) -> Option<Sign> {
        match self {
            Self::Upstream(error) => Sign::from_upstream(error),
            Self::Server(error) => Sign::from_server(error),
            Self::Incomplete(_) => Some(Sign::Broke),
            _ => None,
        }
    }

    /// What the error means for the health of the node.
    pub(crate) fn outcome(&self) -> Outcome {
        match self {
            Self::Reported(failure) if !failure.is_fault() => Outcome::Unknown,
            Self::Differs(_) | Self::Unparsed(_) => Outcome::Unknown,
            Self::Server(error) => outcome_of(error),
            _ => Outcome::Failed,
        }
    }
}

impl From<Broken> for StreamError {
    fn from(broken: Broken) -> Self {
        match broken {
            Broken::Differs(differs) => differs.into(),
            Broken::Incomplete(Incomplete::Error(error)) => Self::Server(error),
            Broken::Incomplete(incomplete) => Self::Incomplete(incomplete),
        }
    }
}

/// What a server's error means for its health, unless other requests show more.
pub(crate) fn outcome_of(error: &ServerError) -> Outcome {
    match error.cause {
        Cause::Request | Cause::Unsupported | Cause::NoRoom | Cause::NotHere => Outcome::Unknown,
        Cause::Account | Cause::Unclear | Cause::Server => Outcome::Failed,
    }
}

impl Stream {
    pub(crate) fn from_agent(upstream: Upstream, start: StreamPosition) -> Box<Self> {
        Box::new(Self {
            upstream,
            kind: Kind::Proven,
            batch: Batch::at(start),
            is_done: false,
            was_large: false,
            last_load: None,
            reported: None,
            start,
            server: None,
            _pausing: None,
            derendering: None,
        })
    }

    pub(crate) fn from_server(
        upstream: Upstream,
        response: Box<Response>,
        is_stream: bool,
        server: Arc<Server>,
        tenant: &TenantName,
    ) -> Box<Self> {
        let is_json = is_stream
            && upstream.header("content-type").is_some_and(|kind| kind.starts_with("application/json"));
        let mut stream = Self::from_agent(upstream, counted_position(response.meter()));
        stream.kind = match (is_stream, is_json) {
            (true, false) => Kind::Events(response),
            (true, true) => Kind::Mislabelled(response, Vec::new()),
            (false, _) => Kind::Json(Some(response), Vec::new(), tenant.clone()),
        };
        stream.server = Some(server);
        stream
    }

    /// The position at which the response begins or continues.
    pub(crate) fn start(&self) -> StreamPosition {
        self.start
    }

    /// Records that its silence says nothing about its server.
    pub(crate) fn expect_pauses(&mut self) {
        self._pausing = self.server.as_ref().and_then(Server::pausing);
    }

    /// Waits until at least one more event has been read, or the stream is complete. Comments do not end the wait.
    pub(crate) async fn advance(&mut self) -> Result<(), StreamError> {
        // A server that is faster than the edge never makes it wait, so other tenants would not get their turn.
        if std::mem::take(&mut self.was_large) {
            yield_now().await;
        }
        if let Kind::Json(..) = self.kind {
            return Box::pin(self.take_up_json()).await.map_err(|error| self.redacted(error));
        }
        if self.derendering.is_some() {
            return Box::pin(self.advance_derendered()).await.map_err(|error| self.redacted(error));
        }
        if let Kind::Mislabelled(..) = self.kind
            // Boxed, because it is rare.
            && Box::pin(self.take_up_mislabelled()).await.map_err(|error| self.redacted(error))?
        {
            return Ok(());
        }
        while !self.take_up_events().map_err(|error| self.redacted(error))? {
            if !self.upstream.read_events().await? {
                return self.end_of_body().map_err(|error| self.redacted(error));
            }
        }
        if self.is_done && matches!(&self.kind, Kind::Events(response) if response.is_cut()) {
            self.close().await;
        }
        Ok(())
    }

    fn redacted(&self, mut error: StreamError) -> StreamError {
        if let (StreamError::Server(said), Some(server)) = (&mut error, &self.server)
            && server.redact(&mut said.body)
        {
            said.error = ErrorObject::from_engine(&said.body);
        }
        error
    }

    /// Whether the end of the response has been read.
    pub(crate) fn is_done(&self) -> bool {
        self.is_done
    }

    /// The size of the events that should not be taken yet, because they are tool calls that may break.
    pub(crate) fn held_bytes(&self) -> Option<usize> {
        let is_holding = matches!(&self.kind, Kind::Events(response) if response.is_holding());
        (is_holding && !self.is_done).then(|| self.batch.events.capacity())
    }

    /// Makes the rest of its tool calls live.
    pub(crate) fn release_calls(&mut self) {
        if let Kind::Events(response) = &mut self.kind {
            response.release_calls();
        }
    }

    /// The load that the node reported last.
    pub(crate) fn last_load(&self) -> Option<LoadFrame> {
        self.last_load
    }

    /// What the next [`Self::take`] adds to the transcript.
    pub(crate) fn part(&self) -> Option<&Transcript> {
        if let Kind::Events(response) = &self.kind { response.part() } else { None }
    }

    /// Returns the events since the last call, and adds them to the transcript if the response has one.
    pub(crate) fn take(&mut self, transcript: Option<&mut Transcript>) -> Batch {
        if let Kind::Events(response) = &mut self.kind {
            response.commit(transcript);
        }
        self.was_large = self.batch.events.len() > LARGE_BATCH_BYTES;
        let next = Batch::at(self.batch.position);
        std::mem::replace(&mut self.batch, next)
    }

    /// The chunk with a server's usage, if the client has not got it.
    pub(crate) fn hidden_usage(&self) -> Option<Vec<u8>> {
        match &self.kind {
            Kind::Events(response) => response.hidden_usage(),
            Kind::Proven | Kind::Mislabelled(..) | Kind::Json(..) => None,
        }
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
            let Event { id, data, comment, memory, .. } = event;
            let is_done = data.is_some_and(|data| data.starts_with(DONE));
            let Kind::Events(response) = &mut self.kind else {
                self.last_load = comment.and_then(load_of_comment).or(self.last_load);
                self.reported = comment.and_then(failure_of_comment);
                if let Some(comment) = comment {
                    self.batch.witness = count_of_comment(comment, WITNESS_COMMENT).or(self.batch.witness);
                    self.batch.cached_tokens =
                        count_of_comment(comment, CACHED_COMMENT).unwrap_or(self.batch.cached_tokens);
                }
                if let (Some(data), false) = (data, is_done) {
                    self.batch.prove(id, data)?;
                    self.batch.add(data, self.batch.finish_at.is_none() && finishes(data));
                }
                (advanced, self.is_done) = (advanced || data.is_some(), is_done);
                continue;
            };
            Reader::check(&event).map_err(Broken::from)?;
            match data.filter(|data| !data.trim_ascii().is_empty()) {
                None => {}
                Some(_) if is_done => return self.end(true).map(|()| true),
                Some(data) => {
                    let has_advanced = response
                        .event(data, memory, &mut |chunk, finishes| self.batch.add(chunk, finishes))?;
                    self.batch.count(response.meter());
                    if let (Some(server), true) = (&self.server, has_advanced || response.is_replaying()) {
                        server.note_output();
                    }
                    if response.is_cut() {
                        return self.end(true).map(|()| true);
                    }
                    if response.begins_to_hold() {
                        return Ok(true);
                    }
                    advanced |= has_advanced;
                }
            }
        }
        // Events before the failure are delivered first.
        match self.reported {
            Some(failure) if !advanced => Err(StreamError::Reported(failure)),
            _ => Ok(advanced),
        }
    }

    /// A server's last event may lack its blank line, or be an error in plain JSON.
    fn end_of_body(&mut self) -> Result<(), StreamError> {
        if let Kind::Events(_) = self.kind {
            self.upstream.events().push(b"\n\n").map_err(UpstreamError::from)?;
            self.take_up_events()?;
        }
        if self.is_done { Ok(()) } else { self.end(false) }
    }

    /// Reads a server's `[DONE]`, or the proper end of a body without it.
    fn end(&mut self, has_done: bool) -> Result<(), StreamError> {
        let Kind::Events(response) = &mut self.kind else { return Err(UpstreamError::EndedEarly.into()) };
        response.end(has_done, &mut |chunk, finishes| self.batch.add(chunk, finishes))?;
        self.batch.count(response.meter());
        self.is_done = true;
        Ok(())
    }

    /// Returns true after a whole response, and false as soon as it turns out to be a stream.
    async fn take_up_mislabelled(&mut self) -> Result<bool, StreamError> {
        let Kind::Mislabelled(_, json) = &mut self.kind else { return Ok(false) };
        let may_be_whole = |json: &[u8]| json.trim_ascii_start().first().is_none_or(|first| *first == b'{');
        while may_be_whole(json) && self.upstream.read_more(json).await? {
            if json.len() > JSON_BYTES_MAX {
                return Err(StreamError::TooLong);
            }
        }
        let Kind::Mislabelled(mut response, json) = std::mem::replace(&mut self.kind, Kind::Proven) else {
            return Ok(false);
        };
        let is_whole = may_be_whole(&json);
        if is_whole {
            response.whole_as_event(&json, &mut |chunk, finishes| self.batch.add(chunk, finishes))?;
        }
        self.kind = Kind::Events(response);
        if is_whole {
            self.end(true)?;
        } else {
            self.upstream.events().push(&json).map_err(UpstreamError::from)?;
        }
        Ok(is_whole)
    }

    async fn take_up_json(&mut self) -> Result<(), StreamError> {
        let Kind::Json(response, json, tenant) = &mut self.kind else { return Ok(()) };
        parse::yield_unless_quick(json.len()).await;
        if self.upstream.read_more(json).await? {
            return if json.len() <= JSON_BYTES_MAX { Ok(()) } else { Err(StreamError::TooLong) };
        }
        let Some(mut response) = response.take() else { return Ok(()) };
        let json = std::mem::take(json);
        let (whole, response) =
            parse::work(tenant, json.len(), move || (response.whole(json), response)).await;
        self.batch.events = whole?;
        self.batch.count(response.meter());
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

    fn count(&mut self, meter: &Meter) {
        let billed = meter.billed();
        self.position = counted_position(meter);
        self.prompt_tokens = (!meter.is_prompt_estimated()).then_some(billed.prompt);
        self.cached_tokens = billed.cached;
        self.is_estimated = meter.is_completion_estimated();
    }

    fn add(&mut self, data: &[u8], finishes: bool) {
        if finishes {
            self.finish_at.get_or_insert(self.events.len());
        }
        sse::write_event(&mut self.events, None, data);
    }
}

/// Whether a chunk of an agent has a `finish_reason` that is not empty.
fn finishes(data: &[u8]) -> bool {
    let mut reasons = FINISHES.find_iter(data);
    reasons.any(|at| data.get(at + FINISHES.needle().len()).is_some_and(|first| *first != b'"'))
}

/// A position that only counts tokens. No agent can continue from it.
fn counted_position(meter: &Meter) -> StreamPosition {
    static NO_TOKENS: LazyLock<PrefixHash> = LazyLock::new(|| PrefixHash::from_prompt(&[]));
    StreamPosition::at(meter.billed().completion, *NO_TOKENS)
}

fn load_of_comment(comment: &[u8]) -> Option<LoadFrame> {
    std::str::from_utf8(comment).ok()?.strip_prefix(LOAD_COMMENT)?.parse().ok()
}

fn failure_of_comment(comment: &[u8]) -> Option<Failure> {
    std::str::from_utf8(comment).ok()?.strip_prefix(FAILURE_COMMENT)?.trim_end().parse().ok()
}

fn count_of_comment(comment: &[u8], prefix: &str) -> Option<u64> {
    std::str::from_utf8(comment).ok()?.strip_prefix(prefix)?.parse().ok()
}

/// A million tokens with their log probabilities. Only a broken server sends more.
const JSON_BYTES_MAX: usize = 64 << 20;
/// The start of a reason that is not null. Inside a JSON string, the quotes would be escaped.
static FINISHES: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(b"\"finish_reason\":\""));
/// Some dozen events.
const LARGE_BATCH_BYTES: usize = 8 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_finish_reason_does_not_finish_a_response() {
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
