//! Translates the items of a request to the messages of a chat.
//!
//! Agents send their whole history with each turn, so one rejected item ends a conversation for good. Only items that
//! tell the model something which a chat cannot express are rejected; records of what a provider did are left out.

use super::built_in::BuiltIn;
use super::hosted_items::{EarlierCall, HostedResults};
use super::tools::{self, custom_arguments};
use crate::error::{BadRequest, parse_within};
use crate::scan::{self, RawJson};
use crate::translate::carrier::Carrier;
use crate::translate::conversation::Conversation;
use crate::translate::functions::{ClientTool, Functions, ToolKind};
use crate::translate::lists::{PartCount, parts_of};
use crate::translate::message::{File, Image, Part};
use crate::translate::names::Origin;
use serde::Deserialize;
use serde_json::json;
use serde_json::value::{RawValue, to_raw_value};
use std::borrow::Cow;

#[derive(Default)]
pub(super) struct Input<'a> {
    pub(super) conversation: Conversation<'a>,
    pub(super) functions: Functions<'a>,
    /// The latest changes of the request's `reasoning` and `text`.
    pub(super) reasoning: Option<&'a RawValue>,
    pub(super) text: Option<&'a RawValue>,
    /// The last item asks for a summary, which the client will send in place of the conversation.
    pub(super) wants_compaction: bool,
    count: PartCount,
    hosted_results: HostedResults,
}

/// An item of any type, in one flat struct: with tagged enums, serde errors do not name the wrong field.
#[derive(Deserialize)]
#[serde(expecting = "an object")]
struct Item<'a> {
    #[serde(rename = "type")]
    kind: Option<Cow<'a, str>>,
    role: Option<Cow<'a, str>>,
    id: Option<Cow<'a, str>>,
    call_id: Option<Cow<'a, str>>,
    name: Option<Cow<'a, str>>,
    namespace: Option<Cow<'a, str>>,
    status: Option<Cow<'a, str>>,
    execution: Option<Cow<'a, str>>,
    current_time: Option<Cow<'a, str>>,
    /// Parsed separately, like the following, because other types of items have other things there.
    #[serde(borrow)]
    content: Option<RawJson<'a>>,
    #[serde(borrow)]
    output: Option<RawJson<'a>>,
    #[serde(borrow)]
    arguments: Option<RawJson<'a>>,
    #[serde(borrow)]
    input: Option<RawJson<'a>>,
    #[serde(borrow)]
    action: Option<RawJson<'a>>,
    #[serde(borrow)]
    operation: Option<RawJson<'a>>,
    #[serde(borrow)]
    tools: Option<&'a RawValue>,
    #[serde(borrow)]
    encrypted_content: Option<&'a RawValue>,
    #[serde(borrow)]
    reasoning: Option<&'a RawValue>,
    #[serde(borrow)]
    text: Option<&'a RawValue>,
}

#[derive(Deserialize)]
#[serde(expecting = "an object")]
struct WirePart<'a> {
    #[serde(rename = "type", borrow)]
    kind: Cow<'a, str>,
    #[serde(borrow)]
    text: Option<RawJson<'a>>,
    refusal: Option<Cow<'a, str>>,
    image_url: Option<Cow<'a, str>>,
    detail: Option<Cow<'a, str>>,
    filename: Option<Cow<'a, str>>,
    file_data: Option<Cow<'a, str>>,
    file_url: Option<Cow<'a, str>>,
    audio_url: Option<Cow<'a, str>>,
    encrypted_content: Option<Cow<'a, str>>,
    #[serde(borrow)]
    input_audio: Option<&'a RawValue>,
}

impl<'a> Input<'a> {
    pub(super) fn add(&mut self, items: &[(Origin, RawJson<'a>)]) -> Result<(), BadRequest> {
        for (at, &(origin, json)) in items.iter().enumerate() {
            let item: Item<'a> = parse_within(json, &origin.field(""))?;
            if self.functions.hosted.is_some() && self.add_hosted(origin, &item, json)? {
                continue;
            }
            if item.kind.as_deref() == Some("compaction_trigger") && at + 1 == items.len() {
                self.wants_compaction = true;
                self.conversation.say(origin, "user".into(), vec![Part::text(COMPACT)]);
            } else {
                self.add_item(origin, item)?;
            }
        }
        self.hosted_results.add_to(&mut self.conversation);
        Ok(())
    }

    /// Returns false unless the item belongs to a call of a hosted tool.
    fn add_hosted(&mut self, origin: Origin, item: &Item<'a>, json: RawJson<'_>) -> Result<bool, BadRequest> {
        let carried = || {
            let calls = Carrier::open(item.encrypted_content).unwrap_or_default().calls;
            Vec::from_iter(calls.into_iter().map(EarlierCall::from))
        };
        let calls = match item.kind.as_deref() {
            // Its result follows in a carrier.
            Some("web_search_call") => return Ok(true),
            Some("file_search_call") => carried(),
            Some("mcp_call") => Vec::from_iter(EarlierCall::from_mcp_call(json)),
            Some("reasoning") if item.content.is_none_or(|content| content.get() == "[]") => carried(),
            _ => Vec::new(),
        };
        if calls.is_empty() {
            self.hosted_results.add_to(&mut self.conversation);
            return Ok(false);
        }
        self.count.add(calls.len(), "input")?;
        for call in calls {
            let name = self.functions.name(&call.tool)?;
            self.hosted_results.call(&mut self.conversation, origin, name, call);
        }
        Ok(true)
    }

    fn add_item(&mut self, origin: Origin, item: Item<'a>) -> Result<(), BadRequest> {
        let missing = |name| BadRequest::missing(origin.field(name));
        match item.kind.as_deref().unwrap_or("message") {
            "message" => {
                let role = item.role.ok_or_else(|| missing("role"))?;
                let content = self.parts(origin, item.content, "content")?;
                self.conversation.say(origin, role, content);
            }
            // From another agent of the client. Its text names the sender.
            "agent_message" => {
                let content = self.parts(origin, item.content, "content")?;
                self.conversation.say(origin, "user".into(), content);
            }
            "current_time_reminder" => {
                let time = item.current_time.ok_or_else(|| missing("current_time"))?;
                self.conversation.say(origin, "user".into(), vec![Part::text(format!("It is now {time}."))]);
            }
            "reasoning" => self.add_reasoning(origin, &item)?,
            // Another provider's cannot be read. The client has kept the latest messages beside it.
            "compaction" | "compaction_summary" | "context_compaction" => {
                if let Some(carrier) = Carrier::open(item.encrypted_content) {
                    self.conversation.summarise(origin, carrier.text.into());
                }
            }
            "additional_tools" => drop(self.add_tools(origin, &item)?),
            "configuration_update" => {
                (self.reasoning, self.text) = (item.reasoning.or(self.reasoning), item.text.or(self.text));
                if let Some(update) = item.tools {
                    tools::update(&mut self.functions, update, &origin.field("tools"))?;
                }
            }
            "tool_search_call" if !item.is_run_by_client() => {}
            "tool_search_output" => {
                let names = self.add_tools(origin, &item)?;
                if let Some(id) = item.call_id.as_deref().filter(|_| item.is_run_by_client()) {
                    let found = Part::text(json!({ "tools_now_available": names }).to_string());
                    self.conversation.answer_call(origin, id, vec![found]);
                }
            }
            "function_call" | "custom_tool_call" | "shell_call" | "local_shell_call" | "apply_patch_call"
            | "tool_search_call" => self.add_call(origin, &item)?,
            "function_call_output"
            | "custom_tool_call_output"
            | "shell_call_output"
            | "local_shell_call_output"
            | "apply_patch_call_output" => self.add_result(origin, &item)?,
            kind if item.content.is_some()
                || item.role.is_some()
                || matches!(kind, "computer_call_output" | "mcp_approval_response") =>
            {
                return Err(BadRequest::not_offered(
                    origin.field("type"),
                    "chat completions have no such item",
                ));
            }
            _ => {}
        }
        Ok(())
    }

    /// A summary is left out: it is not what the model thought.
    fn add_reasoning(&mut self, origin: Origin, item: &Item<'a>) -> Result<(), BadRequest> {
        let mut carrier = Carrier::open(item.encrypted_content).unwrap_or_default();
        if carrier.text.is_empty() && item.content.is_some() {
            for part in self.parts(origin, item.content, "content")? {
                if let Part::Text { text } = part {
                    carrier.text += &text.into_plain();
                }
            }
        }
        self.conversation.restore(origin, carrier);
        Ok(())
    }

    fn add_tools(&mut self, origin: Origin, item: &Item<'a>) -> Result<Vec<String>, BadRequest> {
        let param = origin.field("tools");
        tools::add(&mut self.functions, item.tools.ok_or_else(|| BadRequest::missing(&param))?, &param, None)
    }

    fn add_call(&mut self, origin: Origin, item: &Item<'a>) -> Result<(), BadRequest> {
        let missing = |name| BadRequest::missing(origin.field(name));
        let id = item.call_id.as_deref().ok_or_else(|| missing("call_id"))?;
        let kind = item.kind.as_deref().unwrap_or_default().trim_end_matches("_call");
        let (name, kind, field, arguments) = match BuiltIn::named(kind) {
            Some(tool) => (
                Some(tool.name),
                ToolKind::BuiltIn,
                tool.field,
                item.action.or(item.operation).or(item.arguments),
            ),
            None if kind == "function" => {
                (item.name.as_deref(), ToolKind::Function, "arguments", item.arguments)
            }
            None => (item.name.as_deref(), ToolKind::Custom, "input", item.input),
        };
        let name = name.ok_or_else(|| missing("name"))?.to_owned();
        let arguments = as_text(arguments.ok_or_else(|| missing(field))?, &origin.field(field))?;
        let arguments = if kind == ToolKind::Custom { custom_arguments(&arguments) } else { arguments };
        let tool = ClientTool { namespace: item.namespace.as_deref().map(str::to_owned), name, kind };
        self.conversation.call(origin, id, self.functions.name(&tool)?, arguments.into());
        Ok(())
    }

    fn add_result(&mut self, origin: Origin, item: &Item<'a>) -> Result<(), BadRequest> {
        // The result of a local shell has its call in `id`. Codex reports events as results that have only a name.
        let id = [&item.call_id, &item.name, &item.id].into_iter().find_map(Option::as_deref);
        let id = id.ok_or_else(|| BadRequest::missing(origin.field("call_id")))?;
        let output =
            || item.output.map(|output| as_text(output, &origin.field("output")).map(Part::text)).transpose();
        let content = match item.kind.as_deref() {
            Some("shell_call_output") => output()?.into_iter().collect(),
            Some("apply_patch_call_output") => {
                let status =
                    if item.status.as_deref() == Some("failed") { "The patch failed." } else { "Done." };
                [Part::text(status)].into_iter().chain(output()?).collect()
            }
            _ => self.parts(origin, item.output, "output")?,
        };
        self.conversation.answer_call(origin, id, content);
        Ok(())
    }

    fn parts(
        &mut self,
        origin: Origin,
        json: Option<RawJson<'a>>,
        name: &str,
    ) -> Result<Vec<Part<'a>>, BadRequest> {
        let param = origin.field(name);
        let json = json.ok_or_else(|| BadRequest::missing(&param))?;
        let Some(parts) = parts_of::<WirePart<'a>>(json, &param)? else {
            return Ok(vec![Part::read_text(json, || param)?]);
        };
        self.count.add(parts.len(), "input")?;
        parts
            .into_iter()
            .enumerate()
            .map(|(at, one)| part(one, &|name| format!("{param}[{at}].{name}")))
            .collect()
    }
}

impl Item<'_> {
    fn is_run_by_client(&self) -> bool {
        self.call_id.is_some() && self.execution.as_deref() != Some("server")
    }
}

/// The text of a string, or the JSON of anything else.
fn as_text(json: RawJson<'_>, param: &str) -> Result<String, BadRequest> {
    if json.get().starts_with('"') { parse_within(json, param) } else { Ok(scan::compact(json.get())) }
}

fn part<'a>(part: WirePart<'a>, field: &dyn Fn(&str) -> String) -> Result<Part<'a>, BadRequest> {
    let missing = |name| BadRequest::missing(field(name));
    let refused = |name, reason| BadRequest::not_offered(field(name), reason);
    Ok(match &*part.kind {
        "input_text" | "output_text" | "reasoning_text" | "text" => {
            Part::read_text(part.text.ok_or_else(|| missing("text"))?, || field("text"))?
        }
        "refusal" => Part::text(part.refusal.ok_or_else(|| missing("refusal"))?),
        // Codex passes on what one agent tells another, believing that the provider has encrypted it.
        "encrypted_content" => {
            Part::text(part.encrypted_content.ok_or_else(|| missing("encrypted_content"))?)
        }
        "input_image" => {
            let url =
                part.image_url.ok_or_else(|| refused("file_id", "files are not stored; send `image_url`"))?;
            Part::ImageUrl { image_url: Image { url, detail: part.detail } }
        }
        "input_file" => {
            let source = if part.file_url.is_some() { "file_url" } else { "file_id" };
            let refusal = || refused(source, "files are neither stored nor fetched; send `file_data`");
            Part::File {
                file: File { filename: part.filename, file_data: part.file_data.ok_or_else(refusal)? },
            }
        }
        "input_audio" => {
            let audio =
                part.input_audio.map(Cow::Borrowed).or_else(|| audio(&part.audio_url?).map(Cow::Owned));
            Part::InputAudio { input_audio: audio.ok_or_else(|| missing("input_audio"))? }
        }
        _ => return Err(refused("type", "chat completions have no such part")),
    })
}

/// The audio of a data URL, as chats have it.
fn audio(url: &str) -> Option<Box<RawValue>> {
    let (format, data) = url.strip_prefix("data:audio/")?.split_once(";base64,")?;
    let format = if format == "mpeg" { "mp3" } else { format.trim_start_matches("x-") };
    to_raw_value(&json!({ "data": data, "format": format })).ok()
}

const COMPACT: &str = "The conversation so far will be replaced by a summary. Write it now, and call no tool. Include the \
    task, what the user has asked for or ruled out, what has been done and learned, and what remains to be done.";
