//! Writes the edge's own requests that test a quirk. Of a client's request they have only numbers and words of a list.

use super::Dialect;
use crate::json::Object;
use crate::terms::Terms;
use openai::Endpoint;
use serde_json::{Map, Value, json};

/// A body, and the dialect in which to send it.
#[derive(Debug, Clone)]
pub struct Probe {
    pub body: String,
    pub dialect: Dialect,
}

impl Probe {
    /// `model` is the server's name for it.
    pub(super) fn new(model: &str, sample: &str, dialect: Dialect) -> Self {
        let mut body = Object::parse(sample).unwrap_or_default();
        body.set("model", model);
        if !body.is_set("prompt") && !body.is_set("messages") {
            body.set("messages", [json!({ "role": "user", "content": PROMPT })]);
        }
        if !body.is_set("max_tokens") && !body.is_set("max_completion_tokens") {
            body.set("max_tokens", if dialect.engine.is_some() { 1 } else { TOKENS_MIN });
        }
        Self { body: body.to_json(), dialect }
    }

    pub(super) fn limit(&self) -> Option<u64> {
        Object::parse(&self.body)?.get("max_tokens")
    }
}

/// Adds to the fields of a probe what makes it the same kind of request. Some servers reject a field only beside tools.
pub(super) fn like(fields: &str, request: &Object<'_>, terms: &Terms) -> Option<String> {
    let mut sample = Object::parse(fields)?;
    if terms.endpoint == Endpoint::Completions {
        sample.set("prompt", PROMPT);
    } else if request.is_set("tools") && !sample.is_set("tools") {
        sample.set_json(
            "tools",
            tool!(r#""description":"Tells the time","parameters":{"type":"object","properties":{}}"#)
                .to_owned(),
        );
    }
    Some(sample.to_json())
}

/// The same sample with a limit above any budget for thoughts. `None` if it asks for none.
pub(super) fn with_room_to_think(sample: &str) -> Option<String> {
    let mut sample = Object::parse(sample).filter(|it| it.is_set("reasoning_effort"))?;
    sample.set("max_tokens", THINKING_TOKENS);
    Some(sample.to_json())
}

/// The fields of one probe that has all of these samples. Its tools get different names.
pub(super) fn merged(samples: &[&str]) -> String {
    let (mut all, mut tools, mut messages) = (Map::new(), Vec::new(), Vec::new());
    for (name, value) in
        samples.iter().flat_map(|sample| serde_json::from_str::<Map<_, _>>(sample).unwrap_or_default())
    {
        match (&*name, value) {
            ("tools", Value::Array(more)) if more.iter().all(|tool| tools.contains(tool)) => {}
            ("tools", Value::Array(more)) => tools.extend(more),
            ("messages", Value::Array(more)) => messages.extend(more),
            (_, value) => drop(all.insert(name, value)),
        }
    }
    // The newer name would hide the value of the older one.
    if let (Some(limit), Some(newer)) = (all.get("max_tokens").cloned(), all.get_mut("max_completion_tokens"))
    {
        *newer = limit;
    }
    for (at, tool) in tools.iter_mut().enumerate().skip(1) {
        tool["function"]["name"] = format!("now{at}").into();
    }
    let lists = [("tools", tools), ("messages", messages)].into_iter().filter(|(_, list)| !list.is_empty());
    all.extend(lists.map(|(name, list)| (name.to_owned(), list.into())));
    Value::Object(all).to_string()
}

/// A list of one tool, with these further fields of its function.
macro_rules! tool {
    ($($fields:literal),+) => {
        concat!(r#"[{"type":"function","function":{"name":"now","#, $($fields),+, "}}]")
    };
}

/// The fields of a probe whose tool has one value with this schema. With some templates, llama.cpp compiles only nested ones.
macro_rules! schema {
    ($schema:literal) => {
        concat!(
            r#"{"tools":"#,
            tool!(
                r#""description":"Tells the time","parameters":{"type":"object","properties":{"at":{"type":"object","properties":{"zone":"#,
                $schema,
                "}}}}"
            ),
            "}"
        )
    };
}

/// The fields of a probe with these messages. Unless it is a text, each is one that all servers accept.
macro_rules! turns {
    ($first:tt $(, $next:tt)*) => { concat!(r#"{"messages":["#, turns!(@$first), $(",", turns!(@$next),)* "]}") };
    (@user) => { r#"{"role":"user","content":"Say OK."}"# };
    (@assistant) => { r#"{"role":"assistant","content":"OK"}"# };
    (@result) => { r#"{"role":"tool","tool_call_id":"call00001","content":"noon"}"# };
    (@call) => { turns!(@[r#""content":"OK""#, r#""id":"call00001""#]) };
    (@[$fields:literal, $($call:literal),+]) => {
        concat!(
            r#"{"role":"assistant","#, $fields, r#","tool_calls":[{"#,
            $($call, r#","type":"function","function":{"name":"now","arguments":"{}"}"#,)+
            "}]}"
        )
    };
    (@$text:literal) => { $text };
}

pub(super) use {schema, tool, turns};

const PROMPT: &str = "Say OK.";
/// The least that all providers accept.
const TOKENS_MIN: u32 = 16;
/// The most that all models of Anthropic which think accept. The prompt needs a few dozen.
const THINKING_TOKENS: u32 = 32_000;
