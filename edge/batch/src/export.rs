//! Makes a training set of [transcripts](crate::transcript): JSON Lines with `prompt` and `completion`, as TRL reads them.
//!
//! All lines have the same columns with the same types, because Hugging Face's `datasets` takes those from the first ones.

use crate::transcript::{self, Head, Outcome};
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
        let is_truncated = choice.finish_reason.as_deref() == Some("length");
        let has_ended =
            is_truncated || matches!(choice.finish_reason.as_deref(), Some("stop" | "tool_calls"));
        if head.outcome != Outcome::Complete || !has_ended || is_empty || request.messages.is_empty() {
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

/// A message as chat templates expect it: its content is one text, and it has no field without a value.
fn message(mut fields: Map<String, Value>) -> Value {
    let content = match fields.remove("content") {
        Some(Value::String(text)) => text,
        Some(Value::Array(parts)) => {
            let texts = parts.iter().filter_map(|part| part["text"].as_str().or(part["refusal"].as_str()));
            Vec::from_iter(texts).join("\n")
        }
        _ => fields.get("refusal").and_then(Value::as_str).unwrap_or_default().to_owned(),
    };
    let role = match fields.get("role").and_then(Value::as_str) {
        Some("developer") => "system",
        role => role.unwrap_or("assistant"),
    };
    let mut message = json!({"role": role, "content": content});
    for name in ["reasoning_content", "name", "tool_call_id"] {
        if let Some(text) = fields.remove(name).filter(Value::is_string) {
            message[name] = text;
        }
    }
    if let Some(calls) =
        fields.remove("tool_calls").filter(|it| it.as_array().is_some_and(|all| !all.is_empty()))
    {
        message["tool_calls"] = calls;
    }
    message
}

/// The only file of an export. `datasets` takes the name for that of a split.
pub const FILE: &str = "train.jsonl";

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
}
