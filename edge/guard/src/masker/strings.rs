//! Finds the strings of a chunk or of a whole response, and tells which text each of them continues.

use crate::hold::{FRAME, NO_CHOICE, NO_TEXT};
use crate::parts::is_setting;
use serde_json::{Map, Value};
use std::borrow::Cow;
use std::collections::BTreeSet;

/// A string, or arguments that a server has sent as an object.
pub(super) struct Slot<'a> {
    pub(super) choice: u64,
    pub(super) path: &'a str,
    pub(super) key: &'a str,
    /// The object around it has a signature.
    pub(super) is_signed: bool,
    is_in_list: bool,
    value: &'a mut Value,
}

impl Slot<'_> {
    pub(super) fn text(&self) -> Cow<'_, str> {
        self.value.as_str().map_or_else(|| self.value.to_string().into(), Into::into)
    }

    pub(super) fn is_signature(&self) -> bool {
        self.key == "signature" && is_setting(self.key, &self.text())
    }

    /// The path of the object around it.
    pub(super) fn object(&self) -> &str {
        self.path.rsplit_once('/').map_or("", |(object, _)| object)
    }

    /// `None` if it is complete, such as a citation. After a resume, another server may go on under another name.
    pub(super) fn channel(&self) -> Option<&str> {
        let field = self.path.strip_prefix("/delta/").or(self.path.strip_prefix("/message/"));
        match field.unwrap_or_default() {
            _ if self.choice == NO_CHOICE || !self.value.is_string() => None,
            "reasoning" | "reasoning_content" | "thinking" => Some(THOUGHTS),
            "content" => Some(CONTENT),
            field
                if field.starts_with("content/") && self.key == "text" && field.matches('/').count() == 2 =>
            {
                Some(CONTENT)
            }
            _ if self.is_in_list && !STREAMED.contains(&self.key) && !self.key.ends_with("_text") => None,
            _ => Some(self.path),
        }
    }

    pub(super) fn replace(self, new: Value) {
        *self.value = match new.as_str() {
            Some(json) if !self.value.is_string() => serde_json::from_str(json).unwrap_or(new),
            Some(_) | None => new,
        };
    }
}

pub(super) fn each(chunk: &mut Map<String, Value>, has_one_choice: bool, found: &mut dyn FnMut(Slot<'_>)) {
    let root =
        |choice, key, value| Slot { choice, path: key, key, is_signed: false, is_in_list: false, value };
    for (key, value) in chunk {
        if key == "choices" {
            for choice in value.as_array_mut().into_iter().flatten() {
                visit(root(index_of(choice, has_one_choice), "", choice), found);
            }
        } else if !FRAME.contains(&key.as_str()) && !NO_TEXT.contains(&key.as_str()) {
            visit(root(NO_CHOICE, key, value), found);
        }
    }
}

pub(super) fn ended_choices(chunk: &Map<String, Value>, has_one_choice: bool) -> BTreeSet<u64> {
    let choices = chunk.get("choices").and_then(Value::as_array).into_iter().flatten();
    let ended = choices.filter(|choice| choice["finish_reason"].as_str().is_some_and(|it| !it.is_empty()));
    ended.map(|choice| index_of(choice, has_one_choice)).collect()
}

/// Removes the tokens of these choices, which would spell what is masked.
pub(super) fn drop_tokens(chunk: &mut Map<String, Value>, has_one_choice: bool, masked: &BTreeSet<u64>) {
    let choices = chunk.get_mut("choices").and_then(Value::as_array_mut).into_iter().flatten();
    for choice in choices.filter(|choice| masked.contains(&index_of(choice, has_one_choice))) {
        for path in ["/logprobs", "/token_ids", "/delta/token_id", "/delta/token_ids"] {
            if let Some(tokens) = choice.pointer_mut(path) {
                *tokens = Value::Null;
            }
        }
    }
}

fn index_of(choice: &Value, has_one_choice: bool) -> u64 {
    if has_one_choice { 0 } else { choice["index"].as_u64().unwrap_or(0) }
}

fn visit(slot: Slot<'_>, found: &mut dyn FnMut(Slot<'_>)) {
    let Slot { choice, path, key, is_signed, is_in_list, .. } = slot;
    match slot.value {
        Value::String(text) if !text.is_empty() && (key == "signature" || !is_setting(key, text)) => {
            found(slot);
        }
        Value::Object(_) | Value::Array(_) if key == "arguments" => found(slot),
        Value::Array(list) => {
            for (at, value) in (0..).zip(list) {
                // Tokens continue each other.
                let index =
                    value["index"].as_u64().unwrap_or(if path.starts_with("/logprobs") { 0 } else { at });
                visit(
                    Slot {
                        choice,
                        path: &format!("{path}/{index}"),
                        key,
                        is_signed,
                        is_in_list: true,
                        value,
                    },
                    found,
                );
            }
        }
        Value::Object(fields) => {
            let is_signed = fields.get("signature").and_then(Value::as_str).is_some_and(|it| !it.is_empty());
            for (key, value) in fields.iter_mut().filter(|(key, _)| *key != "top_logprobs") {
                visit(
                    Slot { choice, path: &format!("{path}/{key}"), key, is_signed, is_in_list, value },
                    found,
                );
            }
        }
        Value::String(_) | Value::Number(_) | Value::Bool(_) | Value::Null => {}
    }
}

pub(super) const THOUGHTS: &str = "thoughts";
const CONTENT: &str = "content";
/// The fields of a list's entries that come in pieces.
const STREAMED: [&str; 10] = [
    "arguments",
    "input",
    "text",
    "thinking",
    "thought",
    "summary",
    "content",
    "reasoning",
    "token",
    "tokens",
];
