//! What a chat asks of the form of its response: calls of tools, or JSON.

use crate::error::BadRequest;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

/// JSON as the client wrote it. The order of its keys is part of a prompt, and of a response under a schema.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JsonText(pub Box<str>);

/// The tools of a chat; at least one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tools {
    /// The whole list, for the chat template.
    pub json: JsonText,
    /// The functions that the response may call. Empty for the choice `none`.
    pub callable: Vec<Function>,
    /// Whether the response must be calls.
    pub is_required: bool,
    /// Whether the response may have several calls.
    pub is_parallel: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(expecting = "an object")]
pub struct Function {
    /// Needs no escapes in JSON.
    pub name: String,
    pub parameters: Option<JsonText>,
    pub strict: Option<bool>,
}

impl<'de> Deserialize<'de> for JsonText {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        <&RawValue>::deserialize(from).map(|json| Self(json.get().into()))
    }
}

impl Tools {
    /// `None` if there are none.
    pub(super) fn from_fields(
        tools: Option<JsonText>,
        choice: Option<JsonText>,
        is_parallel: Option<bool>,
    ) -> Result<Option<Self>, BadRequest> {
        let mut callable = tools.as_ref().map_or(Ok(Vec::new()), functions)?;
        let has_tools = !callable.is_empty();
        let wrong = |expected| BadRequest::OutOfRange { param: "tool_choice", expected };
        let choice = choice.map_or(Some(Choice::Mode(Mode::Auto)), |json| Choice::from_json(&json));
        let choice = choice.ok_or(wrong("none, auto, required, a function or allowed_tools"))?;
        let (mode, names, is_single) = match choice {
            Choice::Mode(mode) => (mode, None, false),
            Choice::One(named) => (Mode::Required, Some(vec![named]), true),
            Choice::Allowed { allowed_tools } => (allowed_tools.mode, Some(allowed_tools.tools), false),
        };
        if let Some(names) = names {
            let names: Vec<_> = names.into_iter().map(|named| named.function.name).collect();
            if !names.iter().all(|name| callable.iter().any(|function| function.name == *name)) {
                return Err(wrong("among the functions in tools"));
            }
            callable.retain(|function| names.contains(&function.name));
        }
        match mode {
            Mode::None => callable.clear(),
            Mode::Required if callable.is_empty() => return Err(wrong("none or auto without tools")),
            Mode::Auto | Mode::Required => {}
        }
        let (is_required, is_parallel) = (mode == Mode::Required, !is_single && is_parallel != Some(false));
        Ok(tools.filter(|_| has_tools).map(|json| Self { json, callable, is_required, is_parallel }))
    }
}

fn functions(tools: &JsonText) -> Result<Vec<Function>, BadRequest> {
    #[derive(Deserialize)]
    struct Tool {
        function: Function,
    }
    let wrong = |expected| BadRequest::OutOfRange { param: "tools", expected };
    let tools: Vec<Tool> =
        serde_json::from_str(&tools.0).map_err(|_| wrong("a list of functions, each with a name"))?;
    if tools.len() > TOOLS_MAX {
        return Err(wrong("at most 512 functions"));
    }
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.:/".contains(&byte);
    let is_name = |name: &str| (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_plain);
    if !tools.iter().all(|tool| is_name(&tool.function.name)) {
        return Err(wrong("functions whose names have 1 to 128 letters, digits or characters of _-.:/"));
    }
    Ok(tools.into_iter().map(|tool| tool.function).collect())
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Choice {
    Mode(Mode),
    One(Named),
    Allowed { allowed_tools: Allowed },
}

impl Choice {
    fn from_json(json: &JsonText) -> Option<Self> {
        match &*json.0 {
            // Some clients write an empty value for a field that is not set.
            "\"\"" | "{}" | "[]" | "false" | "0" => Some(Self::Mode(Mode::Auto)),
            json if json.len() > CHOICE_BYTES_MAX => None,
            json => serde_json::from_str(json).ok(),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Mode {
    None,
    Auto,
    Required,
}

#[derive(Deserialize)]
struct Allowed {
    mode: Mode,
    tools: Vec<Named>,
}

#[derive(Deserialize)]
struct Named {
    function: Name,
}

#[derive(Deserialize)]
struct Name {
    name: String,
}

#[derive(Deserialize)]
#[serde(expecting = "an object")]
pub(super) struct ResponseFormat {
    #[serde(rename = "type")]
    kind: String,
    json_schema: Option<Schema>,
}

#[derive(Deserialize)]
#[serde(expecting = "an object")]
struct Schema {
    schema: Option<JsonText>,
    strict: Option<bool>,
}

/// The JSON schema that a response has to follow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResponseSchema {
    pub json: JsonText,
    /// A keyword that cannot be enforced is an error. Otherwise it is ignored.
    pub is_strict: bool,
}

impl ResponseFormat {
    /// `None` for text.
    pub(super) fn into_schema(self) -> Result<Option<ResponseSchema>, BadRequest> {
        let any_object = || JsonText(r#"{"type":"object"}"#.into());
        match (self.kind.as_str(), self.json_schema) {
            ("text", _) => Ok(None),
            ("json_object", _) => Ok(Some(ResponseSchema { json: any_object(), is_strict: false })),
            ("json_schema", Some(Schema { schema, strict })) => Ok(Some(ResponseSchema {
                json: schema.unwrap_or_else(any_object),
                is_strict: strict == Some(true),
            })),
            ("json_schema", None) => Err(BadRequest::missing("response_format.json_schema")),
            _ => Err(BadRequest::Unsupported {
                param: "response_format",
                reason: "the formats are text, json_object and json_schema",
            }),
        }
    }
}

/// OpenAI allows 128, but agents with many servers of tools send more.
const TOOLS_MAX: usize = 512;
const NAME_BYTES_MAX: usize = 128;
/// Enough to name all tools.
const CHOICE_BYTES_MAX: usize = 128 << 10;
