//! A chunk, or a whole response, which has the same fields. Texts stay JSON until a translation needs them.

use super::lenient::{Field, Object};
use super::usage::Reported;
use super::{Incomplete, ServerError};
use serde::Deserialize;
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::fmt;

#[derive(Deserialize)]
pub(crate) struct Chunk<'a> {
    #[serde(default)]
    pub(crate) created: Field,
    #[serde(borrow)]
    pub(crate) model: Option<&'a RawValue>,
    #[serde(borrow)]
    choices: Option<Vec<Choice<'a>>>,
    #[serde(default)]
    usage: Object<Box<Reported>>,
    #[serde(default)]
    x_groq: Object<Beside>,
    /// MiniMax
    #[serde(default)]
    base_resp: Object<Beside>,
    #[serde(default)]
    error: Field,
    /// With `detail`, the forms of an error that is not inside `error`.
    #[serde(default)]
    message: Field,
    #[serde(default)]
    detail: Field,
    /// The field that the edge adds to a stream.
    #[serde(borrow)]
    pub(crate) rhumb: Option<&'a RawValue>,
    /// The edge adds this one too, if the request asks for it.
    #[serde(borrow)]
    pub(crate) moderation: Option<&'a RawValue>,
}

/// An object in which a provider has fields of its own.
#[derive(Deserialize)]
struct Beside {
    #[serde(default)]
    usage: Object<Box<Reported>>,
    #[serde(default)]
    error: Field,
    #[serde(default)]
    status_code: Field,
}

impl Beside {
    fn is_error(&self) -> bool {
        !self.error.is_empty() || self.status_code.count() > Some(0)
    }
}

#[derive(Deserialize)]
pub(crate) struct Choice<'a> {
    #[serde(default)]
    index: Field,
    #[serde(borrow, default)]
    delta: Object<Turn<'a>>,
    /// In whole responses. Some servers also send it in chunks, with the whole text so far.
    #[serde(borrow, default)]
    message: Object<Turn<'a>>,
    /// In completions.
    #[serde(borrow)]
    text: Option<&'a RawValue>,
    #[serde(borrow)]
    pub(crate) logprobs: Option<&'a RawValue>,
    #[serde(borrow)]
    finish_reason: Option<&'a RawValue>,
    /// A string or the id of a token, from vLLM.
    #[serde(borrow)]
    stop_reason: Option<&'a RawValue>,
    /// The same from SGLang.
    #[serde(borrow)]
    matched_stop: Option<&'a RawValue>,
    /// Kimi's place for it.
    #[serde(default)]
    usage: Object<Box<Reported>>,
    /// OpenRouter's place for it.
    #[serde(default)]
    error: Field,
}

/// The model's message, or a piece of it. Fields without content are left out.
#[derive(Default)]
pub(crate) struct Turn<'a> {
    /// A string, or a list of parts.
    pub(crate) content: Option<&'a RawValue>,
    pub(crate) refusal: Option<&'a RawValue>,
    /// Some servers send the same thoughts under both names.
    pub(crate) reasoning: Option<&'a RawValue>,
    pub(crate) tool_calls: Vec<Call<'a>>,
    /// Sound, images, and whatever else a server attaches.
    pub(crate) other: Fields<'a>,
}

/// A tool call, or a piece of it.
#[derive(Default)]
pub(crate) struct Call<'a> {
    pub(crate) index: Option<u64>,
    pub(crate) id: Option<&'a RawValue>,
    pub(crate) function: Function<'a>,
    pub(crate) other: Fields<'a>,
}

#[derive(Default)]
pub(crate) struct Function<'a> {
    pub(crate) name: Option<&'a RawValue>,
    /// A string with JSON, or from some servers an object.
    pub(crate) arguments: Option<&'a RawValue>,
    pub(crate) other: Fields<'a>,
}

pub(crate) type Fields<'a> = Vec<(Cow<'a, str>, &'a RawValue)>;

impl<'a> Chunk<'a> {
    /// Fails for an error in any form.
    pub(crate) fn parse(json: &'a str) -> Result<Self, Incomplete> {
        let in_band = || Incomplete::Error(Box::new(ServerError::in_band(json.as_bytes())));
        // Gemini's errors are lists, which serde would read field by field.
        if json.trim_ascii_start().starts_with('[') {
            return Err(if json.contains("\"error\"") { in_band() } else { Incomplete::Malformed });
        }
        let chunk: Self = serde_json::from_str(json).map_err(|_| Incomplete::Malformed)?;
        let is_bare_error = chunk.choices.is_none() && !(chunk.message.is_empty() && chunk.detail.is_empty());
        let has_error = !chunk.error.is_empty() || chunk.choices().iter().any(|one| !one.error.is_empty());
        let is_beside = [&chunk.x_groq.0, &chunk.base_resp.0].into_iter().flatten().any(Beside::is_error);
        if has_error || is_bare_error || is_beside { Err(in_band()) } else { Ok(chunk) }
    }

    pub(crate) fn choices(&self) -> &[Choice<'a>] {
        self.choices.as_deref().unwrap_or_default()
    }

    /// The usage, and whether it is in the place where clients look for it.
    pub(crate) fn usage(&self) -> Option<(&Reported, bool)> {
        let beside = self.x_groq.0.as_ref().and_then(|beside| beside.usage.0.as_deref());
        let elsewhere = || beside.or_else(|| self.choices().first()?.usage.0.as_deref());
        self.usage.0.as_deref().map(|usage| (usage, true)).or_else(|| Some((elsewhere()?, false)))
    }
}

impl<'a> Choice<'a> {
    pub(crate) fn index(&self) -> u64 {
        self.index.count().unwrap_or(0)
    }

    pub(crate) fn turn(&self, is_whole: bool) -> Option<&Turn<'a>> {
        self.message.0.as_ref().filter(|_| is_whole).or(self.delta.0.as_ref())
    }

    /// Some servers write an empty string or the word for nothing while the response goes on.
    pub(crate) fn finish_reason(&self) -> Option<Cow<'a, str>> {
        #[derive(Deserialize)]
        struct Typed<'a> {
            #[serde(rename = "type", borrow)]
            kind: Cow<'a, str>,
        }
        let json = self.finish_reason.filter(|json| has_content(json))?;
        // Some versions of SGLang send an object.
        let typed = || serde_json::from_str(json.get()).ok().map(|typed: Typed<'a>| typed.kind);
        let reason = text(json).or_else(typed).unwrap_or(json.get().into());
        Some(reason).filter(|reason| !matches!(&**reason, "null" | "None" | "none" | "not_finished"))
    }

    /// The stop string that has ended the response, if the engine names it.
    pub(crate) fn stop(&self) -> Option<Cow<'a, str>> {
        self.stop_reason.or(self.matched_stop).and_then(text)
    }

    /// The length of its texts, or `None` without content. Sound and images are content without a length.
    pub(super) fn content_bytes(&self, is_whole: bool) -> Option<usize> {
        let length = |json: Option<&RawValue>| json.map_or(0, |json| json.get().len().saturating_sub(2));
        let Some(turn) = self.turn(is_whole) else {
            return self.text.is_some_and(has_content).then(|| length(self.text));
        };
        let calls =
            turn.tool_calls.iter().map(|call| length(call.function.name) + length(call.function.arguments));
        let bytes =
            [turn.content.or(self.text), turn.refusal, turn.reasoning].into_iter().map(length).chain(calls);
        // New kinds of content get new fields, and a response of a new kind must not wait for its end.
        Some(bytes.sum()).filter(|bytes| *bytes > 0 || !turn.tool_calls.is_empty() || !turn.other.is_empty())
    }

    /// Its text, if it has one and no other.
    pub(crate) fn only_text(&self) -> Option<&'a RawValue> {
        let Some(turn) = self.turn(false) else { return self.text };
        let is_alone = turn.refusal.is_none() && turn.reasoning.is_none() && turn.tool_calls.is_empty();
        turn.content.or(self.text).filter(|_| is_alone)
    }
}

/// Some servers send incomplete characters. Checking all once is also faster than serde_json's check of each string.
pub fn as_text(data: &[u8]) -> Cow<'_, str> {
    // The lossy conversion is several times slower, even for valid text.
    simdutf8::basic::from_utf8(data).map_or_else(|_| String::from_utf8_lossy(data), Into::into)
}

/// The value if it is a string. Half of a surrogate pair becomes replacement characters.
pub(crate) fn text(json: &RawValue) -> Option<Cow<'_, str>> {
    let inside = json.get().strip_prefix('"')?.strip_suffix('"')?;
    if !inside.contains('\\') {
        return Some(inside.into());
    }
    serde_json::Deserializer::from_str(json.get()).deserialize_bytes(Lossy).ok().map(Cow::Owned)
}

fn has_content(json: &RawValue) -> bool {
    !matches!(json.get(), "null" | "false" | "\"\"" | "[]" | "{}")
}

struct Lossy;

impl Visitor<'_> for Lossy {
    type Value = String;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<String, E> {
        Ok(as_text(bytes).into_owned())
    }
}

/// The name of a field, which is copied only if it has escapes.
#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'de: 'a, 'a> Deserialize<'de> for Turn<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(TurnVisitor)
    }
}

struct TurnVisitor;

impl<'de> Visitor<'de> for TurnVisitor {
    type Value = Turn<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a message")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Turn<'de>, A::Error> {
        let mut turn = Turn::default();
        while let Some((Name(name), json)) = map.next_entry::<_, &RawValue>()? {
            match &*name {
                _ if !has_content(json) => {}
                "role" => {}
                "content" => turn.content = Some(json),
                "refusal" => turn.refusal = Some(json),
                "reasoning" | "reasoning_content" if json.get().starts_with('"') => {
                    turn.reasoning = Some(json);
                }
                "tool_calls" => {
                    // Older versions of TGI send one call without a list.
                    let single = |_| serde_json::from_str(json.get()).map(|call| vec![call]);
                    let calls = serde_json::from_str(json.get()).or_else(single);
                    turn.tool_calls = calls.map_err(serde::de::Error::custom)?;
                }
                _ => turn.other.push((name, json)),
            }
        }
        Ok(turn)
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for Call<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(CallVisitor)
    }
}

struct CallVisitor;

impl<'de> Visitor<'de> for CallVisitor {
    type Value = Call<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a tool call")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Call<'de>, A::Error> {
        let mut call = Call::default();
        while let Some((Name(name), json)) = map.next_entry::<_, &RawValue>()? {
            match &*name {
                _ if !has_content(json) => {}
                "type" => {}
                "index" => call.index = serde_json::from_str(json.get()).ok().and_then(Field::count),
                "id" => call.id = Some(json),
                "function" => {
                    let mut from = serde_json::Deserializer::from_str(json.get());
                    call.function = from.deserialize_map(FunctionVisitor).unwrap_or_default();
                }
                _ => call.other.push((name, json)),
            }
        }
        Ok(call)
    }
}

struct FunctionVisitor;

impl<'de> Visitor<'de> for FunctionVisitor {
    type Value = Function<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a function")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Function<'de>, A::Error> {
        let mut function = Function::default();
        while let Some((Name(name), json)) = map.next_entry::<_, &RawValue>()? {
            match &*name {
                _ if !has_content(json) => {}
                "name" => function.name = Some(json),
                "arguments" => function.arguments = Some(json),
                _ => function.other.push((name, json)),
            }
        }
        Ok(function)
    }
}
