//! Writes responses: as an annotated stream for edges, as a plain stream, or whole.

use super::logprobs;
use super::refusal::Refusal;
use super::request::{Head, Style};
use super::served::Served;
use crate::metrics::Outcome;
use crate::queue::Event;
use crate::sequence::Sequence;
use crate::stop::Piece;
use crate::tokenizer::Tokenizer;
use crate::turn::{CallPart, TurnReader};
use axum::body::{Body, Bytes};
use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::{IntoResponse, Response};
use openai::chunk::{
    CHAT_CHUNK, CallDelta, ChatChoice, CompletionChoice, Delta, FunctionDelta, TEXT_COMPLETION,
};
use openai::{Assembler, ChatChunk, CompletionChunk, Endpoint, FinishReason, Usage, sse};
use std::sync::Arc;
use tokio::sync::mpsc::Receiver;
use types::{EventId, PrefixHash, StreamPosition, header as internal};

/// Writes the chunks of one response.
#[derive(Debug)]
pub struct Writer {
    endpoint: Endpoint,
    id: String,
    created: u64,
    model: String,
    annotated: bool,
    include_usage: bool,
    /// Text of the prompt that is sent with the first chunk.
    echo: Option<String>,
    prompt_tokens: usize,
    /// Known from the start in a resumed stream, which reports what its first engine found.
    cached_tokens: Option<u64>,
    turn: TurnReader,
    position: StreamPosition,
    /// Characters of the response so far.
    characters: usize,
    tokenizer: Arc<Tokenizer>,
}

/// What to do after an event was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Next {
    Continue,
    End,
    /// Close the connection in the middle of the body.
    Abort,
}

#[derive(Debug, thiserror::Error)]
#[error("the engine cannot continue this response")]
struct BrokenOff;

impl Writer {
    pub fn new(served: &Served, head: &Head, style: &Style, sequence: &Sequence) -> Self {
        // No token has such an id. With it, every edge notices a resume in another arithmetic, and back.
        let prompt = PrefixHash::from_prompt(sequence.prompt()).followed_by(u32::MAX - crate::ARITHMETIC);
        let mut position = StreamPosition::start(prompt);
        position.release(sequence.resumed().to_vec());
        let is_begun = position.position() > 0;
        let mut turn = TurnReader::new(style.markup);
        // The client has these parts already.
        turn.read(sequence.resumed_text());
        Self {
            endpoint: style.endpoint,
            id: format!("{}{}", style.endpoint.id_prefix(), head.request_id),
            created: head.created,
            model: style.model.clone(),
            annotated: head.annotated,
            include_usage: style.include_usage,
            echo: (!is_begun).then(|| style.echo.clone()),
            prompt_tokens: sequence.prompt().len(),
            cached_tokens: style.cached_tokens,
            turn,
            position,
            characters: sequence.resumed_text().chars().count()
                + if is_begun { style.echo.chars().count() } else { 0 },
            tokenizer: Arc::clone(&served.tokenizer),
        }
    }

    /// The chunk that sends a piece.
    fn chunk(&mut self, piece: Piece, finish_reason: Option<FinishReason>) -> (EventId, Vec<u8>) {
        let event_id = self.position.release(piece.ids);
        let echo = self.echo.take();
        let first = echo.is_some();
        let text = echo.unwrap_or_default() + &piece.text;
        let usage = self.include_usage.then_some(None);
        let data = match self.endpoint {
            Endpoint::Chat => {
                let mut parts = self.turn.read(&text);
                let finish_reason = finish_reason.map(|reason| self.turn.finish(&mut parts, reason));
                let delta = Delta {
                    role: first.then_some("assistant"),
                    content: (first || !parts.content.is_empty()).then_some(&parts.content),
                    reasoning_content: (!parts.reasoning.is_empty()).then_some(&parts.reasoning),
                    tool_calls: parts.calls.iter().map(|call| self.call(call)).collect(),
                };
                let logprobs = logprobs::for_chat(&piece.logprobs, &self.tokenizer);
                self.chat(vec![ChatChoice { index: 0, delta, logprobs, finish_reason }], usage)
            }
            Endpoint::Completions => {
                let logprobs = logprobs::for_completion(&piece.logprobs, &self.tokenizer, self.characters);
                let choice = CompletionChoice { index: 0, text: &text, logprobs, finish_reason };
                self.completion(vec![choice], usage)
            }
        };
        self.characters += text.chars().count();
        (event_id, data)
    }

    /// The id follows from that of the request, so that every replica writes the same.
    fn call<'a>(&self, call: &'a CallPart) -> CallDelta<'a> {
        let (index, name) = (call.index, call.name.as_deref());
        let request = self.id.trim_start_matches(self.endpoint.id_prefix());
        CallDelta {
            index,
            id: name.map(|_| format!("call_{request}{index}")),
            kind: name.map(|_| "function"),
            function: FunctionDelta { name, arguments: &call.arguments },
        }
    }

    /// The last chunk, with the usage and without tokens.
    fn usage_chunk(&mut self) -> (EventId, Vec<u8>) {
        let usage = Some(Some(self.usage()));
        let data = match self.endpoint {
            Endpoint::Chat => self.chat(Vec::new(), usage),
            Endpoint::Completions => self.completion(Vec::new(), usage),
        };
        (self.position.release(Vec::new()), data)
    }

    fn chat(&self, choices: Vec<ChatChoice<'_>>, usage: Option<Option<Usage>>) -> Vec<u8> {
        let Self { id, created, model, .. } = self;
        json(&ChatChunk { id, object: CHAT_CHUNK, created: *created, model, choices, usage })
    }

    fn completion(&self, choices: Vec<CompletionChoice<'_>>, usage: Option<Option<Usage>>) -> Vec<u8> {
        let Self { id, created, model, .. } = self;
        json(&CompletionChunk { id, object: TEXT_COMPLETION, created: *created, model, choices, usage })
    }

    fn usage(&self) -> Usage {
        Usage::new(self.prompt_tokens as u64, self.position.position())
            .with_cached(self.cached_tokens.unwrap_or(0))
    }

    /// Writes all chunks and comments of an event.
    fn write(&mut self, out: &mut Vec<u8>, event: Option<Event>, served: &Served) -> Next {
        let (piece, finish_reason) = match event {
            Some(Event::Cached(tokens)) => {
                self.cached_tokens.get_or_insert(tokens as u64);
                return Next::Continue;
            }
            Some(Event::Text(piece)) => (piece, None),
            Some(Event::End(last, reason)) => (last, Some(reason)),
            failed @ (Some(Event::Failed) | None) => {
                if failed.is_none() {
                    // The step loop has ended and has not counted the request.
                    served.metrics.ended(Outcome::Failed);
                }
                if self.annotated {
                    // An edge can resume the stream, and must see that this is not its end.
                    return Next::Abort;
                }
                // Without `[DONE]`, clients know that the stream is incomplete.
                sse::write_event(out, None, Refusal::Lost.to_client().1.to_json().as_bytes());
                return Next::End;
            }
        };
        // Before the first event, so that the edge knows it even if the stream breaks.
        if let Some(tokens @ 1..) = self.cached_tokens
            && self.annotated
            && self.position.position() == 0
        {
            sse::write_comment(out, &format_args!("{}{tokens}", internal::CACHED_COMMENT));
        }
        let chunk = self.chunk(piece, finish_reason);
        self.write_chunk(out, &chunk);
        if finish_reason.is_none() {
            return Next::Continue;
        }
        if self.include_usage {
            let chunk = self.usage_chunk();
            self.write_chunk(out, &chunk);
        }
        if self.annotated {
            let frame = served.queue.load_frame();
            sse::write_comment(out, &format_args!("{}{frame}", internal::LOAD_COMMENT));
        }
        sse::write_event(out, None, sse::DONE);
        Next::End
    }

    fn write_chunk(&self, out: &mut Vec<u8>, (id, data): &(EventId, Vec<u8>)) {
        let id: Option<&dyn std::fmt::Display> = if self.annotated { Some(id) } else { None };
        sse::write_event(out, id, data);
    }
}

/// Sends events as they come. If the client disconnects, the body and its receiver are dropped, which cancels the
/// sequence.
pub fn stream(served: Arc<Served>, events: Receiver<Event>, writer: Writer) -> Response {
    let headers = stream_headers(&served, &writer);
    let state = (Next::Continue, served, events, writer);
    let body = futures_util::stream::unfold(state, |(next, served, mut events, mut writer)| async move {
        match next {
            Next::Continue => {}
            Next::End => return None,
            Next::Abort => return Some((Err(BrokenOff), (Next::End, served, events, writer))),
        }
        let mut out = Vec::new();
        let mut next = Next::Continue;
        while next == Next::Continue && out.is_empty() {
            next = writer.write(&mut out, events.recv().await, &served);
        }
        // Events that have piled up behind a slow reader are sent in one write.
        while next == Next::Continue && out.len() < WRITE_BYTES {
            let Ok(event) = events.try_recv() else { break };
            next = writer.write(&mut out, Some(event), &served);
        }
        Some((Ok(Bytes::from(out)), (next, served, events, writer)))
    });
    (headers, Body::from_stream(body)).into_response()
}

/// Waits for the end and sends the response in one piece.
pub async fn whole(mut events: Receiver<Event>, mut writer: Writer) -> Result<Response, Refusal> {
    let mut assembler = Assembler::new(writer.endpoint);
    loop {
        let (piece, finish_reason) = match events.recv().await {
            Some(Event::Cached(tokens)) => {
                writer.cached_tokens.get_or_insert(tokens as u64);
                continue;
            }
            Some(Event::Text(piece)) => (piece, None),
            Some(Event::End(last, reason)) => (last, Some(reason)),
            Some(Event::Failed) => return Err(Refusal::GivenUp),
            None => return Err(Refusal::Lost),
        };
        let (_, data) = writer.chunk(piece, finish_reason);
        // The step loop counts the request, as finished or as cancelled.
        assembler.add(&data).map_err(|_| Refusal::GivenUp)?;
        if finish_reason.is_some() {
            break;
        }
    }
    let response = assembler.finish(writer.usage()).map_err(|_| Refusal::GivenUp)?;
    Ok(([(header::CONTENT_TYPE, "application/json")], response).into_response())
}

fn stream_headers(served: &Served, writer: &Writer) -> HeaderMap {
    let mut headers = HeaderMap::new();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    if writer.annotated {
        let mut add = |name: &'static str, value: String| {
            headers.insert(name, HeaderValue::from_str(&value).expect("ids and numbers are plain text"));
        };
        add(internal::PROMPT_TOKENS, writer.prompt_tokens.to_string());
        add(internal::PREFIX_HASH, writer.position.hash().to_string());
        add(internal::LOAD, served.queue.load_frame().to_string());
        if let Some(replica) = &served.replica {
            add(internal::REPLICA, replica.to_string());
        }
    }
    headers
}

fn json(chunk: &impl serde::Serialize) -> Vec<u8> {
    serde_json::to_vec(chunk).expect("strings and numbers always serialise")
}

/// The size of one write, unless a single event is longer.
const WRITE_BYTES: usize = 64 << 10;
