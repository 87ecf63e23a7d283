//! Offers the tools of a request as functions.
//!
//! Anthropic's models know some tools by their type, so requests do not describe them. Those that the client runs get a
//! description here. Those that only Anthropic could run are left out, unless `tool_choice` insists on them, or the
//! tenant has a [hosted](crate::hosted) one.

use crate::error::BadRequest;
use crate::translate::chat::{ToolChoice, Tools};
use crate::translate::functions::{ClientTool, Functions, ToolNames, constant};
use serde::Deserialize;
use serde_json::value::RawValue;

#[derive(Deserialize)]
#[serde(expecting = "an object")]
pub(super) struct Tool<'a> {
    #[serde(rename = "type")]
    kind: Option<String>,
    name: Option<String>,
    description: Option<String>,
    #[serde(borrow)]
    input_schema: Option<&'a RawValue>,
    strict: Option<bool>,
    display_width_px: Option<u64>,
    display_height_px: Option<u64>,
}

#[derive(Deserialize)]
#[serde(expecting = "an object")]
pub(super) struct Choice {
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

pub(super) fn define<'a>(
    functions: &mut Functions<'a>,
    tool: Tool<'a>,
    field: &dyn Fn(&str) -> String,
) -> Result<(), BadRequest> {
    let missing = |name| BadRequest::missing(field(name));
    // A type ends with the date of its version.
    let kind = tool.kind.as_deref().unwrap_or("custom").trim_end_matches(|one: char| one.is_ascii_digit());
    let described = |description: &str, schema| (Some(description.to_owned()), Some(constant(schema)));
    let (description, schema) = match kind {
        "custom" => (tool.description, tool.input_schema),
        "bash_" => described("Runs a command in a bash session that keeps its state between calls.", BASH),
        "text_editor_" => {
            described("Views, creates and edits text files, and lists directories.", TEXT_EDITOR)
        }
        "memory_" => described(
            "Keeps notes across conversations, as files in /memories. View that directory before you begin a task.",
            MEMORY,
        ),
        "computer_" => {
            let [width, height] =
                [tool.display_width_px, tool.display_height_px].map(Option::unwrap_or_default);
            described(
                &format!("Uses the mouse, the keyboard and a screen of {width}x{height} pixels."),
                COMPUTER,
            )
        }
        "computer_toolset_" | "browser_toolset_" => {
            return Err(BadRequest::not_offered(
                field("type"),
                "send its tools, each with an `input_schema`",
            ));
        }
        _ if functions.is_hosted(kind) => return Ok(()),
        _ => {
            functions.leave_out(kind.trim_end_matches('_'));
            return Ok(());
        }
    };
    let name = tool.name.ok_or_else(|| missing("name"))?;
    let schema = schema.ok_or_else(|| missing("input_schema"))?;
    // The schemas here have optional fields, which strict functions may not have.
    let strict = tool.strict.filter(|_| kind == "custom");
    functions.define(ClientTool::function(&name), description.map(Into::into), Some(schema), strict)
}

pub(super) fn choose(
    mut functions: Functions<'_>,
    choice: Option<Choice>,
) -> Result<(Option<Tools<'_>>, ToolNames), BadRequest> {
    let chosen = choice.as_ref().and_then(|choice| choice.name.as_deref());
    let chosen = chosen.map(|name| functions.name(&functions.named(name))).transpose()?;
    let (offered, names) = functions.finish();
    let Some(Choice { kind, disable_parallel_tool_use, .. }) = choice else {
        return Ok((Tools::new(offered, None, None), names));
    };
    let choice = match (kind, chosen) {
        (ChoiceKind::Auto, _) => ToolChoice::Auto,
        (ChoiceKind::None, _) => ToolChoice::None,
        (ChoiceKind::Any, _) if !offered.is_empty() => ToolChoice::Required,
        (ChoiceKind::Tool, None) => return Err(BadRequest::missing("tool_choice.name")),
        (ChoiceKind::Tool, Some(name)) if offered.iter().any(|function| function.name == name) => {
            ToolChoice::function(name.into())
        }
        (ChoiceKind::Any | ChoiceKind::Tool, _) => {
            return Err(BadRequest::not_offered(
                "tool_choice",
                "models can only call tools that the client runs",
            ));
        }
    };
    Ok((Tools::new(offered, Some(choice), disable_parallel_tool_use.map(|is_disabled| !is_disabled)), names))
}

const BASH: &str = r#"{"type":"object","properties":{
"command":{"type":"string"},
"restart":{"type":"boolean","description":"Start a new session instead of running a command."}}}"#;

const TEXT_EDITOR: &str = r#"{"type":"object","required":["command","path"],"properties":{
"command":{"type":"string","enum":["view","create","str_replace","insert"]},
"path":{"type":"string"},
"view_range":{"type":"array","items":{"type":"integer"},"description":"view: first and last line, from 1."},
"file_text":{"type":"string","description":"create: the whole file."},
"old_str":{"type":"string","description":"str_replace: text that occurs exactly once."},
"new_str":{"type":"string","description":"str_replace: its replacement. insert: the same as insert_text."},
"insert_line":{"type":"integer","description":"insert: after this line; 0 for the beginning."},
"insert_text":{"type":"string","description":"insert: the new lines."}}}"#;

const MEMORY: &str = r#"{"type":"object","required":["command"],"properties":{
"command":{"type":"string","enum":["view","create","str_replace","insert","delete","rename"]},
"path":{"type":"string","description":"For all commands but rename."},
"view_range":{"type":"array","items":{"type":"integer"},"description":"view: first and last line, from 1."},
"file_text":{"type":"string","description":"create: the whole file."},
"old_str":{"type":"string","description":"str_replace: text that occurs exactly once."},
"new_str":{"type":"string","description":"str_replace: its replacement."},
"insert_line":{"type":"integer","description":"insert: after this line; 0 for the beginning."},
"insert_text":{"type":"string","description":"insert: the new lines."},
"old_path":{"type":"string","description":"rename: from."},
"new_path":{"type":"string","description":"rename: to."}}}"#;

const COMPUTER: &str = r#"{"type":"object","required":["action"],"properties":{
"action":{"type":"string","enum":["screenshot","cursor_position","mouse_move","left_click","right_click","middle_click",
"double_click","left_click_drag","type","key","scroll","wait"]},
"coordinate":{"type":"array","items":{"type":"integer"},"description":"x and y, from the top left."},
"start_coordinate":{"type":"array","items":{"type":"integer"},"description":"left_click_drag: where it begins."},
"text":{"type":"string","description":"type: the text. key: keys as for xdotool, such as ctrl+s."},
"scroll_direction":{"type":"string","enum":["up","down","left","right"]},
"scroll_amount":{"type":"integer"},
"duration":{"type":"number","description":"wait: seconds."}}}"#;
