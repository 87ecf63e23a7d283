//! Rewrites the choices of a chunk or a whole response, where the server's own would mislead the client.

use super::{edit_inside, edited};
use crate::json::{Object, list_to_json};

/// Says of some choices, by their index, that the token limit has ended them.
pub(super) fn end_by_length(json: &[u8], is_cut: impl Fn(u64) -> bool) -> Option<Vec<u8>> {
    edit_choices(json, |choice| {
        if is_cut(choice.get("index").unwrap_or(0)) {
            choice.set("finish_reason", "length");
        }
    })
}

/// Keeps `kept` of the `all` tokens that the choices have. The edge has no tokenizer, so it goes by their share of the text.
pub(super) fn shorten(json: &[u8], kept: u64, all: u64) -> Option<Vec<u8>> {
    edit_choices(json, |choice| {
        let mut bytes = 0_u128;
        edit_texts(&mut choice.clone(), &mut |text| bytes += text.len() as u128);
        let mut left = (bytes * u128::from(kept) / u128::from(all.max(1))) as usize;
        edit_texts(choice, &mut |text| {
            let length = text.len();
            text.truncate(text.floor_char_boundary(left));
            left = left.saturating_sub(length);
        });
        choice.clear("logprobs");
        choice.set("finish_reason", "length");
    })
}

/// A whole response as the only chunk of a stream.
pub(super) fn as_chunk(json: &[u8]) -> Option<Vec<u8>> {
    let chunk = edit_choices(json, |choice| {
        if !choice.is_set("finish_reason") {
            choice.set("finish_reason", "stop");
        }
        if choice.json("message").is_some() {
            choice.remove("delta");
            choice.rename("message", "delta");
            let mut indexes = 0..;
            edit_inside(choice, "delta", |delta| {
                edit_list(delta, "tool_calls", |call| call.set("index", indexes.next()));
            });
        }
    })?;
    let mut chunk = edited(&chunk, |chunk| {
        if chunk.json("object") == Some("\"chat.completion\"") {
            chunk.set("object", "chat.completion.chunk");
        }
    })?;
    // Outside of strings these are only white space, and they would end the event.
    chunk.retain(|byte| !matches!(byte, b'\n' | b'\r'));
    Some(chunk)
}

pub(super) fn remove_prefill(response: &mut Object<'_>, prefill: &str) {
    edit_list(response, "choices", |choice| {
        edit_inside(choice, "message", |message| {
            if let Some(rest) =
                message.get::<String>("content").as_ref().and_then(|text| text.strip_prefix(prefill))
            {
                message.set("content", rest);
            }
        });
    });
}

/// Python writes `NaN` and `Infinity`, mostly as log probabilities, and few parsers read them. `None` if it has neither.
pub(super) fn with_finite_numbers(json: &[u8]) -> Option<Vec<u8>> {
    const WORDS: [(&[u8], &[u8]); 3] = [(b"NaN", b"null"), (b"-Infinity", b"-9999"), (b"Infinity", b"9999")];
    let (mut out, mut rest, mut is_in_string) = (Vec::with_capacity(json.len()), json, false);
    while let Some(&byte) = rest.first() {
        let word = WORDS.into_iter().find(|(word, _)| !is_in_string && rest.starts_with(word));
        let same = &rest[..rest.len().min(1 + usize::from(byte == b'\\'))];
        let (read, written) = word.unwrap_or((same, same));
        is_in_string ^= byte == b'"';
        out.extend_from_slice(written);
        rest = &rest[read.len()..];
    }
    (out != json).then_some(out)
}

/// Visits the texts of a choice in the order in which models write them.
fn edit_texts(choice: &mut Object<'_>, edit: &mut impl FnMut(&mut String)) {
    let mut edit_field = |object: &mut Object<'_>, name: &str| {
        if let Some(mut text) = object.get(name) {
            edit(&mut text);
            object.set(name, text);
        }
    };
    let turn = if choice.is_set("delta") { "delta" } else { "message" };
    if choice.is_set(turn) {
        edit_inside(choice, turn, |turn| {
            ["reasoning", "reasoning_content", "content"].into_iter().for_each(|name| edit_field(turn, name));
            edit_list(turn, "tool_calls", |call| {
                edit_inside(call, "function", |it| edit_field(it, "arguments"));
            });
        });
    }
}

fn edit_choices(json: &[u8], edit: impl FnMut(&mut Object<'_>)) -> Option<Vec<u8>> {
    edited(json, |response| edit_list(response, "choices", edit))
}

fn edit_list(outer: &mut Object<'_>, name: &str, edit: impl FnMut(&mut Object<'_>)) {
    let Some(mut list) = outer.get::<Vec<Object<'_>>>(name) else { return };
    list.iter_mut().for_each(edit);
    let list = list_to_json(&list);
    outer.set_json(name, list);
}
