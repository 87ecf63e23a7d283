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

    /// If the chunk fits, writes it to `edited` and returns its text and ids.
    pub(crate) fn apply<'a>(&self, chunk: &'a str, edited: &mut String) -> Option<(Cow<'a, str>, Vec<u32>)> {
        let [before, between, after] = &self.received;
        let rest = chunk.strip_prefix(before)?.strip_suffix(after)?;
        let mut values = serde_json::Deserializer::from_str(rest).into_iter();
        let Text(text) = values.next()?.ok().filter(|Text(text)| !text.is_empty())?;
        let (text_json, rest) = rest.split_at(values.byte_offset());
        let ids = match (ids_field(self.engine), rest.strip_prefix(between)?) {
            (Some(_), json) => parse_ids(self.engine, json)?,
            (None, "") => Vec::new(),
            (None, _) => return None,
        };
        edited.clear();
        edited.extend([&self.edited[0], text_json, &self.edited[1]]);
        Some((text, ids))
    }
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
