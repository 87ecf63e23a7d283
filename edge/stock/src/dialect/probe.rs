//! Writes the edge's own requests that test a quirk. Of a client's request they have only numbers and words of a list.

use super::Dialect;
use crate::json::Object;
use crate::terms::Terms;
use openai::Endpoint;
use serde_json::json;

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

/// A list of one tool, with these further fields of its function.
macro_rules! tool {
    ($($fields:literal),+) => {
        concat!(r#"[{"type":"function","function":{"name":"now","#, $($fields),+, "}}]")
    };
}

/// The fields of a probe whose tool has one parameter with this schema.
macro_rules! schema {
    ($schema:literal) => {
        concat!(
            r#"{"tools":"#,
            tool!(
                r#""description":"Tells the time","parameters":{"type":"object","properties":{"at":"#,
                $schema,
                "}}"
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
