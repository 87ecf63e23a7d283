//! Chats. The other two APIs are translated to and from them, so this serves all three.
//!
//! Chunks are joined by the rules of OpenAI's SDKs rather than by known fields, so that a hit also has those that only
//! one server sends.

use crate::{ENTRY_BYTES_MAX, Key, Scope};
use openai::RequestView;
use openai::outline::FIELDS_MAX;
use openai::sse::{DONE, Framer};
use serde_json::{Map, Value, json};

type Object = Map<String, Value>;

/// A complete response without its id and date, in the pieces that both of its forms are written from.
#[derive(Debug, PartialEq, Eq)]
pub struct Entry {
    /// These two are fields, each with a comma before it.
    head: String,
    end: String,
    message: String,
    /// The message as a delta, if that differs.
    delta: Option<String>,
    logprobs: String,
    usage: String,
    pub prompt_tokens: u64,
}

/// Joins a response while it is sent.
#[derive(Default)]
pub struct Recording {
    events: Framer,
    response: Object,
    choice: Object,
    bytes: usize,
    is_spoiled: bool,
}

/// What a request adds to its [`Scope`]. `None` unless it asks for one response that would be the same each time.
pub fn key(body: &[u8], view: &RequestView) -> Option<Key> {
    let (mut scope, mut is_greedy) = (Scope::default(), None);
    for field in &view.outline.fields {
        let (name, value) = (field.name(body), &body[field.value.clone()]);
        if *name == *b"temperature" {
            is_greedy =
                Some(is_greedy != Some(false) && serde_json::from_slice::<f64>(value).ok() == Some(0.0));
        }
        if !matches!(&*name, b"stream" | b"stream_options") {
            scope.add(&name);
            scope.add(value);
        }
    }
    // For llama.cpp and vLLM, these seeds mean a random one.
    let has_seed = view.seed.is_some_and(|seed| seed != -1 && seed != i64::from(u32::MAX));
    let is_complete = view.outline.fields.len() <= FIELDS_MAX;
    ((is_greedy == Some(true) || has_seed) && view.n == 1 && is_complete).then(|| scope.key())
}

impl Entry {
    pub fn bytes(&self) -> usize {
        let Self { head, end, message, delta, logprobs, usage, .. } = self;
        [head, end, message, logprobs, usage].into_iter().chain(delta).map(String::len).sum()
    }

    pub fn whole(&self, id: &str, created: u64) -> String {
        let Self { head, end, message, logprobs, usage, .. } = self;
        format!(
            r#"{{"id":"chatcmpl-{id}","object":"chat.completion","created":{created}{head},"choices":[{{"index":0,"message":{message},"logprobs":{logprobs}{end}}}],"usage":{usage}}}"#
        )
    }

    pub fn events(&self, id: &str, created: u64, include_usage: bool) -> String {
        let Self { head, end, message, delta, logprobs, usage, .. } = self;
        let chunk = format!(
            r#"data: {{"id":"chatcmpl-{id}","object":"chat.completion.chunk","created":{created}{head},"choices":["#
        );
        let delta = delta.as_ref().unwrap_or(message);
        let usage = if include_usage { format!("{chunk}],\"usage\":{usage}}}\n\n") } else { String::new() };
        format!(
            "{chunk}{{\"index\":0,\"delta\":{delta},\"logprobs\":{logprobs},\"finish_reason\":null}}]}}\n\n\
             {chunk}{{\"index\":0,\"delta\":{{}},\"logprobs\":null{end}}}]}}\n\n{usage}data: [DONE]\n\n"
        )
    }
}

impl Recording {
    /// Adds the next bytes of a stream.
    pub fn add_events(&mut self, bytes: &[u8]) {
        let mut events = std::mem::take(&mut self.events);
        for piece in bytes.chunks(PIECE_BYTES) {
            self.is_spoiled = self.is_spoiled || events.push(piece).is_err();
            while let Some(event) = events.next_event() {
                event.data.filter(|data| *data != DONE).into_iter().for_each(|data| self.add(data));
            }
        }
        self.events = events;
    }

    /// Adds a whole response, or a chunk.
    pub fn add(&mut self, json: &[u8]) {
        if self.is_spoiled || json.len() > 2 * ENTRY_BYTES_MAX || self.join(json).is_none() {
            *self = Self { is_spoiled: true, ..Self::default() };
        }
    }

    fn join(&mut self, json: &[u8]) -> Option<()> {
        let mut fields: Object = serde_json::from_slice(json).ok()?;
        let Value::Array(choices) = fields.remove("choices")? else { return None };
        self.response.extend(fields.into_iter().filter(|(_, value)| !value.is_null()));
        for choice in choices {
            let Value::Object(choice) = choice else { return None };
            for (name, value) in choice {
                let name = if name == "delta" { "message".to_owned() } else { name };
                match name.as_str() {
                    "index" => (value == 0).then_some(())?,
                    "message" | "logprobs" | "token_ids" => {
                        append(self.choice.entry(name).or_insert(Value::Null), value, &mut self.bytes)?;
                    }
                    _ if value.is_null() => {}
                    _ => drop(self.choice.insert(name, value)),
                }
            }
        }
        (self.bytes <= ENTRY_BYTES_MAX).then_some(())
    }

    /// `None` unless the model has ended the response by itself or by its limit. The counts stand in for a missing usage.
    pub fn finish(self, prompt_tokens: u64, completion_tokens: u64) -> Option<Entry> {
        let Self { mut response, mut choice, .. } = self;
        matches!(choice.get("finish_reason")?.as_str()?, "stop" | "length" | "tool_calls").then_some(())?;
        let Value::Object(mut message) = choice.remove("message")? else { return None };
        message.insert("role".to_owned(), json!("assistant"));
        let content = message.entry("content").or_insert(Value::Null).take();
        let has_calls = !calls(&mut message).is_empty();
        message["content"] = if content == "" && has_calls { Value::Null } else { content };
        // Only the calls of a delta have numbers.
        calls(&mut message)
            .iter_mut()
            .filter_map(Value::as_object_mut)
            .for_each(|call| drop(call.remove("index")));
        let delta = has_calls.then(|| {
            let mut delta = message.clone();
            for (at, call) in calls(&mut delta).iter_mut().filter_map(Value::as_object_mut).enumerate() {
                call.insert("index".to_owned(), json!(at));
            }
            Value::Object(delta).to_string()
        });
        let counted = || json!(openai::Usage::new(prompt_tokens, completion_tokens));
        let usage = response.remove("usage").unwrap_or_else(counted).to_string();
        let logprobs = choice.remove("logprobs").unwrap_or_default().to_string();
        response.retain(|name, _| !OF_ONE_REQUEST.contains(&name.as_str()));
        let (head, end, message) = (fields(&response), fields(&choice), Value::Object(message).to_string());
        Some(Entry { head, end, message, delta, logprobs, usage, prompt_tokens })
            .filter(|entry| entry.bytes() <= ENTRY_BYTES_MAX)
    }
}

fn calls(message: &mut Object) -> &mut [Value] {
    message.get_mut("tool_calls").and_then(Value::as_array_mut).map_or(&mut [], Vec::as_mut_slice)
}

fn fields(object: &Object) -> String {
    object.iter().map(|(name, value)| format!(",{}:{value}", json!(name))).collect()
}

/// Texts and lists grow, and items with the same `index` are one. `bytes` counts about what has been added.
/// `None` if a field is a text in one chunk and a list in another, which no single message can hold.
fn append(so_far: &mut Value, more: Value, bytes: &mut usize) -> Option<()> {
    match (so_far, more) {
        (_, Value::Null) => {}
        (Value::String(text), Value::String(more)) => {
            *bytes += more.len();
            text.push_str(&more);
        }
        (Value::Object(fields), Value::Object(more)) => {
            for (name, value) in more {
                let so_far = fields.entry(&name).or_insert(Value::Null);
                // Some servers repeat these in each chunk.
                if !(REPEATED.contains(&name.as_str()) && *so_far == value) {
                    append(so_far, value, bytes)?;
                }
            }
        }
        (Value::Array(items), Value::Array(more)) => {
            for item in more {
                let is_same = |it: &&mut Value| {
                    // Some servers give all calls the index 0, and only their ids tell them apart.
                    let differs = |name| {
                        matches!([&it[name], &item[name]].map(Value::as_str), [Some(one), Some(other)]
                            if !one.is_empty() && !other.is_empty() && one != other)
                    };
                    it["index"] == item["index"] && !differs("type") && !differs("id")
                };
                let at = item["index"].is_number().then(|| items.iter_mut().rfind(is_same)).flatten();
                match at {
                    Some(so_far) => append(so_far, item, bytes)?,
                    None => {
                        *bytes += item.to_string().len();
                        items.push(item);
                    }
                }
            }
        }
        (Value::String(text), Value::Array(_)) if !text.is_empty() => return None,
        (Value::Array(_), Value::String(text)) => text.is_empty().then_some(())?,
        // A list goes the long way, since its own items may belong together.
        (so_far, Value::Array(more)) => {
            *so_far = json!([]);
            append(so_far, Value::Array(more), bytes)?;
        }
        (so_far, more) => {
            *bytes += more.to_string().len();
            *so_far = more;
        }
    }
    Some(())
}

const REPEATED: [&str; 5] = ["role", "type", "id", "name", "format"];
const OF_ONE_REQUEST: [&str; 5] = ["id", "object", "created", "obfuscation", "timings"];
/// Well below the most that a framer accepts at once.
const PIECE_BYTES: usize = 256 << 10;
