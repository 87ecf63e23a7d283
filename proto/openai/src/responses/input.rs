//! Translates the items of a request to the messages of a chat.

use super::tools::{custom_arguments, joined};
use crate::error::{BadRequest, parse_within};
use crate::translate::conversation::{Conversation, File, Image, Part};
use crate::translate::lists::{PartCount, TextOr};
use crate::translate::names::Origin;
use serde::Deserialize;
use serde_json::value::RawValue;
use std::borrow::Cow;

/// An item of any type, in one flat struct: with tagged enums, serde errors do not name the wrong field.
#[derive(Deserialize)]
#[serde(expecting = "an object")]
struct Item<'a> {
    #[serde(rename = "type")]
    kind: Option<Cow<'a, str>>,
    role: Option<Cow<'a, str>>,
    /// Parsed separately, like `output` and `arguments`, because other types of items have other things there.
    #[serde(borrow)]
    content: Option<&'a RawValue>,
    #[serde(borrow)]
    output: Option<&'a RawValue>,
    #[serde(borrow)]
    arguments: Option<&'a RawValue>,
    call_id: Option<Cow<'a, str>>,
    name: Option<Cow<'a, str>>,
    namespace: Option<Cow<'a, str>>,
    input: Option<Cow<'a, str>>,
}

#[derive(Deserialize)]
#[serde(expecting = "an object")]
struct WirePart<'a> {
    #[serde(rename = "type", borrow)]
    kind: Cow<'a, str>,
    text: Option<Cow<'a, str>>,
    refusal: Option<Cow<'a, str>>,
    image_url: Option<Cow<'a, str>>,
    detail: Option<Cow<'a, str>>,
    filename: Option<Cow<'a, str>>,
    file_data: Option<Cow<'a, str>>,
    file_url: Option<Cow<'a, str>>,
    #[serde(borrow)]
    input_audio: Option<&'a RawValue>,
}

pub(super) fn add<'a>(
    conversation: &mut Conversation<'a>,
    items: &[(Origin, &'a RawValue)],
) -> Result<(), BadRequest> {
    let mut count = PartCount::default();
    for &(origin, item) in items {
        let item: Item<'a> = parse_within(item, &origin.field(""))?;
        let missing = |name| BadRequest::missing(origin.field(name));
        let mut parts = |json: Option<&'a RawValue>, name| {
            let parts = content(json.ok_or_else(|| missing(name))?, &origin.field(name), &mut count)?;
            Ok::<_, BadRequest>(parts)
        };
        match item.kind.as_deref().unwrap_or("message") {
            "message" => {
                let role = item.role.ok_or_else(|| missing("role"))?;
                conversation.say(origin, role, parts(item.content, "content")?);
            }
            kind @ ("function_call" | "custom_tool_call") => {
                let id = item.call_id.ok_or_else(|| missing("call_id"))?;
                let name = joined(item.namespace.as_deref(), item.name.ok_or_else(|| missing("name"))?);
                let arguments = match kind {
                    "function_call" => parse_within(
                        item.arguments.ok_or_else(|| missing("arguments"))?,
                        &origin.field("arguments"),
                    )?,
                    _ => custom_arguments(&item.input.ok_or_else(|| missing("input"))?),
                };
                conversation.call(origin, id, name, arguments.into());
            }
            "function_call_output" | "custom_tool_call_output" => {
                let output = parts(item.output, "output")?;
                conversation.answer_call(origin, item.call_id.ok_or_else(|| missing("call_id"))?, output);
            }
            // A summary is not what the model thought, and encrypted thoughts are those of another provider.
            "reasoning" if item.content.is_none() => {}
            "reasoning" => {
                for thoughts in parts(item.content, "content")?.iter().filter_map(Part::as_text) {
                    conversation.think(origin, thoughts);
                }
            }
            // A provider ran these itself, and what came of them is in the messages that follow.
            "web_search_call" | "file_search_call" | "code_interpreter_call" | "mcp_list_tools" => {}
            _ => {
                return Err(BadRequest::not_offered(
                    origin.field("type"),
                    "chat completions have no such item",
                ));
            }
        }
    }
    Ok(())
}

fn content<'a>(json: &'a RawValue, param: &str, count: &mut PartCount) -> Result<Vec<Part<'a>>, BadRequest> {
    let parts: Vec<WirePart<'a>> = match parse_within(json, param)? {
        TextOr::Text(text) => return Ok(vec![Part::text(text)]),
        TextOr::List(parts) => parts,
    };
    count.add(parts.len(), "input")?;
    parts
        .into_iter()
        .enumerate()
        .map(|(at, one)| part(one, &|name| format!("{param}[{at}].{name}")))
        .collect()
}

fn part<'a>(part: WirePart<'a>, field: &dyn Fn(&str) -> String) -> Result<Part<'a>, BadRequest> {
    let missing = |name| BadRequest::missing(field(name));
    let refused = |name, reason| BadRequest::not_offered(field(name), reason);
    Ok(match &*part.kind {
        "input_text" | "output_text" | "reasoning_text" | "text" => {
            Part::text(part.text.ok_or_else(|| missing("text"))?)
        }
        "refusal" => Part::Refusal { refusal: part.refusal.ok_or_else(|| missing("refusal"))? },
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
            Part::InputAudio { input_audio: part.input_audio.ok_or_else(|| missing("input_audio"))? }
        }
        _ => return Err(refused("type", "chat completions have no such part")),
    })
}
