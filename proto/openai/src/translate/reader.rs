//! Takes the answer to a chat apart into pieces that are the same from every server.

use crate::answer::{BrokenAnswer, TEXT_BYTES_MAX};
use crate::reply::chunk::{self, Call, Chunk, Turn, text};
use crate::reply::{Billed, Finish};
use serde::Deserialize;
use serde_json::value::RawValue;
use std::collections::BTreeMap;

/// No text is empty.
pub(crate) enum Piece<'a> {
    /// Comes first, and once.
    Begin {
        created: u64,
        model: &'a str,
        prompt_tokens: u64,
    },
    Reasoning(&'a str),
    Text {
        text: &'a str,
        logprobs: &'a [&'a RawValue],
    },
    Refusal(&'a str),
    /// Calls are numbered from 0 in the order in which they begin.
    Call {
        id: &'a str,
        name: &'a str,
    },
    /// Those of several calls may alternate.
    Arguments {
        call: usize,
        text: &'a str,
    },
}

#[derive(Default)]
pub(crate) struct End {
    pub(crate) finish: Finish,
    /// The stop string that ended the answer, if the engine names it.
    pub(crate) stop: Option<String>,
    pub(crate) usage: Option<Billed>,
    /// The extra field that the edge adds to the stream.
    pub(crate) rhumb: Option<Box<RawValue>>,
}

pub(super) struct Reader {
    /// The request's id, of which calls without an id get theirs.
    id: String,
    pub(super) prompt_tokens: u64,
    has_begun: bool,
    /// The number and the id of the latest call, by the index that the server gave it.
    calls: BTreeMap<u64, (usize, String)>,
    call_count: usize,
    /// Of all pieces, which writers keep.
    bytes: usize,
    finish_reason: Option<String>,
    end: End,
}

type Sink<'s> = &'s mut dyn FnMut(Piece<'_>);

impl Reader {
    pub(super) fn new(id: &str) -> Self {
        let (id, calls, end) = (id.to_owned(), BTreeMap::new(), End::default());
        Self {
            id,
            prompt_tokens: 0,
            has_begun: false,
            calls,
            call_count: 0,
            bytes: 0,
            finish_reason: None,
            end,
        }
    }

    pub(super) fn chunk(&mut self, data: &[u8], sink: Sink<'_>) -> Result<(), BrokenAnswer> {
        self.read(data, false, sink)
    }

    pub(super) fn whole(&mut self, data: &[u8], sink: Sink<'_>) -> Result<(), BrokenAnswer> {
        self.read(data, true, sink)
    }

    /// The edge ends only complete responses, so one with content needs no finish reason.
    pub(super) fn end(&mut self) -> Result<End, BrokenAnswer> {
        let finish = match self.finish_reason.take() {
            None if self.bytes == 0 => return Err(BrokenAnswer::Unfinished),
            None => Finish::Stop,
            Some(reason) => match Finish::of(&reason) {
                None | Some(Finish::GaveUp(_)) => {
                    return Err(BrokenAnswer::UnknownEnd(reason.chars().take(REASON_SHOWN_MAX).collect()));
                }
                Some(finish) => finish,
            },
        };
        Ok(End { finish, ..std::mem::take(&mut self.end) })
    }

    fn read(&mut self, data: &[u8], is_whole: bool, sink: Sink<'_>) -> Result<(), BrokenAnswer> {
        let json = chunk::as_text(data);
        let chunk = Chunk::parse(&json).map_err(|_| BrokenAnswer::BadChunk)?;
        self.end.usage = chunk.usage().map(|(usage, _)| usage.read()).or(self.end.usage);
        self.end.rhumb = chunk.rhumb.map(ToOwned::to_owned).or(self.end.rhumb.take());
        // The chat was requested with a single choice. The first chunk of some servers has none.
        for choice in chunk.choices().iter().filter(|choice| choice.index() == 0) {
            if !std::mem::replace(&mut self.has_begun, true) {
                sink(Piece::Begin {
                    created: chunk.created.number().unwrap_or(0),
                    model: &chunk.model.and_then(text).unwrap_or_default(),
                    prompt_tokens: self.prompt_tokens,
                });
            }
            let logprobs = choice.logprobs.and_then(|json| serde_json::from_str(json.get()).ok());
            let logprobs = logprobs.and_then(|logprobs: Logprobs<'_>| logprobs.content).unwrap_or_default();
            if let Some(turn) = choice.turn(is_whole) {
                self.turn(turn, &logprobs, sink)?;
            }
            // The last reason counts, as it does for OpenAI's SDKs.
            if let Some(reason) = choice.finish_reason() {
                self.finish_reason = Some(reason.into_owned());
                self.end.stop = choice.stop().map(Into::into).or(self.end.stop.take());
            }
        }
        Ok(())
    }

    fn turn(&mut self, turn: &Turn<'_>, logprobs: &[&RawValue], sink: Sink<'_>) -> Result<(), BrokenAnswer> {
        if let Some(text) = turn.reasoning.and_then(text) {
            self.count(text.len())?;
            sink(Piece::Reasoning(&text));
        }
        if let Some(content) = turn.content {
            let text = text(content).ok_or(BrokenAnswer::BadChunk)?;
            self.count(text.len() + logprobs.iter().map(|one| one.get().len()).sum::<usize>())?;
            sink(Piece::Text { text: &text, logprobs });
        }
        if let Some(text) = turn.refusal.and_then(text) {
            self.count(text.len())?;
            sink(Piece::Refusal(&text));
        }
        // The place in the list is the only number that calls of a whole answer have.
        (0..).zip(&turn.tool_calls).try_for_each(|(at, call)| self.call(at, call, sink))
    }

    fn call(&mut self, at: u64, call: &Call<'_>, sink: Sink<'_>) -> Result<(), BrokenAnswer> {
        let [id, name] = [call.id, call.function.name].map(|json| json.and_then(text).unwrap_or_default());
        let arguments = call.function.arguments.map(|json| text(json).unwrap_or(json.get().into()));
        let arguments = arguments.unwrap_or_default();
        let index = call.index.unwrap_or(at);
        // Some servers give all calls the same index, or none. Another id with a name is another call.
        let known =
            self.calls.get(&index).filter(|(_, known)| id.is_empty() || name.is_empty() || *known == id);
        let number = match known {
            Some((number, _)) => *number,
            None => {
                let number = self.call_count;
                let id = if id.is_empty() { format!("call_{}_{number}", self.id) } else { id.into_owned() };
                self.count(CALL_BYTES + id.len() + name.len())?;
                sink(Piece::Call { id: &id, name: &name });
                self.calls.insert(index, (number, id));
                self.call_count += 1;
                number
            }
        };
        if !arguments.is_empty() {
            self.count(arguments.len())?;
            sink(Piece::Arguments { call: number, text: &arguments });
        }
        Ok(())
    }

    fn count(&mut self, bytes: usize) -> Result<(), BrokenAnswer> {
        self.bytes += bytes;
        if self.bytes > TEXT_BYTES_MAX { Err(BrokenAnswer::TooLong) } else { Ok(()) }
    }
}

#[derive(Deserialize)]
struct Logprobs<'a> {
    #[serde(borrow)]
    content: Option<Vec<&'a RawValue>>,
}

/// The size of a call besides its texts, so that calls without text are limited too.
const CALL_BYTES: usize = 256;
const REASON_SHOWN_MAX: usize = 64;
