//! A client of either API that keeps its conversation as agents do, and checks each chat as the strictest servers do.

use openai::messages::{self, Purpose};
use openai::responses::ResponsesRequest;
use openai::translate::Translation;
use serde_json::{Value, json};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Api {
    Messages,
    Responses,
}

pub const APIS: [Api; 2] = [Api::Messages, Api::Responses];

#[derive(Clone)]
pub struct Client {
    api: Api,
    settings: Value,
    pub history: Vec<Value>,
}

impl Client {
    /// It has said "hi", and offers the tools `read`, `read_all` and `write`.
    pub fn new(api: Api) -> Self {
        let tools = ["read", "read_all", "write"].map(|name| match api {
            Api::Messages => json!({ "name": name, "input_schema": {} }),
            Api::Responses => json!({ "type": "function", "name": name }),
        });
        let settings = json!({ "model": "m", "max_tokens": 9, "tools": tools });
        Self { api, settings, history: vec![says("user", "hi")] }
    }

    pub fn with(mut self, name: &str, value: Value) -> Self {
        self.settings[name] = value;
        self
    }

    pub fn after(self, history: Value) -> Self {
        Self { history: history.as_array().unwrap().clone(), ..self }
    }

    /// The chat of the next request.
    pub fn chat(&self) -> Value {
        self.ask().unwrap().0
    }

    /// The field for which the next request is rejected.
    pub fn rejected(&self) -> String {
        self.ask().err().unwrap()
    }

    /// Takes a whole response. Returns its blocks or items.
    pub fn whole(&mut self, message: &Value) -> Vec<Value> {
        let chat = json!({ "choices": [{ "message": message, "finish_reason": "stop" }] }).to_string();
        let response: Value =
            serde_json::from_str(&self.ask().unwrap().1.whole(chat.as_bytes()).unwrap()).unwrap();
        self.keep(
            response[if self.api == Api::Messages { "content" } else { "output" }]
                .as_array()
                .unwrap()
                .clone(),
        )
    }

    pub fn streamed(&mut self, deltas: &[Value]) -> Result<Vec<Value>, String> {
        self.streamed_in(deltas, || usize::MAX)
    }

    /// Takes a stream, in as many bytes at a time as `bytes` says. Returns its blocks or items, or its error.
    pub fn streamed_in(
        &mut self,
        deltas: &[Value],
        mut bytes: impl FnMut() -> usize,
    ) -> Result<Vec<Value>, String> {
        let choices =
            deltas.iter().map(|delta| json!({ "delta": delta })).chain([json!({ "finish_reason": "stop" })]);
        let chunks: String =
            choices.map(|choice| format!("data: {}\n\n", json!({ "choices": [choice] }))).collect();
        let stream = chunks + "data: [DONE]\n\n";
        let (mut translation, mut rest, mut events) = (self.ask().unwrap().1, stream.as_bytes(), Vec::new());
        while !rest.is_empty() {
            let piece = rest.split_off(..bytes().min(rest.len())).unwrap();
            events.extend(translation.events(piece));
        }
        let events = String::from_utf8(events).unwrap();
        let events = events.lines().filter_map(|line| line.strip_prefix("data: "));
        let events: Vec<Value> = events.map(|data| serde_json::from_str(data).unwrap()).collect();
        if let Some(error) = events.last().unwrap()["error"]["message"].as_str() {
            return Err(error.to_owned());
        }
        Ok(self.keep(if self.api == Api::Messages { blocks_of(&events) } else { items_of(&events) }))
    }

    /// Gives each call its name as its result.
    pub fn run(&mut self, parts: &[Value]) {
        let results = calls_of(parts).into_iter().map(|(id, name, _)| match self.api {
            Api::Messages => json!({ "type": "tool_result", "tool_use_id": id, "content": name }),
            Api::Responses => json!({ "type": "function_call_output", "call_id": id, "output": name }),
        });
        let results: Vec<Value> = results.collect();
        match self.api {
            _ if results.is_empty() => self.history.push(says("user", "go on")),
            Api::Messages => self.history.push(json!({ "role": "user", "content": results })),
            Api::Responses => self.history.extend(results),
        }
    }

    fn keep(&mut self, parts: Vec<Value>) -> Vec<Value> {
        match self.api {
            Api::Messages => self.history.push(json!({ "role": "assistant", "content": parts })),
            Api::Responses => self.history.extend(parts.clone()),
        }
        parts
    }

    pub fn ask(&self) -> Result<(Value, Translation), String> {
        let list = if self.api == Api::Messages { "messages" } else { "input" };
        let body = self.clone().with(list, self.history.clone().into()).settings.to_string();
        let translated = match self.api {
            Api::Messages => messages::translate(body.as_bytes(), "0f", Purpose::Respond),
            Api::Responses => {
                ResponsesRequest::parse(body.as_bytes(), "0f", None).map(|request| request.translated)
            }
        };
        let translated = translated.map_err(|bad| bad.to_error().param.unwrap())?;
        assert_eq!(translated.outline, openai::Outline::from_body(&translated.chat));
        let chat = serde_json::from_slice(&translated.chat).unwrap();
        check(&chat);
        Ok((chat, translated.translation))
    }
}

pub fn says(role: &str, text: &str) -> Value {
    json!({ "role": role, "content": text })
}

pub fn call(id: &str, name: &str, arguments: &str) -> Value {
    json!({ "id": id, "type": "function", "function": { "name": name, "arguments": arguments } })
}

/// The id, the name and the arguments of each call.
pub fn calls_of(parts: &[Value]) -> Vec<(String, String, Value)> {
    let call = |part: &Value| match part["type"].as_str()? {
        "tool_use" => Some((text(&part["id"]), text(&part["name"]), part["input"].clone())),
        "function_call" => Some((text(&part["call_id"]), text(&part["name"]), parsed(&part["arguments"]))),
        _ => None,
    };
    parts.iter().filter_map(call).collect()
}

/// Each message of a chat as `role: text`, with the ids of its calls or of the call that it answers.
pub fn outline(chat: &Value) -> Vec<String> {
    let line = |message: &Value| {
        let ids =
            list(&message["tool_calls"]).iter().map(|call| &call["id"]).chain(message.get("tool_call_id"));
        let ids: String = ids.map(|id| format!(" {}", text(id))).collect();
        let parts =
            list(&message["content"]).iter().map(|part| text(part.get("text").unwrap_or(&part["type"])));
        let content =
            message["content"].as_str().map_or_else(|| parts.collect::<Vec<_>>().join("|"), str::to_owned);
        format!("{}{ids}: {}", text(&message["role"]), content.replace("\n\n", "+"))
    };
    list(&chat["messages"]).iter().map(line).collect()
}

pub fn offered(chat: &Value) -> Vec<String> {
    list(&chat["tools"]).iter().map(|tool| text(&tool["function"]["name"])).collect()
}

pub fn is_plain(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|one| one.is_ascii_alphanumeric() || "_-".contains(one))
}

fn check(chat: &Value) {
    let fits = |name: &Value| is_plain(&text(name)) && text(name).len() <= 64;
    for function in list(&chat["tools"]).iter().map(|tool| &tool["function"]) {
        assert!(fits(&function["name"]) && function["parameters"]["type"] == "object", "{function}");
    }
    let (mut before, mut unanswered) = (&Value::Null, Vec::new());
    for message in list(&chat["messages"]) {
        let (role, calls) = (&message["role"], list(&message["tool_calls"]));
        assert!(role == "tool" || role != before, "two in a row: {chat}");
        assert!(role != "system" || before.is_null(), "late system message: {chat}");
        assert_eq!(message.get("tool_call_id"), unanswered.pop(), "{chat}");
        let has_media = list(&message["content"]).iter().any(|part| part["type"] != "text");
        assert!(
            message["content"].is_string() || has_media && role == "user" || !calls.is_empty(),
            "{message}"
        );
        for call in calls.iter().rev() {
            assert!(
                fits(&call["function"]["name"]) && parsed(&call["function"]["arguments"]).is_object(),
                "{call}"
            );
            unanswered.push(&call["id"]);
        }
        before = role;
    }
}

fn blocks_of(events: &[Value]) -> Vec<Value> {
    let (mut blocks, mut open, mut input) = (Vec::new(), Value::Null, String::new());
    for event in events.iter().filter(|event| event.get("index").is_some()) {
        assert_eq!(event["index"], blocks.len(), "blocks come one after the other");
        match (&*text(&event["type"]), event["delta"]["type"].as_str()) {
            ("content_block_start", _) => open = event["content_block"].clone(),
            (_, Some("input_json_delta")) => input += &text(&event["delta"]["partial_json"]),
            (_, Some(kind)) => {
                let field = kind.strip_suffix("_delta").unwrap();
                open[field] = (text(&open[field]) + &text(&event["delta"][field])).into();
            }
            (_, None) => {
                if !input.is_empty() {
                    open["input"] = parsed(&std::mem::take(&mut input).into());
                }
                blocks.push(open.take());
            }
        }
    }
    blocks
}

/// Codex reads the items that are done, and SDKs the deltas or the last event. They must agree.
fn items_of(events: &[Value]) -> Vec<Value> {
    let of = |kind: &'static str| events.iter().filter(move |event| event["type"] == kind);
    let items: Vec<Value> = of("response.output_item.done").map(|event| event["item"].clone()).collect();
    assert_eq!(items, list(&events.last().unwrap()["response"]["output"]));
    for (item, added) in items.iter().zip(of("response.output_item.added")) {
        assert_eq!((&item["name"], &item["call_id"]), (&added["item"]["name"], &added["item"]["call_id"]));
        let deltas =
            of("response.function_call_arguments.delta").filter(|event| event["item_id"] == item["id"]);
        let arguments: String = deltas.map(|event| text(&event["delta"])).collect();
        assert_eq!(arguments, item["arguments"].as_str().unwrap_or_default());
    }
    items
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

fn parsed(json: &Value) -> Value {
    serde_json::from_str(&text(json)).unwrap()
}
