//! Translates the content blocks of messages to those of a chat.

use crate::error::{BadRequest, parse_within};
use crate::translate::conversation::{Conversation, File, Image, Part};
use crate::translate::lists::{PartCount, TextOr, on_one_line};
use crate::translate::names::Origin;
use serde::Deserialize;
use serde_json::value::RawValue;
use std::borrow::Cow;

#[derive(Default)]
pub(super) struct Blocks<'a> {
    pub(super) conversation: Conversation<'a>,
    count: PartCount,
}

/// A block of any type, in one flat struct: with tagged enums, serde errors do not name the wrong field.
#[derive(Default, Deserialize)]
#[serde(expecting = "an object")]
struct Block<'a> {
    #[serde(rename = "type", borrow)]
    kind: Cow<'a, str>,
    text: Option<Cow<'a, str>>,
    thinking: Option<Cow<'a, str>>,
    title: Option<Cow<'a, str>>,
    #[serde(borrow)]
    source: Option<&'a RawValue>,
    id: Option<Cow<'a, str>>,
    name: Option<Cow<'a, str>>,
    #[serde(borrow)]
    input: Option<&'a RawValue>,
    tool_use_id: Option<Cow<'a, str>>,
    #[serde(borrow)]
    content: Option<&'a RawValue>,
    is_error: Option<bool>,
    tool_name: Option<Cow<'a, str>>,
}

#[derive(Deserialize)]
#[serde(expecting = "an object")]
struct Source<'a> {
    #[serde(rename = "type", borrow)]
    kind: Cow<'a, str>,
    media_type: Option<Cow<'a, str>>,
    data: Option<Cow<'a, str>>,
    url: Option<Cow<'a, str>>,
}

impl<'a> Blocks<'a> {
    pub(super) fn add_system(&mut self, system: &'a RawValue) -> Result<(), BadRequest> {
        let mut parts = self.parts(system, "system")?;
        // Claude Code begins with a line for Anthropic's billing. It differs between requests, so no engine could reuse
        // any of the prompt.
        parts.retain(|part| {
            !part.as_text().is_some_and(|text| text.starts_with("x-anthropic-billing-header"))
        });
        if !parts.is_empty() {
            self.conversation.say(Origin::Field("system"), "system".into(), parts);
        }
        Ok(())
    }

    pub(super) fn add_message(
        &mut self,
        origin: Origin,
        role: Cow<'a, str>,
        content: &'a RawValue,
    ) -> Result<(), BadRequest> {
        let (param, mut said) = (origin.field("content"), Vec::new());
        for (at, block) in self.read(content, &param)?.into_iter().enumerate() {
            let field = |name: &str| format!("{param}[{at}].{name}");
            let missing = |name| BadRequest::missing(field(name));
            match (&*block.kind, role == "assistant") {
                ("thinking", true) => {
                    self.conversation.think(origin, &block.thinking.ok_or_else(|| missing("thinking"))?);
                }
                ("tool_use", true) => {
                    let (id, name) =
                        (block.id.ok_or_else(|| missing("id"))?, block.name.ok_or_else(|| missing("name"))?);
                    let input = on_one_line(block.input.ok_or_else(|| missing("input"))?);
                    self.conversation.call(origin, id, name, input.get().to_owned().into());
                }
                ("tool_result", false) => {
                    let id = block.tool_use_id.ok_or_else(|| missing("tool_use_id"))?;
                    let result =
                        block.content.map(|content| self.parts(content, &field("content"))).transpose()?;
                    // Chats have no field for it.
                    let failed = (block.is_error == Some(true)).then(|| Part::text("The tool failed."));
                    self.conversation.answer_call(
                        origin,
                        id,
                        failed.into_iter().chain(result.unwrap_or_default()).collect(),
                    );
                }
                // Only Anthropic can read these, or has run them itself.
                (
                    "redacted_thinking"
                    | "server_tool_use"
                    | "web_search_tool_result"
                    | "web_fetch_tool_result",
                    true,
                ) => {}
                _ => said.push(part(block, &field)?),
            }
        }
        if !said.is_empty() {
            self.conversation.say(origin, role, said);
        }
        Ok(())
    }

    fn parts(&mut self, content: &'a RawValue, param: &str) -> Result<Vec<Part<'a>>, BadRequest> {
        let blocks = self.read(content, param)?.into_iter().enumerate();
        blocks.map(|(at, block)| part(block, &|name| format!("{param}[{at}].{name}"))).collect()
    }

    fn read(&mut self, content: &'a RawValue, param: &str) -> Result<Vec<Block<'a>>, BadRequest> {
        let blocks = match parse_within(content, param)? {
            TextOr::Text(text) => vec![Block { kind: "text".into(), text: Some(text), ..Block::default() }],
            TextOr::List(blocks) => blocks,
        };
        self.count.add(blocks.len(), "messages")?;
        Ok(blocks)
    }
}

fn part<'a>(block: Block<'a>, field: &dyn Fn(&str) -> String) -> Result<Part<'a>, BadRequest> {
    let required = |value: Option<Cow<'a, str>>, name| value.ok_or_else(|| BadRequest::missing(field(name)));
    let kind = match &*block.kind {
        "text" => return required(block.text, "text").map(Part::text),
        "tool_reference" => return required(block.tool_name, "tool_name").map(Part::text),
        kind @ ("image" | "document") => kind,
        _ => {
            return Err(BadRequest::not_offered(
                field("type"),
                "chat completions have no such block in this place",
            ));
        }
    };
    let source = block.source.ok_or_else(|| BadRequest::missing(field("source")))?;
    let Source { kind: source, media_type, data, url } = parse_within(source, &field("source"))?;
    let data_url = |data| {
        Ok::<_, BadRequest>(
            format!("data:{};base64,{data}", required(media_type, "source.media_type")?).into(),
        )
    };
    let data = required(data, "source.data");
    Ok(match (kind, &*source) {
        ("image", "base64") => Part::ImageUrl { image_url: Image { url: data_url(data?)?, detail: None } },
        ("image", "url") => {
            Part::ImageUrl { image_url: Image { url: required(url, "source.url")?, detail: None } }
        }
        ("document", "text") => Part::text(data?),
        ("document", "base64") => {
            let filename = Some(block.title.unwrap_or("document.pdf".into()));
            Part::File { file: File { filename, file_data: data_url(data?)? } }
        }
        _ => {
            return Err(BadRequest::not_offered(
                field("source.type"),
                "files are neither stored nor fetched; send base64",
            ));
        }
    })
}
