//! Translates requests for `/v1/responses` to chat requests.

use super::earlier::{self, Earlier, NOT_KEPT};
use super::input::Input;
use super::tools;
use super::writer::{Mode, ResponseWriter};
use crate::Outline;
use crate::error::{BadRequest, parse_outlined, parse_within};
use crate::hosted::Offer;
use crate::scan::RawJson;
use crate::translate::chat::{Chat, Format, Sampling, Schema, Stream};
use crate::translate::conversation::Finished;
use crate::translate::functions::constant;
use crate::translate::lists::{List, TextOr, on_one_line};
use crate::translate::message::Part;
use crate::translate::names::{FieldNames, Origin};
use crate::translate::reader::Reader;
use crate::translate::rounds::RoundTerms;
use crate::translate::{Translated, Translation, to_json};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::json;
use serde_json::value::{RawValue, to_raw_value};
use std::borrow::Cow;
use std::time::Duration;

/// A parsed request.
pub struct ResponsesRequest {
    pub translated: Translated,
    /// All items of the conversation so far as a JSON list, if the response is to be kept, or its connection remembers it.
    pub input_to_keep: Option<String>,
    /// Whether the response is to be kept for other connections.
    pub is_stored: bool,
}

/// The response to a turn that asks no model.
pub struct WarmUp {
    pub model: String,
    pub events: Vec<u8>,
    /// All items of the conversation so far, as a JSON list.
    pub input: String,
}

/// A request with `background: true`. Its chat is always streamed.
pub struct Background {
    pub request: ResponsesRequest,
    pub model: String,
    /// Whether its client has asked for a stream.
    pub is_streamed: bool,
    /// How long it may wait for idle capacity.
    pub window: Option<Duration>,
    /// The events that it has before any engine begins.
    pub opening: Vec<u8>,
}

/// The fields of the request that the response repeats.
#[derive(Debug, Clone, Default, Serialize)]
pub(super) struct Echo {
    previous_response_id: Option<String>,
    store: bool,
    /// As JSON, since it is long and three events have it.
    instructions: Option<Box<RawValue>>,
    max_output_tokens: Option<u64>,
    max_tool_calls: Option<u64>,
    metadata: Option<Box<RawValue>>,
    parallel_tool_calls: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    reasoning: Option<Box<RawValue>>,
    temperature: Option<f64>,
    text: Option<Box<RawValue>>,
    tool_choice: Option<Box<RawValue>>,
    tools: Option<Box<RawValue>>,
    top_logprobs: Option<u64>,
    top_p: Option<f64>,
    truncation: &'static str,
    user: Option<String>,
}

impl ResponsesRequest {
    /// `id` is that of the request, and all ids of the response contain it. `earlier` is `None` if the tenant keeps no
    /// responses.
    pub fn parse(body: &[u8], id: &str, earlier: Option<&Earlier>) -> Result<Self, BadRequest> {
        Self::parse_with(body, id, earlier, earlier.is_some(), false, None)
    }

    /// A tenant that keeps no responses may still have `earlier` ones: from the background, or on its WebSocket.
    /// `offer` is `None` for a tenant without hosted tools.
    pub fn parse_with(
        body: &[u8],
        id: &str,
        earlier: Option<&Earlier>,
        can_keep: bool,
        is_turn: bool,
        offer: Option<&Offer>,
    ) -> Result<Self, BadRequest> {
        let (wire, outline) = parse_outlined::<Wire<'_>>(body)?;
        wire.refuse_unsupported(can_keep)?;
        let is_stored = can_keep && wire.store != Some(false);
        Self::translate((body, wire, outline), id, (earlier, offer), (is_stored, is_turn), |_| {})
    }

    /// The same arguments give the same translation, so another edge can continue the events of this one.
    pub fn parse_background(
        body: &[u8],
        id: &str,
        created: u64,
        earlier: &Earlier,
        offer: Option<&Offer>,
    ) -> Result<Background, BadRequest> {
        let (mut wire, outline) = parse_outlined::<Wire<'_>>(body)?;
        let (is_streamed, model) = (wire.stream.replace(true) == Some(true), wire.model.to_string());
        wire.background = None;
        wire.refuse_unsupported(true)?;
        let (is_stored, window, mut opening) = (wire.store != Some(false), wire.window()?, Vec::new());
        let queue = |writer: &mut ResponseWriter| opening = writer.queue(created, model.clone());
        let request =
            Self::translate((body, wire, outline), id, (Some(earlier), offer), (is_stored, false), queue)?;
        Ok(Background { request, model, is_streamed, window, opening })
    }

    /// Answers a turn with `generate: false`, which asks no model.
    pub fn warm_up(body: &[u8], id: &str, earlier: &Earlier, created: u64) -> Result<WarmUp, BadRequest> {
        let (wire, _) = parse_outlined::<Wire<'_>>(body)?;
        wire.refuse_unsupported(true)?;
        let as_item = wire.text_as_item();
        let (input, model) =
            (to_list(&wire.items(as_item.as_deref(), Some(earlier))?), wire.model.to_string());
        let events = ResponseWriter::new(id, wire.into_echo(false), Mode::Plain)
            .without_output(created, model.clone());
        Ok(WarmUp { model, events, input })
    }

    fn translate(
        (body, wire, outline): (&[u8], Wire<'_>, Outline),
        id: &str,
        (earlier, offer): (Option<&Earlier>, Option<&Offer>),
        (is_stored, is_turn): (bool, bool),
        prepare: impl FnOnce(&mut ResponseWriter),
    ) -> Result<Self, BadRequest> {
        if wire.input.is_none() && wire.previous_response_id.is_none() {
            return Err(BadRequest::missing("input"));
        }
        let as_item = wire.text_as_item();
        let items = wire.items(as_item.as_deref(), earlier)?;
        let mut input = Input::default();
        input.functions.hosted = offer;
        if let Some(instructions) = wire.instructions.as_deref() {
            input.conversation.say(
                Origin::Field("instructions"),
                "system".into(),
                vec![Part::text(instructions)],
            );
        }
        if let Some(tools) = wire.tools {
            tools::add(&mut input.functions, tools, "tools", None)?;
        }
        input.functions.define_hosted()?;
        input.add(&items)?;
        let mut settings = wire.settings(&input)?;
        let Finished { messages, origins, ids } = input.conversation.finish();
        if items.is_empty() || messages.is_empty() {
            return Err(BadRequest::OutOfRange {
                param: "input",
                expected: "at least one item that the model reads",
            });
        }
        // The tools stay in the prompt, because it is cached with them.
        let choice = if input.wants_compaction { Some(constant(r#""none""#)) } else { wire.tool_choice };
        let (tools, names) = tools::choose(input.functions, choice, wire.parallel_tool_calls)?;
        let mode = if input.wants_compaction {
            settings.response_format = None;
            Mode::Compaction
        } else if tools.is_some() && wire.includes("reasoning.encrypted_content") {
            Mode::CarriedThoughts
        } else {
            Mode::Plain
        };
        let terms = tools.as_ref().filter(|tools| tools.allows_calls()).map(|_| RoundTerms {
            is_streamed: wire.stream == Some(true),
            max_output_tokens: wire.max_output_tokens,
            max_calls: wire.max_tool_calls,
        });
        let user = outline.user(body).map(Cow::into_owned);
        let (session, (chat, outline)) =
            (outline.session, Chat { messages, tools, ..settings }.into_body(body));

        let input_to_keep = (is_stored || is_turn).then(|| to_list(&items));
        let shows_results = wire.includes("file_search_call.results")
            || wire.includes("output[*].file_search_call.search_results");
        let mut writer = ResponseWriter::new(id, wire.into_echo(is_stored), mode);
        if let Some(offer) = offer.filter(|_| mode != Mode::Compaction) {
            writer.host(offer, shows_results);
        }
        prepare(&mut writer);
        // The ids of calls must be short, so they leave out the region of a background response.
        let reader = Reader::new(id.split_once('-').map_or(id, |(digits, _)| digits), names, ids);
        let translation =
            Translation::new(reader, writer, FieldNames { fields: FIELDS, origins }).with_rounds(terms);
        Ok(Self {
            translated: Translated { chat, outline, translation, session, user },
            input_to_keep,
            is_stored,
        })
    }
}

fn to_list(items: &[(Origin, RawJson<'_>)]) -> String {
    to_json(&items.iter().map(|(_, item)| item).collect::<Vec<_>>())
}

/// The fields of a request. Unknown fields are ignored, and so are those that concern only storage, caching or billing.
#[derive(Deserialize)]
#[serde(expecting = "an object")]
struct Wire<'a> {
    #[serde(borrow)]
    model: Cow<'a, str>,
    #[serde(borrow)]
    input: Option<TextOr<'a, RawJson<'a>>>,
    instructions: Option<Cow<'a, str>>,
    stream: Option<bool>,
    max_output_tokens: Option<u64>,
    max_tool_calls: Option<u64>,
    temperature: Option<f64>,
    top_p: Option<f64>,
    top_logprobs: Option<u64>,
    include: Option<List<Cow<'a, str>>>,
    parallel_tool_calls: Option<bool>,
    #[serde(borrow)]
    tools: Option<&'a RawValue>,
    #[serde(borrow)]
    tool_choice: Option<&'a RawValue>,
    #[serde(borrow)]
    text: Option<&'a RawValue>,
    #[serde(borrow)]
    reasoning: Option<&'a RawValue>,
    #[serde(borrow)]
    metadata: Option<&'a RawValue>,
    user: Option<Cow<'a, str>>,
    truncation: Option<Cow<'a, str>>,
    store: Option<bool>,
    previous_response_id: Option<Cow<'a, str>>,
    #[serde(borrow)]
    moderation: Option<&'a RawValue>,
    background: Option<bool>,
    #[serde(borrow)]
    background_options: Option<&'a RawValue>,
    // Refused.
    conversation: Option<IgnoredAny>,
    prompt: Option<IgnoredAny>,
    context_management: Option<IgnoredAny>,
    // Not part of this API. Engines accept these fields in chats, so clients send them here too.
    #[serde(borrow)]
    seed: Option<&'a RawValue>,
    #[serde(borrow)]
    stop: Option<&'a RawValue>,
    #[serde(borrow)]
    top_k: Option<&'a RawValue>,
    #[serde(borrow)]
    min_p: Option<&'a RawValue>,
    #[serde(borrow)]
    presence_penalty: Option<&'a RawValue>,
    #[serde(borrow)]
    frequency_penalty: Option<&'a RawValue>,
    #[serde(borrow)]
    repetition_penalty: Option<&'a RawValue>,
    #[serde(borrow)]
    logit_bias: Option<&'a RawValue>,
    #[serde(borrow)]
    min_tokens: Option<&'a RawValue>,
    #[serde(borrow)]
    ignore_eos: Option<&'a RawValue>,
}

impl<'a> Wire<'a> {
    fn text_as_item(&self) -> Option<Box<RawValue>> {
        let Some(TextOr::Text(text)) = &self.input else { return None };
        Some(to_raw_value(&json!({ "role": "user", "content": text })).expect("strings always serialise"))
    }

    /// All items of the conversation. `text` is the input, if that is no list.
    fn items<'s>(
        &self,
        text: Option<&'s RawValue>,
        earlier: Option<&'s Earlier>,
    ) -> Result<Vec<(Origin, RawJson<'s>)>, BadRequest>
    where
        'a: 's,
    {
        let listed = if let Some(TextOr::List(items)) = &self.input { &items[..] } else { &[] };
        let mut items = earlier::resolve(self.previous_response_id.as_deref(), listed, earlier)?;
        items.extend(text.map(|item| (Origin::Field("input"), item.into())));
        Ok(items)
    }

    fn refuse_unsupported(&self, can_keep: bool) -> Result<(), BadRequest> {
        for (is_asked, param, reason) in [
            (self.store == Some(true) && !can_keep, "store", NOT_KEPT),
            (
                self.conversation.is_some(),
                "conversation",
                "use `previous_response_id`, or send the whole conversation",
            ),
            (
                self.background == Some(true),
                "background",
                "it needs `rhumb tenant set NAME --keep-files 1d`, and works neither in a batch nor on a WebSocket",
            ),
            (self.prompt.is_some(), "prompt", "prompt templates are not stored"),
            (self.context_management.is_some(), "context_management", "the input is always used unchanged"),
            (
                self.truncation.as_deref().is_some_and(|value| value != "disabled"),
                "truncation",
                "the input is always used unchanged; leave it out or send \"disabled\"",
            ),
        ] {
            if is_asked {
                return Err(BadRequest::not_offered(param, reason));
            }
        }
        Ok(())
    }

    fn window(&self) -> Result<Option<Duration>, BadRequest> {
        #[derive(Deserialize)]
        #[serde(expecting = "an object")]
        struct Options {
            completion_window: Option<String>,
        }
        let options = self
            .background_options
            .map(|it| parse_within::<Options>(it, "background_options"))
            .transpose()?;
        match options.and_then(|it| it.completion_window).as_deref() {
            None => Ok(None),
            Some("2h") => Ok(Some(Duration::from_hours(2))),
            Some("8h") => Ok(Some(Duration::from_hours(8))),
            Some(_) => Err(BadRequest::OutOfRange {
                param: "background_options.completion_window",
                expected: "2h or 8h",
            }),
        }
    }

    /// The chat without its messages and tools.
    fn settings<'s>(&'s self, input: &Input<'s>) -> Result<Chat<'s>, BadRequest> {
        let (mut format, mut verbosity, mut effort) = (None, None, None);
        for text in self.text.into_iter().chain(input.text) {
            let text: Text<'_> = parse_within(text, "text")?;
            (format, verbosity) = (text.format.or(format), text.verbosity.or(verbosity));
        }
        for reasoning in self.reasoning.into_iter().chain(input.reasoning) {
            effort = parse_within::<Reasoning<'_>>(reasoning, "reasoning")?.effort.or(effort);
        }
        Ok(Chat {
            model: &self.model,
            stream: (self.stream == Some(true)).then_some(Stream::WITH_USAGE),
            max_completion_tokens: self.max_output_tokens,
            response_format: format.map(chat_format).transpose()?.flatten(),
            reasoning_effort: effort,
            verbosity,
            logprobs: self.wants_logprobs().then_some(true),
            temperature: self.temperature,
            top_p: self.top_p,
            top_logprobs: self.top_logprobs,
            user: self.user.as_deref(),
            moderation: self.moderation,
            sampling: self.sampling(),
            ..Chat::default()
        })
    }

    fn wants_logprobs(&self) -> bool {
        self.includes("message.output_text.logprobs") || self.top_logprobs.is_some_and(|count| count > 0)
    }

    fn includes(&self, wanted: &str) -> bool {
        self.include.iter().flat_map(|list| &list.0).any(|name| name == wanted)
    }

    fn sampling(&self) -> Sampling<'a> {
        Sampling {
            seed: self.seed,
            stop: self.stop,
            top_k: self.top_k,
            min_p: self.min_p,
            presence_penalty: self.presence_penalty,
            frequency_penalty: self.frequency_penalty,
            repetition_penalty: self.repetition_penalty,
            logit_bias: self.logit_bias,
            min_tokens: self.min_tokens,
            ignore_eos: self.ignore_eos,
        }
    }

    fn into_echo(self, store: bool) -> Echo {
        let or = |given: Option<&RawValue>, default: &'static str| {
            let default = || RawValue::from_string(default.to_owned()).expect("JSON");
            Some(given.map_or_else(default, on_one_line))
        };
        Echo {
            previous_response_id: self.previous_response_id.map(Cow::into_owned),
            store,
            instructions: self
                .instructions
                .map(|text| to_raw_value(&text).expect("strings always serialise")),
            max_output_tokens: self.max_output_tokens,
            max_tool_calls: self.max_tool_calls,
            metadata: or(self.metadata, "{}"),
            parallel_tool_calls: self.parallel_tool_calls.unwrap_or(true),
            reasoning: self.reasoning.map(on_one_line),
            temperature: self.temperature,
            text: or(self.text, r#"{"format":{"type":"text"}}"#),
            tool_choice: or(self.tool_choice, r#""auto""#),
            tools: or(self.tools, "[]"),
            top_logprobs: self.top_logprobs,
            top_p: self.top_p,
            truncation: "disabled",
            user: self.user.map(Cow::into_owned),
        }
    }
}

#[derive(Deserialize)]
#[serde(expecting = "an object")]
struct Text<'a> {
    #[serde(borrow)]
    format: Option<WireFormat<'a>>,
    verbosity: Option<Cow<'a, str>>,
}

#[derive(Deserialize)]
#[serde(expecting = "an object")]
struct WireFormat<'a> {
    #[serde(rename = "type", borrow)]
    kind: Cow<'a, str>,
    name: Option<Cow<'a, str>>,
    description: Option<Cow<'a, str>>,
    #[serde(borrow)]
    schema: Option<&'a RawValue>,
    strict: Option<bool>,
}

#[derive(Deserialize)]
#[serde(expecting = "an object")]
struct Reasoning<'a> {
    effort: Option<Cow<'a, str>>,
}

fn chat_format(format: WireFormat<'_>) -> Result<Option<Format<'_>>, BadRequest> {
    let WireFormat { kind, name, description, schema, strict } = format;
    Ok(match kind.as_ref() {
        "text" => None,
        "json_object" => Some(Format::JsonObject),
        "json_schema" => {
            let name = name.ok_or_else(|| BadRequest::missing("text.format.name"))?;
            Some(Format::JsonSchema { json_schema: Schema { name, description, schema, strict } })
        }
        _ => return Err(BadRequest::not_offered("text.format.type", "use text, json_object or json_schema")),
    })
}

/// The fields of chats that have other names here.
const FIELDS: &[(&str, &str)] = &[
    ("messages", "input"),
    ("max_tokens", "max_output_tokens"),
    ("max_completion_tokens", "max_output_tokens"),
    ("response_format", "text.format"),
    ("verbosity", "text.verbosity"),
    ("reasoning_effort", "reasoning.effort"),
    ("logprobs", "include"),
    // Their numbers differ.
    ("tools", "tools"),
];

#[cfg(test)]
mod tests;
