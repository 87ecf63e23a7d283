//! The body of a chat that answers a request of another API.

use super::message::Message;
use crate::outline::Outline;
use crate::scan::Strings;
use serde::Serialize;
use serde_json::value::RawValue;
use std::borrow::Cow;

#[derive(Default, Serialize)]
pub(crate) struct Chat<'a> {
    pub(crate) model: &'a str,
    pub(crate) messages: Vec<Message<'a>>,
    #[serde(flatten)]
    pub(crate) stream: Option<Stream>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) max_completion_tokens: Option<u64>,
    #[serde(flatten)]
    pub(crate) tools: Option<Tools<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) response_format: Option<Format<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reasoning_effort: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) verbosity: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) logprobs: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) temperature: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) top_p: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) top_logprobs: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) user: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) moderation: Option<&'a RawValue>,
    #[serde(flatten)]
    pub(crate) sampling: Sampling<'a>,
    #[serde(flatten)]
    pub(crate) prefill: Option<Prefill>,
}

impl Chat<'_> {
    /// With its outline, for which the messages need not be read again.
    pub(crate) fn into_body(mut self, request: &[u8]) -> (Vec<u8>, Outline) {
        let messages = std::mem::take(&mut self.messages);
        let frame = serde_json::to_vec(&self).expect(INFALLIBLE);
        let mut outline = Outline::scan(&frame, Strings::Checked);
        let (before, after) = frame.split_at(outline.prompt.start + "[".len());
        // A chat is about as long as the request that it was made of.
        let mut body = Vec::with_capacity(request.len() + 256);
        body.extend_from_slice(before);
        for message in &messages {
            body.extend((body.len() > before.len()).then_some(b','));
            let begin = body.len();
            serde_json::to_writer(&mut body, message).expect(INFALLIBLE);
            outline.add_message(body.len(), message.role == "assistant");
            outline.has_media |= message.has_media();
            if message.may_have_files() {
                outline.file_bytes += Outline::scan(&body[begin..], Strings::Checked).file_bytes;
            }
        }
        outline.make_room(body.len() - before.len());
        body.extend_from_slice(after);
        // Only its length counts against the tenant's limit.
        body.shrink_to_fit();
        (body, outline)
    }
}

/// Fields that are copied unchanged.
#[derive(Default, Serialize)]
pub(crate) struct Sampling<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) seed: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) stop: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) top_k: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) min_p: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) presence_penalty: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) frequency_penalty: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) repetition_penalty: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) logit_bias: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) min_tokens: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ignore_eos: Option<&'a RawValue>,
}

#[derive(Serialize)]
pub(crate) struct Stream {
    stream: bool,
    stream_options: StreamOptions,
}

#[derive(Serialize)]
struct StreamOptions {
    include_usage: bool,
}

impl Stream {
    /// The last event of both APIs has the usage.
    pub(crate) const WITH_USAGE: Self =
        Self { stream: true, stream_options: StreamOptions { include_usage: true } };
}

/// Makes vLLM, SGLang and llama.cpp continue the last message instead of answering it.
#[derive(Serialize)]
pub(crate) struct Prefill {
    continue_final_message: bool,
    add_generation_prompt: bool,
}

impl Prefill {
    pub(crate) const ON: Self = Self { continue_final_message: true, add_generation_prompt: false };
}

#[derive(Serialize)]
pub(crate) struct Tools<'a> {
    tools: Vec<Tool<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tool_choice: Option<ToolChoice<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    parallel_tool_calls: Option<bool>,
}

impl<'a> Tools<'a> {
    /// False if the client has forbidden calls.
    pub(crate) fn allows_calls(&self) -> bool {
        !matches!(self.tool_choice, Some(ToolChoice::None))
    }

    /// `None` without functions, because engines refuse a choice among none.
    pub(crate) fn new(
        functions: Vec<Function<'a>>,
        tool_choice: Option<ToolChoice<'a>>,
        parallel_tool_calls: Option<bool>,
    ) -> Option<Self> {
        let tools: Vec<_> = functions.into_iter().map(|function| Tool::Function { function }).collect();
        (!tools.is_empty()).then_some(Self { tools, tool_choice, parallel_tool_calls })
    }
}

#[derive(Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(crate) enum Tool<'a> {
    Function { function: Function<'a> },
}

#[derive(Serialize)]
pub(crate) struct Function<'a> {
    pub(crate) name: Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) description: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) parameters: Option<Cow<'a, RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) strict: Option<bool>,
}

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ToolChoice<'a> {
    None,
    Auto,
    Required,
    #[serde(untagged)]
    This(Tool<'a>),
}

impl<'a> ToolChoice<'a> {
    pub(crate) fn function(name: Cow<'a, str>) -> Self {
        Self::This(Tool::Function {
            function: Function { name, description: None, parameters: None, strict: None },
        })
    }
}

#[derive(Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(crate) enum Format<'a> {
    JsonObject,
    JsonSchema { json_schema: Schema<'a> },
}

#[derive(Serialize)]
pub(crate) struct Schema<'a> {
    pub(crate) name: Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) description: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) schema: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) strict: Option<bool>,
}

const INFALLIBLE: &str = "memory takes every write, and strings always serialise";
