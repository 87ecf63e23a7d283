//! Collects the fields that a server attaches to its message and to its calls, such as the signatures of thoughts.
//!
//! The server expects each back as a whole response would have had it, so the pieces of a stream are merged: texts are
//! joined, objects are merged by field, and lists grow, except where an element continues an earlier one.

use super::carrier::{Attachment, CARRIED_BYTES_MAX, Holder};
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct Attachments {
    fields: BTreeMap<(Holder<usize>, String), Field>,
    bytes: usize,
}

#[derive(Default)]
struct Field {
    value: Value,
    bytes: usize,
    has_changed: bool,
    /// It was too long or unreadable. A part of it would be worse than nothing.
    is_lost: bool,
}

impl Attachments {
    pub(super) fn add(&mut self, holder: Holder<usize>, name: &str, piece: &RawValue) {
        if !holder.can_have(name) {
            return;
        }
        let key = (holder, name.to_owned());
        if self.fields.len() == FIELDS_MAX && !self.fields.contains_key(&key) {
            return;
        }
        let field = self.fields.entry(key).or_default();
        let piece = Some(piece.get()).filter(|piece| !field.is_lost && piece.len() <= CARRIED_BYTES_MAX);
        let grown =
            piece.and_then(|piece| Some(merge(&mut field.value, serde_json::from_str(piece).ok()?, name)));
        match grown.filter(|bytes| self.bytes + bytes <= CARRIED_BYTES_MAX) {
            Some(bytes) => {
                self.bytes += bytes;
                field.bytes += bytes;
                field.has_changed |= bytes > 0;
            }
            None => {
                self.bytes -= field.bytes;
                *field = Field { is_lost: true, ..Field::default() };
            }
        }
    }

    /// The fields that have changed since the last time. The fields of calls wait until `id_of` knows the call.
    pub(super) fn take<'a>(&mut self, id_of: impl Fn(usize) -> Option<&'a str>) -> Vec<Attachment> {
        let changed =
            self.fields.iter_mut().filter(|(_, field)| field.has_changed && !is_blank(&field.value));
        let attachment = |((holder, name), field): (&(Holder<usize>, String), &mut Field)| {
            let holder = match *holder {
                Holder::Message => Holder::Message,
                Holder::Call(call) => Holder::Call(id_of(call)?.to_owned()),
                Holder::Function(call) => Holder::Function(id_of(call)?.to_owned()),
            };
            field.has_changed = false;
            Some((holder, name.clone(), to_raw_value(&field.value).ok()?))
        };
        changed.filter_map(attachment).collect()
    }
}

/// Returns about how many bytes were added: at least one if anything has changed.
fn merge(known: &mut Value, piece: Value, name: &str) -> usize {
    match (known, piece) {
        (Value::String(known), Value::String(piece))
            if is_text(name) || *known != piece && !is_label(name) =>
        {
            known.push_str(&piece);
            piece.len()
        }
        (Value::Object(known), Value::Object(piece)) => {
            // With the signature, some servers send the whole text again.
            let is_signed = is_signed(&piece);
            let mut bytes = 0;
            for (name, value) in piece {
                match known.get_mut(&name) {
                    Some(known) if is_signed && *known == value => {}
                    Some(known) => bytes += merge(known, value, &name),
                    None => {
                        bytes += name.len() + size(&value);
                        known.insert(name, value);
                    }
                }
            }
            bytes
        }
        (Value::Array(known), Value::Array(piece)) => {
            // The elements of one piece are distinct.
            let recent = known.len().saturating_sub(RECENT)..known.len();
            let mut bytes = 0;
            for (place, element) in piece.into_iter().enumerate() {
                let is_next = |at: usize| place == 0 && at + 1 == recent.end;
                match recent.clone().rfind(|at| continues(&known[*at], &element, is_next(*at))) {
                    Some(at) => bytes += merge(&mut known[at], element, ""),
                    None => {
                        bytes += size(&element);
                        known.push(element);
                    }
                }
            }
            bytes
        }
        (known, piece) if *known == piece || !known.is_null() && is_blank(&piece) => 0,
        (known, piece) => {
            *known = piece;
            size(known)
        }
    }
}

/// Whether an element of a list is a piece or a repetition of an earlier one.
fn continues(known: &Value, piece: &Value, is_next: bool) -> bool {
    let (Value::Object(known), Value::Object(piece)) = (known, piece) else { return known == piece };
    let differs = |name: &str| {
        known.get(name).zip(piece.get(name)).is_some_and(|(a, b)| a != b && !a.is_null() && !b.is_null())
    };
    let has_text =
        |fields: &Map<String, Value>| fields.iter().any(|(name, text)| is_text(name) && !is_blank(text));
    if ["type", "index", "id"].into_iter().any(differs) {
        return false;
    }
    if piece.get("index").is_some_and(Value::is_number) {
        return true;
    }
    // Without numbers, a signature ends its text, and more text begins the next element.
    let goes_on = if has_text(piece) { !is_signed(known) } else { is_signed(piece) && has_text(known) };
    is_next && goes_on || known == piece
}

/// Its pieces are joined even if they are equal. For other strings, an equal piece is a repetition.
fn is_text(name: &str) -> bool {
    matches!(
        name,
        "text" | "thinking" | "thought" | "summary" | "content" | "reasoning" | "reasoning_content"
    ) || name.ends_with("_text")
}

/// It never comes in pieces.
fn is_label(name: &str) -> bool {
    matches!(name, "type" | "format" | "id" | "status" | "phase") || name.ends_with("_id")
}

fn is_signed(fields: &Map<String, Value>) -> bool {
    fields.get("signature").is_some_and(|signature| !is_blank(signature))
}

/// Many servers send all their fields each time, mostly without content.
fn is_blank(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::String(text) => text.is_empty(),
        Value::Array(list) => list.iter().all(is_blank),
        Value::Object(fields) => fields.values().all(is_blank),
        Value::Bool(true) | Value::Number(_) => false,
    }
}

fn size(value: &Value) -> usize {
    VALUE_BYTES
        + match value {
            Value::String(text) => text.len(),
            Value::Array(list) => list.iter().map(size).sum(),
            Value::Object(fields) => fields.iter().map(|(name, value)| name.len() + size(value)).sum(),
            _ => 0,
        }
}

/// A few for each of hundreds of calls.
const FIELDS_MAX: usize = 1024;
/// How many of a list's last elements a piece may continue. This bounds the work for each piece.
const RECENT: usize = 32;
/// What a value counts besides its text. It is not the size of `Value`, which changes with the features of serde_json.
const VALUE_BYTES: usize = 32;
