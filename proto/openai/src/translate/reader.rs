//! Takes the response to a chat apart into pieces that are the same from every server.

use super::attachments::Attachments;
use super::call_ids::CallIds;
use super::calls::{Calls, Fragment};
use super::carrier::{Attachment, Holder};
use super::functions::{ClientTool, ToolNames};
use crate::assemble::{BrokenResponse, TEXT_BYTES_MAX};
use crate::hosted::CallResult;
use crate::reply::chunk::{self, Call, Chunk, Turn, text};
use crate::reply::pattern::Pattern;
use crate::reply::{Billed, Finish};
use serde::Deserialize;
use serde_json::value::RawValue;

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
        tool: &'a ClientTool,
    },
    /// The arguments of several calls may alternate.
    Arguments {
        call: usize,
        text: &'a str,
    },
    /// Comes when the first thoughts end, so that these can carry it, and at the end if there is more.
    Attached(Vec<Attachment>),
    /// A whole call of a hosted tool. These are numbered apart from the client's, through all rounds.
    HostedCall {
        id: &'a str,
        tool: &'a ClientTool,
        arguments: &'a str,
        round: u32,
    },
    HostedResult {
        call: usize,
        result: &'a CallResult,
    },
}

#[derive(Default)]
pub(crate) struct End {
    pub(crate) finish: Finish,
    /// The stop string that ended the response, if the engine names it.
    pub(crate) stop: Option<String>,
    pub(crate) usage: Option<Billed>,
    /// The extra field that the edge adds to the stream.
    pub(crate) rhumb: Option<Box<RawValue>>,
    pub(crate) moderation: Option<Box<RawValue>>,
    /// The model has called hosted tools in the last round that it may have.
    pub(crate) is_paused: bool,
}

pub(crate) struct Reader {
    pub(super) prompt_tokens: u64,
    has_begun: bool,
    has_thought: bool,
    has_answered: bool,
    calls: Calls,
    attachments: Attachments,
    /// The size of all pieces, which writers keep.
    bytes: usize,
    finish_reason: Option<String>,
    end: End,
    /// The last chunk, if it had nothing but text.
    pattern: Pattern,
}

pub(super) type Sink<'s> = &'s mut dyn FnMut(Piece<'_>);

impl Reader {
    /// `id` is that of the request.
    pub(crate) fn new(id: &str, names: ToolNames, ids: CallIds) -> Self {
        Self {
            prompt_tokens: 0,
            has_begun: false,
            has_thought: false,
            has_answered: false,
            calls: Calls::new(id, names, ids),
            attachments: Attachments::default(),
            bytes: 0,
            finish_reason: None,
            end: End::default(),
            pattern: Pattern::default(),
        }
    }

    /// Prepares for another chat of the same response.
    pub(super) fn start_again(&mut self) {
        let (request, names, ids) = self.calls.take_for_next_turn();
        *self = Self::new(&request, names, ids);
    }

    pub(super) fn names(&self) -> &ToolNames {
        &self.calls.names
    }

    pub(super) fn left_out(&self) -> &[String] {
        &self.calls.names.left_out
    }

    pub(super) fn chunk(&mut self, data: &[u8], sink: Sink<'_>) -> Result<(), BrokenResponse> {
        match self.pattern.text(data) {
            Some(text) => self.say(&text, &[], sink),
            None => self.read(data, false, sink),
        }
    }

    pub(super) fn whole(&mut self, data: &[u8], sink: Sink<'_>) -> Result<(), BrokenResponse> {
        self.read(data, true, sink)
    }

    /// The edge ends only complete responses, so one with content needs no finish reason.
    pub(super) fn end(&mut self, sink: Sink<'_>) -> Result<End, BrokenResponse> {
        let finish = match self.finish_reason.take() {
            None if self.bytes == 0 => return Err(BrokenResponse::Unfinished),
            None => Finish::Stop,
            Some(reason) => match Finish::from_reason(&reason) {
                None | Some(Finish::GaveUp(_)) => {
                    return Err(BrokenResponse::UnknownEnd(reason.chars().take(REASON_SHOWN_MAX).collect()));
                }
                Some(finish) => finish,
            },
        };
        self.calls.end(matches!(finish, Finish::Length | Finish::ContentFilter))?;
        self.attach(sink);
        self.calls.send(true, sink);
        Ok(End { finish, ..std::mem::take(&mut self.end) })
    }

    fn read(&mut self, data: &[u8], is_whole: bool, sink: Sink<'_>) -> Result<(), BrokenResponse> {
        self.pattern = Pattern::default();
        let json = chunk::as_text(data);
        let chunk = Chunk::parse(&json).map_err(|_| BrokenResponse::BadChunk)?;
        self.end.usage = chunk.usage().map(|(usage, _)| usage.read()).or(self.end.usage);
        self.end.rhumb = chunk.rhumb.map(ToOwned::to_owned).or(self.end.rhumb.take());
        self.end.moderation = chunk.moderation.map(ToOwned::to_owned).or(self.end.moderation.take());
        // The chat was requested with a single choice. Some servers give it another index in each chunk, or have none in
        // the first.
        if let Some(choice) = chunk.choices().first() {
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
                self.turn(turn, is_whole, &logprobs, sink)?;
                let is_plain = logprobs.is_empty() && turn.other.is_empty() && self.calls.len() == 0;
                if let Some(text) = turn.content.and(choice.only_text()).filter(|_| is_plain && !is_whole) {
                    self.pattern.learn(&json, text);
                }
            }
            // The last reason counts, as it does for OpenAI's SDKs.
            if let Some(reason) = choice.finish_reason() {
                self.finish_reason = Some(reason.into_owned());
                self.end.stop = choice.stop().map(Into::into).or(self.end.stop.take());
            }
        }
        Ok(())
    }

    fn turn(
        &mut self,
        turn: &Turn<'_>,
        is_whole: bool,
        logprobs: &[&RawValue],
        sink: Sink<'_>,
    ) -> Result<(), BrokenResponse> {
        for (name, piece) in &turn.other {
            self.attachments.add(Holder::Message, name, piece);
        }
        (0..).zip(&turn.tool_calls).try_for_each(|(place, call)| self.call(place, call, is_whole))?;
        self.calls.admit();
        if let Some(text) = turn.reasoning.and_then(text) {
            self.think(&text, sink)?;
        }
        match turn.content.map(|content| text(content).ok_or(content)) {
            Some(Ok(text)) => self.say(&text, logprobs, sink)?,
            Some(Err(parts)) => self.parts(parts, turn.reasoning.is_some(), sink)?,
            None => {}
        }
        if let Some(text) = turn.refusal.and_then(text) {
            self.count(text.len())?;
            self.answer(sink);
            sink(Piece::Refusal(&text));
        }
        if self.calls.has_news() {
            self.answer(sink);
            self.calls.send(false, sink);
        }
        Ok(())
    }

    /// Mistral and others send text and thoughts as a list of parts. Other parts have no place in either API.
    fn parts(
        &mut self,
        content: &RawValue,
        has_thoughts: bool,
        sink: Sink<'_>,
    ) -> Result<(), BrokenResponse> {
        for json in list(content) {
            let part: Part<'_> = serde_json::from_str(json.get()).unwrap_or_default();
            let thoughts = match part.kind.and_then(text).as_deref() {
                Some("thinking" | "reasoning") => part.thinking.or(part.summary).or(part.text),
                None | Some("text" | "output_text") => {
                    self.say(&text(part.text.unwrap_or(json)).unwrap_or_default(), &[], sink)?;
                    None
                }
                Some(_) => None,
            };
            for json in thoughts.filter(|_| !has_thoughts).into_iter().flat_map(list) {
                let part: Part<'_> = serde_json::from_str(json.get()).unwrap_or_default();
                self.think(&text(part.text.unwrap_or(json)).unwrap_or_default(), sink)?;
            }
        }
        Ok(())
    }

    fn think(&mut self, text: &str, sink: Sink<'_>) -> Result<(), BrokenResponse> {
        if !text.is_empty() {
            self.count(text.len())?;
            self.has_thought = true;
            sink(Piece::Reasoning(text));
        }
        Ok(())
    }

    fn say(&mut self, text: &str, logprobs: &[&RawValue], sink: Sink<'_>) -> Result<(), BrokenResponse> {
        if !text.is_empty() {
            self.count(text.len() + logprobs.iter().map(|one| one.get().len()).sum::<usize>())?;
            self.answer(sink);
            sink(Piece::Text { text, logprobs });
        }
        Ok(())
    }

    fn call(&mut self, place: u64, call: &Call<'_>, is_whole: bool) -> Result<(), BrokenResponse> {
        let [id, name] = [call.id, call.function.name].map(|json| json.and_then(text).unwrap_or_default());
        let arguments = call.function.arguments.map(|json| text(json).unwrap_or(json.get().into()));
        let arguments = arguments.unwrap_or_default();
        let before = self.calls.len();
        let fragment = Fragment { index: call.index, place, id: &id, name: &name, arguments: &arguments };
        let at = self.calls.add(&fragment, is_whole);
        for (holder, fields) in
            [(Holder::Call(at), &call.other), (Holder::Function(at), &call.function.other)]
        {
            for (name, piece) in fields {
                self.attachments.add(holder.clone(), name, piece);
            }
        }
        self.count((self.calls.len() - before) * CALL_BYTES + id.len() + name.len() + arguments.len())
    }

    /// Comes before each piece that ends thoughts.
    fn answer(&mut self, sink: Sink<'_>) {
        if !std::mem::replace(&mut self.has_answered, true) && self.has_thought {
            self.attach(sink);
        }
    }

    fn attach(&mut self, sink: Sink<'_>) {
        let attached = self.attachments.take(|call| self.calls.client_id(call));
        if !attached.is_empty() {
            sink(Piece::Attached(attached));
        }
    }

    fn count(&mut self, bytes: usize) -> Result<(), BrokenResponse> {
        self.bytes += bytes;
        if self.bytes > TEXT_BYTES_MAX { Err(BrokenResponse::TooLong) } else { Ok(()) }
    }
}

/// The elements of a list, or the value itself.
fn list(json: &RawValue) -> Vec<&RawValue> {
    serde_json::from_str(json.get()).unwrap_or_else(|_| vec![json])
}

#[derive(Default, Deserialize)]
struct Part<'a> {
    #[serde(rename = "type", borrow)]
    kind: Option<&'a RawValue>,
    #[serde(borrow)]
    text: Option<&'a RawValue>,
    /// Like `summary`, a text or a list of parts.
    #[serde(borrow)]
    thinking: Option<&'a RawValue>,
    #[serde(borrow)]
    summary: Option<&'a RawValue>,
}

#[derive(Deserialize)]
struct Logprobs<'a> {
    #[serde(borrow)]
    content: Option<Vec<&'a RawValue>>,
}

/// The size of a call besides its texts, so that calls without text are limited too.
const CALL_BYTES: usize = 256;
const REASON_SHOWN_MAX: usize = 64;
