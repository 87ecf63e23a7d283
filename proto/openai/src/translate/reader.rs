//! Takes the answer to a chat apart into pieces that are the same from every server.

use crate::answer::{BrokenAnswer, TEXT_BYTES_MAX};
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;
use std::borrow::Cow;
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
    pub(crate) finish_reason: String,
    /// The stop string that ended the answer, if the engine names it.
    pub(crate) stop: Option<String>,
    pub(crate) usage: Option<Usage>,
    /// The extra field that the edge adds to the stream.
    pub(crate) rhumb: Option<Box<RawValue>>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Usage {
    pub(crate) prompt: u64,
    pub(crate) cached: u64,
    pub(crate) completion: u64,
    pub(crate) reasoning: u64,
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
    end: End,
}

type Sink<'s> = &'s mut dyn FnMut(Piece<'_>);

impl Reader {
    pub(super) fn new(id: &str) -> Self {
        let (id, calls, end) = (id.to_owned(), BTreeMap::new(), End::default());
        Self { id, prompt_tokens: 0, has_begun: false, calls, call_count: 0, bytes: 0, end }
    }

    pub(super) fn chunk(&mut self, data: &[u8], sink: Sink<'_>) -> Result<(), BrokenAnswer> {
        self.read(data, false, sink)
    }

    pub(super) fn whole(&mut self, data: &[u8], sink: Sink<'_>) -> Result<(), BrokenAnswer> {
        self.read(data, true, sink)?;
        // Some servers give no reason when the answer is complete.
        if self.bytes > 0 && self.end.finish_reason.is_empty() {
            "stop".clone_into(&mut self.end.finish_reason);
        }
        Ok(())
    }

    pub(super) fn end(&mut self) -> Result<End, BrokenAnswer> {
        Some(std::mem::take(&mut self.end))
            .filter(|end| !end.finish_reason.is_empty())
            .ok_or(BrokenAnswer::Unfinished)
    }

    fn read(&mut self, data: &[u8], is_whole: bool, sink: Sink<'_>) -> Result<(), BrokenAnswer> {
        let chunk: Chunk<'_> = serde_json::from_slice(data).map_err(|_| BrokenAnswer::BadChunk)?;
        self.end.usage = Usage::of(&chunk.usage).or(self.end.usage);
        self.end.rhumb = chunk.rhumb.map(ToOwned::to_owned).or(self.end.rhumb.take());
        // The chat was requested with a single choice. The first chunk of some servers has none.
        for choice in chunk.choices.into_iter().flatten().filter(|choice| choice.index == 0) {
            if !std::mem::replace(&mut self.has_begun, true) {
                sink(Piece::Begin {
                    created: chunk.created,
                    model: &chunk.model,
                    prompt_tokens: self.prompt_tokens,
                });
            }
            let logprobs = choice.logprobs.and_then(|logprobs| logprobs.content).unwrap_or_default();
            if let Some(delta) = if is_whole { choice.message.or(choice.delta) } else { choice.delta } {
                self.delta(delta, &logprobs, sink)?;
            }
            if self.end.finish_reason.is_empty() {
                self.end.finish_reason = choice.finish_reason.unwrap_or_default().into_owned();
                self.end.stop = choice.stop_reason.as_str().map(str::to_owned);
            }
        }
        Ok(())
    }

    fn delta(
        &mut self,
        delta: Delta<'_>,
        logprobs: &[&RawValue],
        sink: Sink<'_>,
    ) -> Result<(), BrokenAnswer> {
        // Some servers send the same thoughts under both names.
        let thoughts = [&delta.reasoning, &delta.reasoning_content].into_iter().filter_map(Value::as_str);
        if let Some(text) = thoughts.into_iter().find(|text| !text.is_empty()) {
            self.count(text.len())?;
            sink(Piece::Reasoning(text));
        }
        if let Some(text) = delta.content.filter(|text| !text.is_empty()) {
            self.count(text.len() + logprobs.iter().map(|one| one.get().len()).sum::<usize>())?;
            sink(Piece::Text { text: &text, logprobs });
        }
        if let Some(text) = delta.refusal.filter(|text| !text.is_empty()) {
            self.count(text.len())?;
            sink(Piece::Refusal(&text));
        }
        // The place in the list is the only number that calls of a whole answer have.
        (0..).zip(delta.tool_calls.into_iter().flatten()).try_for_each(|(at, call)| self.call(at, call, sink))
    }

    fn call(&mut self, at: u64, call: Call<'_>, sink: Sink<'_>) -> Result<(), BrokenAnswer> {
        let Function { name, arguments } = call.function.unwrap_or_default();
        let [id, name, arguments] = [call.id, name, arguments].map(Option::unwrap_or_default);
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

impl Usage {
    /// A number that is missing or odd counts as 0: it must not cost the client its answer.
    fn of(usage: &Value) -> Option<Self> {
        let count = |value: &Value| value.as_f64().map_or(0, |count| count as u64);
        usage.is_object().then(|| Self {
            prompt: count(&usage["prompt_tokens"]),
            cached: count(&usage["prompt_tokens_details"]["cached_tokens"]),
            completion: count(&usage["completion_tokens"]),
            reasoning: count(&usage["completion_tokens_details"]["reasoning_tokens"]),
        })
    }
}

/// A chunk of a chat, or a whole answer. Some servers leave out many fields.
#[derive(Deserialize)]
struct Chunk<'a> {
    #[serde(default)]
    created: u64,
    #[serde(default, borrow)]
    model: Cow<'a, str>,
    #[serde(borrow)]
    choices: Option<Vec<Choice<'a>>>,
    #[serde(default)]
    usage: Value,
    #[serde(borrow)]
    rhumb: Option<&'a RawValue>,
}

#[derive(Deserialize)]
struct Choice<'a> {
    #[serde(default)]
    index: u64,
    #[serde(borrow)]
    delta: Option<Delta<'a>>,
    /// In whole answers. Some servers also send it in chunks, with the whole text so far.
    #[serde(borrow)]
    message: Option<Delta<'a>>,
    #[serde(borrow)]
    logprobs: Option<Logprobs<'a>>,
    finish_reason: Option<Cow<'a, str>>,
    /// A string or the id of a token, from vLLM and SGLang.
    #[serde(default, alias = "matched_stop")]
    stop_reason: Value,
}

#[derive(Deserialize)]
struct Delta<'a> {
    content: Option<Cow<'a, str>>,
    refusal: Option<Cow<'a, str>>,
    #[serde(default)]
    reasoning: Value,
    #[serde(default)]
    reasoning_content: Value,
    #[serde(borrow)]
    tool_calls: Option<Vec<Call<'a>>>,
}

#[derive(Deserialize)]
struct Call<'a> {
    index: Option<u64>,
    id: Option<Cow<'a, str>>,
    #[serde(borrow)]
    function: Option<Function<'a>>,
}

#[derive(Deserialize, Default)]
struct Function<'a> {
    name: Option<Cow<'a, str>>,
    arguments: Option<Cow<'a, str>>,
}

#[derive(Deserialize)]
struct Logprobs<'a> {
    #[serde(borrow)]
    content: Option<Vec<&'a RawValue>>,
}

/// The size of a call besides its texts, so that calls without text are limited too.
const CALL_BYTES: usize = 256;
