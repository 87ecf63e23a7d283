//! Rewrites the messages of a chat for templates and APIs that accept less than OpenAI's. Each message is an object.
//!
//! No rewrite depends on later messages, so a conversation keeps the beginning that the server has cached.

use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

pub(super) fn remove(messages: &mut [Value], field: &str) {
    for message in assistant_messages(messages) {
        message.remove(field);
    }
}

pub(super) fn remove_attachments(messages: &mut [Value]) {
    let known = ["role", "content", "name", "refusal", "audio", "tool_calls", "function_call", "prefix"];
    for message in assistant_messages(messages) {
        message.retain(|name, _| {
            known.contains(&&**name) || ["reasoning", "reasoning_content"].contains(&&**name)
        });
        for call in calls(message) {
            call.retain(|name, _| ["id", "type", "function", "custom"].contains(&&**name));
            if let Some(Value::Object(function)) = call.get_mut("function") {
                function.retain(|name, _| name == "name" || name == "arguments");
            }
        }
    }
}

pub(super) fn add_reasoning_content(messages: &mut [Value]) {
    for message in assistant_messages(messages).filter(|message| message.contains_key("tool_calls")) {
        if message.get("reasoning_content").and_then(Value::as_str).is_none_or(str::is_empty) {
            // Kimi takes an empty one for a missing one.
            message.insert("reasoning_content".into(), " ".into());
        }
    }
}

/// Gemini documents this value for calls that it has not made itself.
pub(super) fn add_thought_signature(messages: &mut [Value]) {
    for call in assistant_messages(messages).filter_map(|message| calls(message).next()) {
        let signature = json!({ "google": { "thought_signature": "skip_thought_signature_validator" } });
        call.entry("extra_content").or_insert(signature);
    }
}

pub(super) fn fill_content(messages: &mut [Value]) {
    for message in
        assistant_messages(messages).filter(|message| message.get("content").is_none_or(Value::is_null))
    {
        message.insert("content".into(), "".into());
    }
}

pub(super) fn name_results(messages: &mut [Value]) {
    let mut calls = Value::Null;
    for message in messages {
        if message["role"] == "assistant" {
            calls = message["tool_calls"].clone();
        }
        let is_answered = |call: &&Value| message["role"] == "tool" && call["id"] == message["tool_call_id"];
        if let Some(call) = calls.as_array().into_iter().flatten().find(is_answered) {
            message["name"] = call["function"]["name"].clone();
        }
    }
}

pub(super) fn fill_results(messages: &mut [Value]) {
    for message in messages.iter_mut().filter(|message| message["role"] == "tool" && message["content"] == "")
    {
        message["content"] = "The tool has returned nothing.".into();
    }
}

/// Also tells calls apart to which a server has given one id in several turns.
pub(super) fn shorten_call_ids(messages: &mut [Value]) {
    let mut uses = BTreeMap::<String, u32>::new();
    let mut shorten = |id: Option<&mut Value>, is_call: bool| {
        let Some(Value::String(id)) = id else { return };
        let uses = uses.entry(id.clone()).or_default();
        *uses += u32::from(is_call);
        if *uses > 1 || id.len() != CALL_ID_CHARS || !id.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            *id = blake3::hash(format!("{uses} {id}").as_bytes()).to_hex()[..CALL_ID_CHARS].to_owned();
        }
    };
    for message in messages.iter_mut().filter_map(Value::as_object_mut) {
        shorten(message.get_mut("tool_call_id"), false);
        calls(message).for_each(|call| shorten(call.get_mut("id"), true));
    }
}

/// Gives each call after the first a turn of its own, directly before its result.
pub(super) fn split_calls(messages: &mut Vec<Value>) {
    let mut later = Vec::new();
    for mut message in std::mem::take(messages) {
        if let Some(Value::Array(calls)) = message.get_mut("tool_calls") {
            later = calls.split_off(calls.len().min(1));
        } else if let Some(at) = later.iter().position(|call| call["id"] == message["tool_call_id"]) {
            messages.push(json!({ "role": "assistant", "content": "", "tool_calls": [later.remove(at)] }));
        }
        messages.push(message);
    }
}

pub(super) fn developer_as_system(messages: &mut [Value]) {
    for message in messages.iter_mut().filter(|message| message["role"] == "developer") {
        message["role"] = "system".into();
    }
}

pub(super) fn answer_results(messages: &mut Vec<Value>) {
    for message in std::mem::take(messages) {
        let is_input = message["role"] == "user" || message["role"] == "system";
        if is_input && messages.last().is_some_and(|last| last["role"] == "tool") {
            messages.push(json!({ "role": "assistant", "content": "Done." }));
        }
        messages.push(message);
    }
}

pub(super) fn late_system_as_user(messages: &mut Vec<Value>) {
    let first = messages.iter().take_while(|message| message["role"] == "system").count();
    let mut later = messages.split_off(first);
    as_user(&mut later, "system");
    messages.append(&mut later);
}

pub(super) fn join(messages: &mut Vec<Value>) {
    std::mem::take(messages).into_iter().for_each(|message| push_joined(messages, message));
}

/// Only these turns are joined with their neighbours.
pub(super) fn as_user(messages: &mut Vec<Value>, role: &str) {
    let mut follows_one = false;
    for mut message in std::mem::take(messages) {
        let is_one = message["role"] == role;
        if is_one {
            message = json!({ "role": "user", "content": message["content"].take() });
        }
        if is_one || follows_one {
            push_joined(messages, message);
        } else {
            messages.push(message);
        }
        follows_one = is_one;
    }
}

/// Adds a message, as a part of the last one if both are only content of one role.
fn push_joined(messages: &mut Vec<Value>, mut message: Value) {
    let is_content =
        |one: &Value| one["role"] != "tool" && one["tool_calls"].is_null() && !one["content"].is_null();
    match messages.last_mut() {
        Some(last) if last["role"] == message["role"] && is_content(last) && is_content(&message) => {
            last["content"] = match (last["content"].take(), message["content"].take()) {
                (Value::String(first), Value::String(second)) => (first + "\n\n" + &second).into(),
                (first, second) => parts(first).into_iter().chain(parts(second)).collect(),
            };
        }
        _ => messages.push(message),
    }
}

fn parts(content: Value) -> Vec<Value> {
    match content {
        Value::Array(parts) => parts,
        text => vec![json!({ "type": "text", "text": text })],
    }
}

fn assistant_messages(messages: &mut [Value]) -> impl Iterator<Item = &mut Map<String, Value>> {
    messages.iter_mut().filter(|message| message["role"] == "assistant").filter_map(Value::as_object_mut)
}

fn calls(message: &mut Map<String, Value>) -> impl Iterator<Item = &mut Map<String, Value>> {
    let calls = message.get_mut("tool_calls").and_then(Value::as_array_mut);
    calls.into_iter().flatten().filter_map(Value::as_object_mut)
}

/// Mistral's rule.
const CALL_ID_CHARS: usize = 9;
