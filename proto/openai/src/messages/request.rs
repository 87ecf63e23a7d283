//! Translates requests for `/v1/messages` to chat requests.

use super::blocks::Blocks;
use super::tools::{self, Choice, Tool};
use super::writer::{MessageWriter, Thoughts};
use crate::error::{BadRequest, parse_outlined};
use crate::hosted::Offer;
use crate::scan::RawJson;
use crate::translate::chat::{Chat, Format, Prefill, Sampling, Schema, Stream};
use crate::translate::conversation::Finished;
use crate::translate::lists::List;
use crate::translate::names::{FieldNames, Origin};
use crate::translate::reader::Reader;
use crate::translate::rounds::RoundTerms;
use crate::translate::{Translated, Translation};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use std::borrow::Cow;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    Respond,
    /// `/v1/messages/count_tokens`, which needs no `max_tokens`.
    Count,
}

/// `id` is that of the request, and becomes that of the message.
pub fn translate(body: &[u8], id: &str, purpose: Purpose) -> Result<Translated, BadRequest> {
    translate_with(body, id, purpose, None)
}

/// `offer` is `None` for a tenant without hosted tools.
pub fn translate_with(
    body: &[u8],
    id: &str,
    purpose: Purpose,
    offer: Option<&Offer>,
) -> Result<Translated, BadRequest> {
    let (mut wire, outline) = parse_outlined::<Wire<'_>>(body)?;
    // The offer has been made of them.
    wire.mcp_servers.take_if(|_| offer.is_some());
    wire.check(purpose)?;
    let mut blocks = Blocks::default();
    blocks.functions.hosted = offer;
    for (at, tool) in wire.tools.take().into_iter().flat_map(|tools| tools.0).enumerate() {
        tools::define(&mut blocks.functions, tool, &|name| format!("tools[{at}].{name}"))?;
    }
    blocks.functions.define_hosted()?;
    if let Some(system) = wire.system {
        blocks.add_system(system)?;
    }
    let last_of_user = wire.messages.0.iter().rposition(|message| message.role == Role::User);
    for (at, message) in wire.messages.0.iter().enumerate() {
        let origin = Origin::Item("messages", at);
        let is_cleared = message.clear_at.as_deref() == Some("next_user_message") && Some(at) < last_of_user;
        match (message.content, message.role) {
            (_, Role::System) if is_cleared => {}
            (Some(content), role) => blocks.add_message(origin, role.as_str().into(), content)?,
            (None, Role::System) => {}
            (None, _) => return Err(BadRequest::missing(origin.field("content"))),
        }
    }
    let Finished { messages, origins, ids } = blocks.conversation.finish();
    let last = messages.last().ok_or(NO_MESSAGE)?;
    let prefill = (last.role == "assistant").then_some(Prefill::ON);
    let (tools, names) = tools::choose(blocks.functions, wire.tool_choice.take())?;
    let thoughts = match &wire.thinking {
        Some(thinking) if thinking.kind != "disabled" => Thoughts::Shown,
        _ if tools.is_some() => Thoughts::Carried,
        _ => Thoughts::Dropped,
    };
    let terms = tools.as_ref().filter(|tools| tools.allows_calls()).map(|_| RoundTerms {
        is_streamed: wire.stream == Some(true),
        max_output_tokens: wire.max_tokens,
        max_calls: None,
    });
    let schema =
        wire.output_config.as_ref().and_then(|config| config.format.as_ref()).or(wire.output_format.as_ref());
    let chat = Chat {
        model: &wire.model,
        messages,
        stream: (wire.stream == Some(true)).then_some(Stream::WITH_USAGE),
        max_completion_tokens: wire.max_tokens,
        tools,
        response_format: schema.map(|format| Format::JsonSchema {
            json_schema: Schema {
                name: "output".into(),
                description: None,
                schema: Some(format.schema),
                strict: None,
            },
        }),
        reasoning_effort: wire.effort().map(Cow::Borrowed),
        temperature: wire.temperature,
        top_p: wire.top_p,
        sampling: Sampling { stop: wire.stop_sequences, top_k: wire.top_k, ..Sampling::default() },
        prefill,
        ..Chat::default()
    };
    let writer = MessageWriter::new(id, &wire.model, thoughts);
    let translation =
        Translation::new(Reader::new(id, names, ids), writer, FieldNames { fields: FIELDS, origins })
            .with_rounds(terms);
    let user = outline.user(body).map(Cow::into_owned);
    let (session, (chat, outline)) = (outline.session, chat.into_body(body));
    Ok(Translated { chat, outline, translation, session, user })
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
    system: Option<RawJson<'a>>,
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
    content: Option<RawJson<'a>>,
    /// For a system message: until when the model sees it, and settings that hold from there on.
    clear_at: Option<String>,
    #[serde(borrow)]
    output_config: Option<OutputConfig<'a>>,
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
            None if purpose == Purpose::Respond => Err(BadRequest::missing("max_tokens")),
            Some(0) => Err(BadRequest::OutOfRange { param: "max_tokens", expected: "at least 1" }),
            _ if self.messages.0.is_empty() => Err(NO_MESSAGE),
            _ if self.mcp_servers.as_ref().is_some_and(|servers| !servers.0.is_empty()) => Err(
                BadRequest::not_offered("mcp_servers", "connect to them in the client, and send their tools"),
            ),
            _ => Ok(()),
        }
    }

    /// `None` leaves it to the model. Chats have three efforts that all engines know, and no budget.
    fn effort(&self) -> Option<&'static str> {
        let thinking = self.thinking.as_ref()?;
        // Open models think before each turn or not at all, and some do so unless they are told not to.
        if matches!(&*thinking.kind, "disabled" | "between_tools") {
            return Some("none");
        }
        let configs = self.messages.0.iter().rev().map(|message| &message.output_config);
        let effort =
            configs.chain([&self.output_config]).find_map(|config| config.as_ref()?.effort.as_deref());
        Some(match (effort, thinking.budget_tokens) {
            (Some("low"), _) | (None, Some(..4096)) => "low",
            (Some("medium"), _) | (None, None | Some(..16_384)) => "medium",
            _ => "high",
        })
    }
}

const NO_MESSAGE: BadRequest = BadRequest::OutOfRange { param: "messages", expected: "at least one message" };
/// The fields of chats that have other names here.
const FIELDS: &[(&str, &str)] = &[
    ("max_completion_tokens", "max_tokens"),
    ("stop", "stop_sequences"),
    ("response_format", "output_config.format"),
    ("reasoning_effort", "thinking"),
    ("parallel_tool_calls", "tool_choice.disable_parallel_tool_use"),
];
