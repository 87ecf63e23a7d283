//! Translates requests for `/v1/messages` to chat requests.

use super::answer::MessageWriter;
use super::blocks::Blocks;
use crate::error::{BadRequest, parse};
use crate::translate::chat::{Chat, Format, Function, Prefill, Sampling, Schema, Stream, ToolChoice, Tools};
use crate::translate::lists::List;
use crate::translate::names::{FieldNames, Origin};
use crate::translate::{Translated, Translation, to_json};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use std::borrow::Cow;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    Answer,
    /// `/v1/messages/count_tokens`, which needs no `max_tokens`.
    Count,
}

/// `id` is that of the request, and becomes that of the message.
pub fn translate(body: &[u8], id: &str, purpose: Purpose) -> Result<Translated, BadRequest> {
    let wire: Wire<'_> = parse(body)?;
    wire.check(purpose)?;
    let mut blocks = Blocks::default();
    if let Some(system) = wire.system {
        blocks.add_system(system)?;
    }
    for (at, message) in wire.messages.0.iter().enumerate() {
        blocks.add_message(Origin::Item("messages", at), message.role.as_str().into(), message.content)?;
    }
    let (messages, origins) = blocks.conversation.finish();
    let effort = wire.effort();
    let schema =
        wire.output_config.as_ref().and_then(|config| config.format.as_ref()).or(wire.output_format.as_ref());
    let chat = Chat {
        model: &wire.model,
        messages,
        stream: (wire.stream == Some(true)).then_some(Stream::WITH_USAGE),
        max_completion_tokens: wire.max_tokens,
        tools: wire.tools()?,
        response_format: schema.map(|format| Format::JsonSchema {
            json_schema: Schema {
                name: "output".into(),
                description: None,
                schema: Some(format.schema),
                strict: None,
            },
        }),
        reasoning_effort: effort.map(Cow::Borrowed),
        temperature: wire.temperature,
        top_p: wire.top_p,
        sampling: Sampling { stop: wire.stop_sequences, top_k: wire.top_k, ..Sampling::default() },
        prefill: wire
            .messages
            .0
            .last()
            .is_some_and(|last| last.role == Role::Assistant)
            .then_some(Prefill::ON),
        ..Chat::default()
    };
    let writer = MessageWriter::new(id, effort.is_some());
    let translation = Translation::new(id, writer, FieldNames { fields: FIELDS, origins });
    Ok(Translated { chat: to_json(&chat).into_bytes(), translation })
}

/// The fields of a request. Unknown fields are ignored, and so are those that concern only caching or billing.
#[derive(Deserialize)]
#[serde(expecting = "an object")]
struct Wire<'a> {
    #[serde(borrow)]
    model: Cow<'a, str>,
    #[serde(borrow)]
    messages: List<Message<'a>>,
    max_tokens: Option<u64>,
    #[serde(borrow)]
    system: Option<&'a RawValue>,
    stream: Option<bool>,
    temperature: Option<f64>,
    top_p: Option<f64>,
    #[serde(borrow)]
    top_k: Option<&'a RawValue>,
    #[serde(borrow)]
    stop_sequences: Option<&'a RawValue>,
    #[serde(borrow)]
    tools: Option<List<Tool<'a>>>,
    tool_choice: Option<Choice>,
    thinking: Option<Thinking>,
    #[serde(borrow)]
    output_config: Option<OutputConfig<'a>>,
    /// The earlier place of `output_config.format`.
    #[serde(borrow)]
    output_format: Option<WireFormat<'a>>,
    mcp_servers: Option<List<IgnoredAny>>,
}

#[derive(Deserialize)]
#[serde(expecting = "an object")]
struct Message<'a> {
    role: Role,
    #[serde(borrow)]
    content: &'a RawValue,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Role {
    User,
    Assistant,
    System,
}

#[derive(Deserialize)]
#[serde(expecting = "an object")]
struct Tool<'a> {
    #[serde(rename = "type")]
    kind: Option<String>,
    name: Option<String>,
    description: Option<String>,
    #[serde(borrow)]
    input_schema: Option<&'a RawValue>,
    strict: Option<bool>,
}

#[derive(Deserialize)]
#[serde(expecting = "an object")]
struct Choice {
    #[serde(rename = "type")]
    kind: ChoiceKind,
    name: Option<String>,
    disable_parallel_tool_use: Option<bool>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum ChoiceKind {
    Auto,
    Any,
    Tool,
    None,
}

#[derive(Deserialize)]
#[serde(expecting = "an object")]
struct Thinking {
    #[serde(rename = "type")]
    kind: String,
    budget_tokens: Option<u64>,
}

#[derive(Deserialize)]
#[serde(expecting = "an object")]
struct OutputConfig<'a> {
    effort: Option<String>,
    #[serde(borrow)]
    format: Option<WireFormat<'a>>,
}

#[derive(Deserialize)]
#[serde(expecting = "an object")]
struct WireFormat<'a> {
    #[serde(borrow)]
    schema: &'a RawValue,
}

impl Role {
    fn as_str(self) -> &'static str {
        match self {
            Self::User => "user",
            Self::Assistant => "assistant",
            Self::System => "system",
        }
    }
}

impl Wire<'_> {
    fn check(&self, purpose: Purpose) -> Result<(), BadRequest> {
        match self.max_tokens {
            None if purpose == Purpose::Answer => Err(BadRequest::missing("max_tokens")),
            Some(0) => Err(BadRequest::OutOfRange { param: "max_tokens", expected: "at least 1" }),
            _ if self.messages.0.is_empty() => {
                Err(BadRequest::OutOfRange { param: "messages", expected: "at least one message" })
            }
            _ if self.mcp_servers.as_ref().is_some_and(|servers| !servers.0.is_empty()) => Err(
                BadRequest::not_offered("mcp_servers", "connect to them in the client, and send their tools"),
            ),
            _ => Ok(()),
        }
    }

    /// `None` unless the client asks for thinking. Chats have three efforts that all engines know, and no budget.
    fn effort(&self) -> Option<&'static str> {
        let thinking = self.thinking.as_ref().filter(|thinking| thinking.kind != "disabled")?;
        let effort = self.output_config.as_ref().and_then(|config| config.effort.as_deref());
        Some(match (effort, thinking.budget_tokens) {
            (Some("low"), _) | (None, Some(..4096)) => "low",
            (Some("medium"), _) | (None, None | Some(..16_384)) => "medium",
            _ => "high",
        })
    }

    /// Tools that only Anthropic could run or describe are left out, unless the client insists on them.
    fn tools(&self) -> Result<Option<Tools<'_>>, BadRequest> {
        let tools = self.tools.iter().flat_map(|tools| &tools.0).enumerate();
        let mut functions = Vec::new();
        for (at, tool) in tools.filter(|(_, tool)| tool.kind.as_deref().is_none_or(|kind| kind == "custom")) {
            let missing = |name| BadRequest::missing(format!("tools[{at}].{name}"));
            functions.push(Function {
                name: tool.name.as_deref().ok_or_else(|| missing("name"))?.into(),
                description: tool.description.as_deref().map(Cow::Borrowed),
                parameters: Some(tool.input_schema.ok_or_else(|| missing("input_schema"))?),
                strict: tool.strict,
            });
        }
        let Some(Choice { kind, name, disable_parallel_tool_use }) = &self.tool_choice else {
            return Ok(Tools::of(functions, None, None));
        };
        let choice = match (kind, name.as_deref()) {
            (ChoiceKind::Auto, _) => ToolChoice::Auto,
            (ChoiceKind::None, _) => ToolChoice::None,
            (ChoiceKind::Any, _) if !functions.is_empty() => ToolChoice::Required,
            (ChoiceKind::Tool, None) => return Err(BadRequest::missing("tool_choice.name")),
            (ChoiceKind::Tool, Some(name)) if functions.iter().any(|function| function.name == name) => {
                ToolChoice::function(name.into())
            }
            (ChoiceKind::Any | ChoiceKind::Tool, _) => {
                return Err(BadRequest::not_offered(
                    "tool_choice",
                    "models can only call tools that have an `input_schema`",
                ));
            }
        };
        Ok(Tools::of(functions, Some(choice), disable_parallel_tool_use.map(|is_disabled| !is_disabled)))
    }
}

/// The fields of chats that have other names here.
const FIELDS: &[(&str, &str)] = &[
    ("max_completion_tokens", "max_tokens"),
    ("stop", "stop_sequences"),
    ("response_format", "output_config.format"),
    ("reasoning_effort", "thinking"),
    ("parallel_tool_calls", "tool_choice.disable_parallel_tool_use"),
];
