//! Offers the tools of a request as functions.
//!
//! A custom tool, which takes free text, becomes a function of one string. Tools that only a provider could run, such as a
//! web search, are an offer to the model and no demand, so they are left out unless `tool_choice` insists on them, or the
//! tenant has a [hosted](crate::hosted) one.

use super::built_in::BuiltIn;
use crate::error::{BadRequest, parse_within};
use crate::hosted;
use crate::translate::chat::{Tool, ToolChoice, Tools};
use crate::translate::functions::{ClientTool, Functions, ToolKind, ToolNames, constant};
use crate::translate::lists::List;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use std::borrow::Cow;
use std::collections::BTreeSet;

/// A tool, a reference to one, or a choice of tools.
#[derive(Deserialize)]
#[serde(expecting = "an object")]
struct Wire<'a> {
    #[serde(rename = "type", borrow)]
    kind: Cow<'a, str>,
    name: Option<Cow<'a, str>>,
    namespace: Option<Cow<'a, str>>,
    description: Option<Cow<'a, str>>,
    #[serde(borrow)]
    parameters: Option<&'a RawValue>,
    strict: Option<bool>,
    format: Option<Grammar>,
    #[serde(borrow)]
    tools: Option<&'a RawValue>,
    mode: Option<Mode>,
    /// Who runs a search for tools.
    execution: Option<Cow<'a, str>>,
    /// Where a shell runs.
    environment: Option<Environment>,
    #[serde(borrow)]
    server_label: Option<&'a RawValue>,
}

#[derive(Deserialize)]
#[serde(expecting = "an object")]
struct Grammar {
    definition: Option<String>,
}

/// Computer tools have a string here.
#[derive(Deserialize)]
#[serde(untagged)]
enum Environment {
    Typed { r#type: String },
    Other(serde::de::IgnoredAny),
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Mode {
    None,
    Auto,
    Required,
}

#[derive(Deserialize)]
#[serde(expecting = "an object")]
struct Update<'a> {
    #[serde(borrow)]
    add: Option<List<Addition<'a>>>,
    #[serde(borrow)]
    remove: Option<List<Wire<'a>>>,
    #[serde(borrow)]
    replace: Option<List<Addition<'a>>>,
}

#[derive(Deserialize)]
#[serde(expecting = "an object")]
struct Addition<'a> {
    #[serde(borrow)]
    definition: Option<Wire<'a>>,
    #[serde(borrow)]
    reference: Option<Wire<'a>>,
}

/// Offers a list of tools. Returns the names of their functions.
pub(super) fn add<'a>(
    functions: &mut Functions<'a>,
    tools: &'a RawValue,
    param: &str,
    namespace: Option<&str>,
) -> Result<Vec<String>, BadRequest> {
    let List::<Wire<'a>>(tools) = parse_within(tools, param)?;
    let mut names = Vec::new();
    for (at, tool) in tools.into_iter().enumerate() {
        names.extend(define(functions, tool, &|name| format!("{param}[{at}].{name}"), namespace)?);
    }
    Ok(names)
}

/// Applies the `tools` of a `configuration_update`.
pub(super) fn update<'a>(
    functions: &mut Functions<'a>,
    update: &'a RawValue,
    param: &str,
) -> Result<(), BadRequest> {
    let Update { add, remove, replace } = parse_within(update, param)?;
    if let Some(List(removed)) = remove {
        functions.offer(false, among(removed))?;
    }
    if replace.is_some() {
        functions.offer(false, |_| true)?;
    }
    let mut references = Vec::new();
    for Addition { definition, reference } in add.into_iter().chain(replace).flat_map(|list| list.0) {
        references.extend(reference);
        if let Some(tool) = definition {
            define(functions, tool, &|_| param.to_owned(), None)?;
        }
    }
    functions.offer(true, among(references))
}

pub(super) fn choose<'a>(
    mut functions: Functions<'a>,
    choice: Option<&'a RawValue>,
    parallel: Option<bool>,
) -> Result<(Option<Tools<'a>>, ToolNames), BadRequest> {
    let choice = choice.map(|choice| chosen(&mut functions, choice)).transpose()?;
    let (offered, names) = functions.finish();
    let is_possible = match &choice {
        Some(ToolChoice::Required) => !offered.is_empty(),
        Some(ToolChoice::This(Tool::Function { function })) => {
            offered.iter().any(|one| one.name == function.name)
        }
        _ => true,
    };
    if !is_possible {
        return Err(BadRequest::not_offered("tool_choice", ONLY_FUNCTIONS));
    }
    Ok((Tools::new(offered, choice, parallel), names))
}

fn define<'a>(
    functions: &mut Functions<'a>,
    wire: Wire<'a>,
    field: &dyn Fn(&str) -> String,
    namespace: Option<&str>,
) -> Result<Vec<String>, BadRequest> {
    let missing = |name| BadRequest::missing(field(name));
    let is_hosted = match &*wire.kind {
        "namespace" if namespace.is_none() => {
            let tools = wire.tools.ok_or_else(|| missing("tools"))?;
            return add(functions, tools, &field("tools"), Some(&wire.name.ok_or_else(|| missing("name"))?));
        }
        kind if functions.is_hosted(kind) => return Ok(Vec::new()),
        "function" | "custom" if wire.name.is_none() => return Err(missing("name")),
        "computer" | "computer_use_preview" => {
            return Err(BadRequest::not_offered(field("type"), "describe its actions as functions"));
        }
        // Its client would take the response for one that is based on its documents.
        "file_search" => {
            return Err(BadRequest::not_offered(
                field("type"),
                "this tenant has no vector stores; ask the operator of this service for them",
            ));
        }
        "tool_search" => wire.execution.as_deref() != Some("client"),
        _ => matches!(&wire.environment, Some(Environment::Typed { r#type }) if r#type != "local"),
    };
    let Some(tool) = wire.tool(namespace).filter(|_| !is_hosted) else {
        functions.leave_out(&wire.kind);
        return Ok(Vec::new());
    };
    let Wire { mut description, mut parameters, strict, format, .. } = wire;
    if let Some(built_in) = BuiltIn::named(&tool.name).filter(|_| tool.kind == ToolKind::BuiltIn) {
        description.get_or_insert(built_in.description.into());
        parameters.get_or_insert(constant(built_in.parameters));
    } else if tool.kind == ToolKind::Custom {
        parameters = Some(constant(CUSTOM_PARAMETERS));
        if let Some(grammar) = format.and_then(|format| format.definition) {
            description
                .get_or_insert_default()
                .to_mut()
                .extend(["\n\n`input` must match this grammar:\n", &grammar]);
        }
    }
    let name = functions.name(&tool)?;
    functions.define(tool, description, parameters, strict)?;
    Ok(vec![name])
}

fn chosen<'a>(functions: &mut Functions<'a>, choice: &'a RawValue) -> Result<ToolChoice<'a>, BadRequest> {
    let mode = if choice.get().starts_with('"') {
        parse_within(choice, "tool_choice")?
    } else {
        let choice: Wire<'a> = parse_within(choice, "tool_choice")?;
        let hosted = choice.hosted_tool().filter(|_| functions.is_hosted(&choice.kind));
        match (&*choice.kind, hosted.or_else(|| choice.tool(None))) {
            (_, Some(tool)) => return Ok(ToolChoice::function(functions.name(&tool)?.into())),
            ("function" | "custom", None) => return Err(BadRequest::missing("tool_choice.name")),
            // Any function of one server. The model is then offered no others.
            ("mcp", None) if functions.is_hosted("mcp") => {
                let is_allowed = among(vec![choice]);
                functions.offer(false, |tool| !is_allowed(tool))?;
                Mode::Required
            }
            // Chats have `allowed_tools` too, but engines do not know it. So they are offered only these.
            ("allowed_tools", None) => {
                let allowed = choice.tools.ok_or_else(|| BadRequest::missing("tool_choice.tools"))?;
                let is_allowed = among(parse_within::<List<_>>(allowed, "tool_choice.tools")?.0);
                functions.offer(false, |tool| !is_allowed(tool))?;
                choice.mode.unwrap_or(Mode::Auto)
            }
            _ => return Err(BadRequest::not_offered("tool_choice.type", ONLY_FUNCTIONS)),
        }
    };
    Ok(match mode {
        Mode::None => ToolChoice::None,
        Mode::Auto => ToolChoice::Auto,
        Mode::Required => ToolChoice::Required,
    })
}

/// Tells whether references name a tool, or its namespace.
fn among(references: Vec<Wire<'_>>) -> impl Fn(&ClientTool) -> bool + use<> {
    let identity = |one: &Wire<'_>| Some(one.hosted_tool().or_else(|| one.tool(None))?.identity());
    let tools: BTreeSet<_> = references.iter().filter_map(identity).collect();
    let servers = references.iter().filter(|one| one.kind == "mcp" && one.name.is_none());
    let labels: BTreeSet<_> = servers.filter_map(Wire::label).collect();
    let namespaces = references.into_iter().filter(|one| one.kind == "namespace");
    let namespaces: BTreeSet<_> = namespaces.filter_map(|one| one.name.map(Cow::into_owned)).collect();
    move |tool| {
        let groups = if tool.kind == ToolKind::Mcp { &labels } else { &namespaces };
        tools.contains(&tool.identity()) || tool.namespace.as_ref().is_some_and(|own| groups.contains(own))
    }
}

impl Wire<'_> {
    /// The hosted tool that this names.
    fn hosted_tool(&self) -> Option<ClientTool> {
        match &*self.kind {
            "mcp" => Some(ClientTool::mcp(&self.label()?, self.name.as_deref()?)),
            hosted::FILE_SEARCH => Some(ClientTool::file_search()),
            kind => hosted::is_search(kind).then(ClientTool::search),
        }
    }

    fn label(&self) -> Option<String> {
        serde_json::from_str(self.server_label?.get()).ok()
    }

    /// The tool that this defines or names, if a client can run it.
    fn tool(&self, namespace: Option<&str>) -> Option<ClientTool> {
        let (name, kind) = match &*self.kind {
            "function" => (self.name.as_deref()?, ToolKind::Function),
            "custom" => (self.name.as_deref()?, ToolKind::Custom),
            other => (BuiltIn::named(other)?.name, ToolKind::BuiltIn),
        };
        let namespace = namespace.or(self.namespace.as_deref()).map(str::to_owned);
        Some(ClientTool { namespace, name: name.to_owned(), kind })
    }
}

pub(super) fn custom_arguments(input: &str) -> String {
    json!({ "input": input }).to_string()
}

/// The input of a custom tool. If the model has not kept to the form, the tool gets what it wrote.
pub(super) fn custom_input(arguments: &str) -> String {
    let parsed: Value = serde_json::from_str(arguments).unwrap_or_default();
    parsed["input"].as_str().unwrap_or(arguments).to_owned()
}

const CUSTOM_PARAMETERS: &str =
    r#"{"type":"object","properties":{"input":{"type":"string"}},"required":["input"]}"#;
const ONLY_FUNCTIONS: &str =
    "it demands a tool that cannot be called here; models can call tools that the client runs";
