//! Translates the content blocks of messages to those of a chat.

use super::hosted;
use super::tools::{self, Tool};
use crate::error::{BadRequest, parse_within};
use crate::scan::{self, RawJson};
use crate::translate::carrier::Carrier;
use crate::translate::conversation::Conversation;
use crate::translate::functions::{ClientTool, Functions};
use crate::translate::lists::{PartCount, parts_of};
use crate::translate::message::{File, Image, Part};
use crate::translate::names::Origin;
use serde::Deserialize;
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::collections::BTreeSet;

#[derive(Default)]
pub(super) struct Blocks<'a> {
    pub(super) conversation: Conversation<'a>,
    pub(super) functions: Functions<'a>,
    count: PartCount,
}

/// A block of any type, in one flat struct: with tagged enums, serde errors do not name the wrong field.
#[derive(Default, Deserialize)]
#[serde(expecting = "an object")]
struct Block<'a> {
    #[serde(rename = "type", borrow)]
    kind: Cow<'a, str>,
    #[serde(borrow)]
    text: Option<RawJson<'a>>,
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
    content: Option<RawJson<'a>>,
    is_error: Option<bool>,
    tool_name: Option<Cow<'a, str>>,
    #[serde(borrow)]
    signature: Option<&'a RawValue>,
    #[serde(borrow)]
    data: Option<&'a RawValue>,
    #[serde(borrow)]
    tool: Option<&'a RawValue>,
    #[serde(borrow)]
    tool_changes: Option<RawJson<'a>>,
    #[serde(borrow)]
    server_name: Option<&'a RawValue>,
}

/// The tool of a block that adds or removes one.
#[derive(Deserialize)]
#[serde(expecting = "an object")]
struct Changed<'a> {
    name: Option<String>,
    #[serde(borrow)]
    definition: Option<Tool<'a>>,
}

#[derive(Deserialize)]
#[serde(expecting = "an object")]
struct Source<'a> {
    #[serde(rename = "type", borrow)]
    kind: Cow<'a, str>,
    media_type: Option<Cow<'a, str>>,
    data: Option<Cow<'a, str>>,
    url: Option<Cow<'a, str>>,
    #[serde(borrow)]
    content: Option<RawJson<'a>>,
}

impl<'a> Blocks<'a> {
    pub(super) fn add_system(&mut self, system: RawJson<'a>) -> Result<(), BadRequest> {
        let mut parts = self.parts(system, "system", 0)?;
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
        content: RawJson<'a>,
    ) -> Result<(), BadRequest> {
        let (param, mut said) = (origin.field("content"), Vec::new());
        let mut hosted_calls = BTreeSet::new();
        for (at, block) in self.read(content, &param)?.into_iter().enumerate() {
            let field = |name: &str| format!("{param}[{at}].{name}");
            let missing = |name| BadRequest::missing(field(name));
            match (&*block.kind, role == "assistant") {
                ("thinking", true) => {
                    self.conversation.think(origin, &block.thinking.ok_or_else(|| missing("thinking"))?);
                    self.conversation.restore(origin, Carrier::open(block.signature).unwrap_or_default());
                }
                ("redacted_thinking", true) => {
                    self.conversation.restore(origin, Carrier::open(block.data).unwrap_or_default());
                }
                ("tool_use", true) => {
                    let (id, name) =
                        (block.id.ok_or_else(|| missing("id"))?, block.name.ok_or_else(|| missing("name"))?);
                    let input = scan::compact(block.input.ok_or_else(|| missing("input"))?.get());
                    let name = self.functions.name(&ClientTool::function(&name))?;
                    self.conversation.call(origin, &id, name, input.into());
                }
                ("tool_result", false) => {
                    let id = block.tool_use_id.ok_or_else(|| missing("tool_use_id"))?;
                    let result =
                        block.content.map(|content| self.parts(content, &field("content"), 0)).transpose()?;
                    // Chats have no field for it.
                    let failed = (block.is_error == Some(true)).then(|| Part::text("The tool failed."));
                    self.conversation.answer_call(
                        origin,
                        &id,
                        failed.into_iter().chain(result.unwrap_or_default()).collect(),
                    );
                }
                ("server_tool_use" | "mcp_tool_use", true) if self.functions.hosted.is_some() => {
                    if let Some((id, tool, input)) = block.hosted_call() {
                        self.conversation.call(origin, id, self.functions.name(&tool)?, input.into());
                        hosted_calls.insert(id.to_owned());
                    }
                }
                ("web_search_tool_result" | "mcp_tool_result", true) => {
                    let id = block.tool_use_id.as_deref().map(hosted::call_id);
                    if let Some(id) = id.filter(|id| hosted_calls.remove(*id)) {
                        // The text before it belongs to the turn that has the call.
                        if !said.is_empty() {
                            self.conversation.say(origin, role.clone(), std::mem::take(&mut said));
                        }
                        self.conversation.answer_call(
                            origin,
                            id,
                            vec![Part::text(hosted::result_text(block.content))],
                        );
                    }
                }
                ("tool_addition" | "tool_removal", _) => self.change_tool(&block, &field("tool"))?,
                // It replaces all that came before it. One without content has failed, and changes nothing.
                ("compaction", _) => {
                    if let Some(summary) = block.content {
                        said.clear();
                        self.conversation.forget();
                        self.conversation.summarise(origin, parse_within(summary, &field("content"))?);
                    }
                    if let Some(changes) = block.tool_changes {
                        let param = field("tool_changes");
                        self.read(changes, &param)?
                            .iter()
                            .try_for_each(|one| self.change_tool(one, &param))?;
                    }
                }
                ("text" | "image" | "document" | "tool_result", _) | (_, false) => {
                    said.extend(self.part(block, &field, 0)?);
                }
                // The provider has run these itself, and the model's text says what it has learned from them.
                (_, true) => {}
            }
        }
        if !said.is_empty() {
            self.conversation.say(origin, role, said);
        }
        Ok(())
    }

    fn change_tool(&mut self, block: &Block<'a>, param: &str) -> Result<(), BadRequest> {
        let changed: Changed<'a> =
            parse_within(block.tool.ok_or_else(|| BadRequest::missing(param))?, param)?;
        match changed.definition {
            Some(tool) => {
                tools::define(&mut self.functions, tool, &|name| format!("{param}.definition.{name}"))
            }
            None => self
                .functions
                .offer(block.kind == "tool_addition", |tool| Some(&tool.name) == changed.name.as_ref()),
        }
    }

    /// `depth` counts the documents and search results around them.
    fn parts(
        &mut self,
        content: RawJson<'a>,
        param: &str,
        depth: usize,
    ) -> Result<Vec<Part<'a>>, BadRequest> {
        let mut parts = Vec::new();
        for (at, block) in self.read(content, param)?.into_iter().enumerate() {
            parts.extend(self.part(block, &|name| format!("{param}[{at}].{name}"), depth)?);
        }
        Ok(parts)
    }

    fn part(
        &mut self,
        block: Block<'a>,
        field: &dyn Fn(&str) -> String,
        depth: usize,
    ) -> Result<Vec<Part<'a>>, BadRequest> {
        let missing = |name| BadRequest::missing(field(name));
        Ok(match (&*block.kind, depth) {
            ("text", _) => {
                vec![Part::read_text(block.text.ok_or_else(|| missing("text"))?, || field("text"))?]
            }
            ("tool_reference", _) => {
                let tool = ClientTool::function(&block.tool_name.ok_or_else(|| missing("tool_name"))?);
                vec![Part::text(self.functions.name(&tool)?)]
            }
            ("search_result", 0) => {
                let source = parse_within(block.source.ok_or_else(|| missing("source"))?, &field("source"))?;
                let content =
                    self.parts(block.content.ok_or_else(|| missing("content"))?, &field("content"), 1)?;
                block.title.into_iter().chain([source]).map(Part::text).chain(content).collect()
            }
            ("image", _) | ("document", 0) => {
                let source: Source<'a> =
                    parse_within(block.source.ok_or_else(|| missing("source"))?, &field("source"))?;
                match source.content.filter(|_| block.kind == "document") {
                    Some(content) => self.parts(content, &field("source.content"), 1)?,
                    None => vec![media(block, source, field)?],
                }
            }
            _ => {
                return Err(BadRequest::not_offered(
                    field("type"),
                    "chat completions have no such block in this place",
                ));
            }
        })
    }

    fn read(&mut self, content: RawJson<'a>, param: &str) -> Result<Vec<Block<'a>>, BadRequest> {
        let as_block = || vec![Block { kind: "text".into(), text: Some(content), ..Block::default() }];
        let blocks = parts_of(content, param)?.unwrap_or_else(as_block);
        self.count.add(blocks.len(), "messages")?;
        Ok(blocks)
    }
}

impl Block<'_> {
    /// The id, the tool and the arguments. `None` for other tools of providers, and for a block that cannot be read.
    fn hosted_call(&self) -> Option<(&str, ClientTool, String)> {
        let name = self.name.as_deref()?;
        let tool = match self.server_name {
            Some(label) => ClientTool::mcp(&serde_json::from_str::<String>(label.get()).ok()?, name),
            None => Some(ClientTool::search()).filter(|search| search.name == name)?,
        };
        Some((hosted::call_id(self.id.as_deref()?), tool, scan::compact(self.input?.get())))
    }
}

fn media<'a>(
    block: Block<'a>,
    source: Source<'a>,
    field: &dyn Fn(&str) -> String,
) -> Result<Part<'a>, BadRequest> {
    let required = |value: Option<Cow<'a, str>>, name| value.ok_or_else(|| BadRequest::missing(field(name)));
    let Source { kind: source, media_type, data, url, .. } = source;
    let data_url = |data| {
        Ok::<_, BadRequest>(
            format!("data:{};base64,{data}", required(media_type, "source.media_type")?).into(),
        )
    };
    let data = required(data, "source.data");
    Ok(match (&*block.kind, &*source) {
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
