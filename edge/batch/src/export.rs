//! Makes a training set of [transcripts](crate::transcript): JSON Lines with `prompt` and `completion`, as TRL reads them.
//!
//! Hugging Face's `datasets` would guess the types of columns from the first lines, so a [`CARD`] declares them.

use crate::transcript::{self, Head, Outcome};
use openai::reply::Finish;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use types::admin::transcripts::{LeftOut, NewExport};
use types::intent::{Evaluation, Person};
use types::{ModelName, RequestId, UnixMs};

/// What an export has so far.
#[derive(Debug, Default)]
pub struct Exported {
    pub chats: u64,
    pub bytes: u64,
    pub left_out: LeftOut,
    /// Whose chats it has.
    pub persons: BTreeSet<Person>,
    /// How many of its first chats an evaluation can take, and their size.
    pub cases: u32,
    pub cases_bytes: u64,
}

#[derive(Deserialize)]
struct Stored {
    request: Request,
    response: Response,
}

#[derive(Deserialize)]
struct Request {
    messages: Vec<Map<String, Value>>,
    #[serde(default)]
    tools: Value,
}

#[derive(Deserialize)]
struct Response {
    choices: [Choice; 1],
}

#[derive(Deserialize)]
struct Choice {
    message: Map<String, Value>,
    finish_reason: Option<String>,
}

#[derive(Serialize)]
struct Line<'a> {
    prompt: Vec<Value>,
    completion: [Value; 1],
    /// JSON as a text, since the parameters of each tool have a type of their own.
    tools: String,
    id: RequestId,
    model: &'a ModelName,
    unix_ms: UnixMs,
    media_omitted: bool,
}

impl Exported {
    /// Returns the lines for the wanted transcripts of one object.
    pub fn add(&mut self, object: &[u8], wanted: &NewExport, is_erased: impl Fn(Person) -> bool) -> Vec<u8> {
        let mut lines = Vec::new();
        for stored in transcript::lines(object) {
            let Some(head) = Head::from_line(stored) else {
                self.left_out.unreadable += 1;
                continue;
            };
            if !is_selected(&head, wanted) || head.persons().any(&is_erased) {
                continue;
            }
            if let Some(line) = self.line(&head, stored, wanted) {
                self.count(&head, line.len() as u64);
                lines.extend(line);
            }
        }
        lines
    }

    /// Counts the transcript if it is left out.
    fn line(&mut self, head: &Head, stored: &[u8], wanted: &NewExport) -> Option<Vec<u8>> {
        let Ok(Stored { request, response: Response { choices: [choice] } }) = serde_json::from_slice(stored)
        else {
            self.left_out.unreadable += 1;
            return None;
        };
        let completion = message(choice.message);
        let text = completion["content"].as_str().unwrap_or_default();
        let is_empty = text.trim().is_empty() && completion.get("tool_calls").is_none();
        let finish = choice.finish_reason.as_deref().and_then(Finish::from_reason);
        let is_truncated = finish == Some(Finish::Length);
        let has_ended = head.outcome == Outcome::Complete && (is_truncated || finish == Some(Finish::Stop));
        let is_usable = has_ended && !is_empty && has_valid_calls(&completion, &request.tools);
        if !is_usable || request.messages.is_empty() {
            self.left_out.incomplete += 1;
            return None;
        }
        if is_truncated && !wanted.truncated {
            self.left_out.truncated += 1;
            return None;
        }
        let line = Line {
            prompt: request.messages.into_iter().map(message).collect(),
            completion: [completion],
            tools: request.tools.to_string(),
            id: head.id,
            model: &head.model,
            unix_ms: head.unix_ms,
            media_omitted: head.media_omitted,
        };
        let mut line = serde_json::to_vec(&line).expect("the keys of its maps are text");
        line.push(b'\n');
        Some(line)
    }

    fn count(&mut self, head: &Head, bytes: u64) {
        let are_all_cases = self.cases_bytes == self.bytes;
        self.chats += 1;
        self.bytes += bytes;
        self.persons.extend(head.persons());
        if are_all_cases && self.cases < Evaluation::CASES_MAX && self.bytes <= Evaluation::BYTES_MAX {
            self.cases += 1;
            self.cases_bytes = self.bytes;
        }
    }
}

fn is_selected(head: &Head, wanted: &NewExport) -> bool {
    wanted.model.as_ref().is_none_or(|model| *model == head.model)
        && wanted.from_unix_ms.is_none_or(|from| from <= head.unix_ms)
        && wanted.to_unix_ms.is_none_or(|to| head.unix_ms < to)
}

/// A training must not learn to call a tool that was not offered, or to write broken arguments.
fn has_valid_calls(message: &Value, tools: &Value) -> bool {
    let is_offered = |name: &Value| {
        name.is_string() && tools.as_array().into_iter().flatten().any(|it| it["function"]["name"] == *name)
    };
    let mut functions = message["tool_calls"].as_array().into_iter().flatten().map(|call| &call["function"]);
    functions.all(|function| is_offered(&function["name"]) && function["arguments"].is_object())
}

/// Templates write arguments as JSON themselves, so a text would be encoded twice.
fn parse_arguments(call: &mut Value) {
    let Some(arguments) = call.pointer_mut("/function/arguments") else { return };
    let text = arguments.as_str().map(|text| if text.trim().is_empty() { "{}" } else { text });
    if let Some(Ok(object @ Value::Object(_))) = text.map(serde_json::from_str) {
        *arguments = object;
    }
}

/// A message as chat templates expect it: its content is one text, and it has no field without a value.
fn message(mut fields: Map<String, Value>) -> Value {
    let content = match fields.remove("content") {
        Some(Value::String(text)) => text,
        Some(Value::Array(parts)) => {
            let texts = parts
                .iter()
                .filter_map(|part| part.as_str().or(part["text"].as_str()).or(part["refusal"].as_str()));
            Vec::from_iter(texts).join("\n")
        }
        _ => fields.get("refusal").and_then(Value::as_str).unwrap_or_default().to_owned(),
    };
    let role = match fields.get("role").and_then(Value::as_str) {
        Some("developer") => "system",
        role => role.unwrap_or("assistant"),
    };
    let mut message = json!({"role": role, "content": content});
    for name in ["reasoning", "reasoning_content", "name", "tool_call_id"] {
        if let Some(text) = fields.remove(name).filter(Value::is_string) {
            message[if name == "reasoning" { "reasoning_content" } else { name }] = text;
        }
    }
    if let Some(Value::Array(mut calls)) = fields.remove("tool_calls")
        && !calls.is_empty()
    {
        calls.iter_mut().for_each(parse_arguments);
        message["tool_calls"] = calls.into();
    }
    message
}

/// The chats of an export. `datasets` takes the name for that of a split.
pub const FILE: &str = "train.jsonl";
pub const CARD_FILE: &str = "README.md";
pub const CARD: &str = "\
---
dataset_info:
  features:
  - {name: prompt, list: json}
  - {name: completion, list: json}
  - {name: tools, dtype: string}
  - {name: id, dtype: string}
  - {name: model, dtype: string}
  - {name: unix_ms, dtype: int64}
  - {name: media_omitted, dtype: bool}
---
";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transcript::tests::head;
    use types::UserId;

    #[test]
    fn only_whole_chats_of_the_selection_are_exported_and_the_rest_is_counted() {
        let parts = json!([{"type": "text", "text": "a"}, {"type": "text", "text": "b"}]);
        let request = json!({"messages": [{"role": "developer", "content": parts}]}).to_string();
        let mut object = b"damaged\n".to_vec();
        for (head, text, end) in [
            (head(1), "kept", "stop"),
            (head(2), "erased", "stop"),
            (head(3), "cut", "length"),
            (head(4), " ", "stop"),
            (Head { outcome: Outcome::ClientGone, ..head(5) }, "left", "stop"),
            (Head { model: "other".parse().unwrap(), ..head(6) }, "other", "stop"),
            (Head { unix_ms: UnixMs(2000), ..head(7) }, "late", "stop"),
        ] {
            let response =
                json!({"choices": [{"message": {"content": text, "tool_calls": []}, "finish_reason": end}]});
            head.write_line(request.as_bytes(), response.to_string().as_bytes(), &mut object);
        }
        let wanted = json!({"tenant": "a", "model": "m", "from_unix_ms": 1000, "to_unix_ms": 2000});
        let mut exported = Exported::default();
        let is_erased = |person| person == Person::User(UserId([2; 8]));
        let lines = exported.add(&object, &serde_json::from_value(wanted).unwrap(), is_erased);
        let line: Value = serde_json::from_slice(&lines).unwrap();
        assert_eq!(line["prompt"], json!([{"role": "system", "content": "a\nb"}]));
        assert_eq!(line["completion"], json!([{"role": "assistant", "content": "kept"}]));
        assert_eq!(exported.left_out, LeftOut { incomplete: 2, truncated: 1, unreadable: 1 });
        assert_eq!((exported.cases, exported.cases_bytes), (1, lines.len() as u64));
        assert_eq!(exported.persons, [Person::User(UserId([1; 8]))].into());
    }

    #[test]
    fn calls_get_objects_as_arguments_and_invalid_ones_leave_their_chat_out() {
        let request =
            json!({"messages": [{"role": "user", "content": ["?"]}], "tools": [{"function": {"name": "f"}}]});
        let call = |name: &str, arguments: Value| json!({"function": {"name": name, "arguments": arguments}});
        let mut object = Vec::new();
        for call in
            [call("f", json!(r#"{"a": 1}"#)), call("f", json!(r#"{"a""#)), call("g", json!("{}")), json!(1)]
        {
            let message = json!({"reasoning": "hm", "tool_calls": [call]});
            let response = json!({"choices": [{"message": message, "finish_reason": "tool_use"}]});
            head(1).write_line(request.to_string().as_bytes(), response.to_string().as_bytes(), &mut object);
        }
        let wanted = serde_json::from_value(json!({"tenant": "a"})).unwrap();
        let line: Value =
            serde_json::from_slice(&Exported::default().add(&object, &wanted, |_| false)).unwrap();
        let calls = [call("f", json!({"a": 1}))];
        assert_eq!(line["prompt"][0]["content"], "?");
        assert_eq!(
            line["completion"],
            json!([{"role": "assistant", "content": "", "reasoning_content": "hm", "tool_calls": calls}])
        );
        assert!(line.as_object().unwrap().keys().all(|column| CARD.contains(&format!("name: {column},"))));
    }
}
