//! Edits a chunk without parsing all of it. Most chunks of a stream differ only in their text and their token ids.

use crate::chunk::{ids_field, parse_ids};
use crate::json::{Object, Text};
use crate::transcript::Channel;
use std::borrow::Cow;
use std::ops::Range;
use types::Engine;

/// A chunk before and after it was edited.
#[derive(Debug)]
pub(crate) struct Pattern {
    engine: Engine,
    pub(crate) channel: Channel,
    /// What the server sends before the text, between the text and the ids, and after the ids.
    received: [String; 3],
    /// What the client gets before and after the text.
    edited: [String; 2],
}

impl Pattern {
    /// Learns from a chunk with one piece of text, which the edit has not changed, and ids, which it has removed.
    pub(crate) fn learn(engine: Engine, channel: Channel, received: &str, edited: &str) -> Option<Self> {
        if received.len() > CHUNK_BYTES_MAX {
            return None;
        }
        let text = text_in(received, &channel)?;
        let ids = match ids_field(engine) {
            Some(field) => find(received, &["choices", field])?,
            None => text.end..text.end,
        };
        let received = [&received[..text.start], received.get(text.end..ids.start)?, &received[ids.end..]];
        let text = text_in(edited, &channel)?;
        let edited = [&edited[..text.start], &edited[text.end..]];
        Some(Self {
            engine,
            channel,
            received: received.map(str::to_owned),
            edited: edited.map(str::to_owned),
        })
    }

    /// If the chunk fits, writes it to `edited`, adds its ids to `ids`, and returns its text.
    pub(crate) fn apply<'a>(
        &self,
        chunk: &'a [u8],
        edited: &mut Vec<u8>,
        ids: &mut Vec<u32>,
    ) -> Option<Cow<'a, str>> {
        let [before, between, after] = self.received.each_ref().map(String::as_bytes);
        let rest = chunk.strip_prefix(before)?.strip_suffix(after)?;
        let (text, length) = text_at_start(rest).filter(|(text, _)| !text.is_empty())?;
        let (text_json, rest) = rest.split_at(length);
        match (ids_field(self.engine), rest.strip_prefix(between)?) {
            (Some(_), json) if let (Engine::Vllm, Some(id)) = (self.engine, only_id(json)) => ids.push(id),
            (Some(_), json) => ids.extend(parse_ids(self.engine, str::from_utf8(json).ok()?)?),
            (None, []) => {}
            (None, _) => return None,
        }
        edited.clear();
        for part in [self.edited[0].as_bytes(), text_json, self.edited[1].as_bytes()] {
            edited.extend_from_slice(part);
        }
        Some(text)
    }
}

/// A string, and the length of its JSON.
fn text_at_start(json: &[u8]) -> Option<(Cow<'_, str>, usize)> {
    let inside = json.strip_prefix(b"\"")?;
    let plain = inside.iter().position(|byte| matches!(byte, b'"' | b'\\' | ..b' '))?;
    if inside[plain] == b'"' {
        return Some((str::from_utf8(&inside[..plain]).ok()?.into(), plain + 2));
    }
    let mut values = serde_json::Deserializer::from_slice(json).into_iter();
    let Text(text) = values.next()?.ok()?;
    Some((text, values.byte_offset()))
}

/// Reads a list with one id, as most chunks have it.
fn only_id(json: &[u8]) -> Option<u32> {
    let [b'[', digits @ .., b']'] = json else { return None };
    let add = |id: u32, digit: &u8| id.checked_mul(10)?.checked_add(char::from(*digit).to_digit(10)?);
    digits.first().filter(|first| **first != b'0').and_then(|_| digits.iter().try_fold(0, add))
}

fn text_in(chunk: &str, channel: &Channel) -> Option<Range<usize>> {
    let in_delta = |name| find(chunk, &["choices", "delta", name]);
    match channel {
        Channel::Content => in_delta("content").or_else(|| find(chunk, &["choices", "text"])),
        Channel::Field(name) => in_delta(name),
        Channel::ToolArguments(_) => {
            find(chunk, &["choices", "delta", "tool_calls", "function", "arguments"])
        }
        Channel::ToolName(_) => None,
    }
}

/// Where a nested field has its value. Lists on the way must have exactly one object.
fn find(json: &str, path: &[&str]) -> Option<Range<usize>> {
    path.iter().try_fold(0..json.len(), |range, name| {
        let outer = &json[range];
        let object =
            Object::parse(outer.strip_prefix('[').and_then(|list| list.strip_suffix(']')).unwrap_or(outer))?;
        let value = object.json(name)?;
        // The value is borrowed from `json`, so the difference is its offset.
        let start = value.as_ptr() as usize - json.as_ptr() as usize;
        Some(start..start + value.len())
    })
}

/// Enough for a chunk of a few tokens. Longer ones are rare.
const CHUNK_BYTES_MAX: usize = 2048;
