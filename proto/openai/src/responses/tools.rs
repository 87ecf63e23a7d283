//! Offers the tools of a request as functions, which is all that engines know, and names their calls again.
//!
//! A function in a namespace gets a joined name. A custom tool, which takes free text, becomes a function of one string.
//! Tools that only a provider could run, such as a web search, are an offer to the model and no demand, so they are
//! left out unless `tool_choice` insists on them.

use crate::error::{BadRequest, parse_within};
use crate::translate::chat::{Function, ToolChoice, Tools};
use crate::translate::lists::{LIST_MAX, List};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// The client's tools, by the names of their functions in the chat.
pub(super) type Offered = BTreeMap<String, ClientTool>;

#[derive(Debug, Clone)]
pub(super) struct ClientTool {
    pub(super) namespace: Option<String>,
    pub(super) name: String,
    pub(super) is_custom: bool,
}

/// A tool, or a choice of tools.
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
}

#[derive(Deserialize)]
#[serde(expecting = "an object")]
struct Grammar {
    definition: Option<String>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Mode {
    None,
    Auto,
    Required,
}

#[derive(Default)]
struct Offer<'a> {
    functions: Vec<Function<'a>>,
    offered: Offered,
}

pub(super) fn translate<'a>(
    tools: Option<&'a RawValue>,
    choice: Option<&'a RawValue>,
    parallel: Option<bool>,
) -> Result<(Option<Tools<'a>>, Offered), BadRequest> {
    let mut offer = Offer::default();
    if let Some(tools) = tools {
        offer.add(tools, "tools", None)?;
    }
    let choice = choice.map(|choice| offer.choose(choice)).transpose()?;
    if offer.functions.is_empty() && matches!(choice, Some(ToolChoice::Required | ToolChoice::This(_))) {
        return Err(BadRequest::not_offered("tool_choice", ONLY_FUNCTIONS));
    }
    Ok((Tools::of(offer.functions, choice, parallel), offer.offered))
}

impl<'a> Offer<'a> {
    fn add(&mut self, tools: &'a RawValue, param: &str, namespace: Option<&str>) -> Result<(), BadRequest> {
        let List::<Wire<'a>>(tools) = parse_within(tools, param)?;
        for (at, tool) in tools.into_iter().enumerate() {
            let field = |name: &str| format!("{param}[{at}].{name}");
            let name = tool.name.clone().ok_or_else(|| BadRequest::missing(field("name")));
            match (&*tool.kind, namespace) {
                ("namespace", None) => {
                    let inner = tool.tools.ok_or_else(|| BadRequest::missing(field("tools")))?;
                    self.add(inner, &field("tools"), Some(&name?))?;
                }
                ("function" | "custom", _) => self.add_function(name?, namespace, tool, field("name"))?,
                _ => {}
            }
        }
        Ok(())
    }

    fn add_function(
        &mut self,
        name: Cow<'a, str>,
        namespace: Option<&str>,
        tool: Wire<'a>,
        param: String,
    ) -> Result<(), BadRequest> {
        let is_custom = tool.kind == "custom";
        let own = ClientTool { namespace: namespace.map(str::to_owned), name: name.to_string(), is_custom };
        let name = joined(namespace, name);
        if self
            .offered
            .insert(name.to_string(), own)
            .is_some_and(|other| other.namespace.as_deref() != namespace)
        {
            return Err(BadRequest::not_offered(
                param,
                "joined with its namespace, it is the name of another tool",
            ));
        }
        let Wire { mut description, mut parameters, strict, format, .. } = tool;
        if is_custom {
            parameters = Some(serde_json::from_str(CUSTOM_PARAMETERS).expect("JSON"));
            if let Some(grammar) = format.and_then(|format| format.definition) {
                description
                    .get_or_insert_default()
                    .to_mut()
                    .extend(["\n\n`input` must match this grammar:\n", &grammar]);
            }
        }
        self.functions.push(Function { name, description, parameters, strict });
        match self.functions.len() {
            ..=LIST_MAX => Ok(()),
            _ => Err(BadRequest::OutOfRange { param: "tools", expected: "fewer" }),
        }
    }

    fn choose(&mut self, choice: &'a RawValue) -> Result<ToolChoice<'a>, BadRequest> {
        let mode = if choice.get().starts_with('"') {
            parse_within(choice, "tool_choice")?
        } else {
            let choice: Wire<'a> = parse_within(choice, "tool_choice")?;
            match &*choice.kind {
                "function" | "custom" => {
                    let name = choice.name.ok_or_else(|| BadRequest::missing("tool_choice.name"))?;
                    return Ok(ToolChoice::function(joined(choice.namespace.as_deref(), name)));
                }
                "allowed_tools" => self.keep_allowed(&choice)?,
                _ => return Err(BadRequest::not_offered("tool_choice.type", ONLY_FUNCTIONS)),
            }
        };
        Ok(match mode {
            Mode::None => ToolChoice::None,
            Mode::Auto => ToolChoice::Auto,
            Mode::Required => ToolChoice::Required,
        })
    }

    /// Chats have `allowed_tools` too, but engines do not know it. So they are offered only these.
    fn keep_allowed(&mut self, choice: &Wire<'a>) -> Result<Mode, BadRequest> {
        let allowed = choice.tools.ok_or_else(|| BadRequest::missing("tool_choice.tools"))?;
        let List::<Wire<'_>>(allowed) = parse_within(allowed, "tool_choice.tools")?;
        let (mut names, mut namespaces) = (BTreeSet::new(), BTreeSet::new());
        for Wire { kind, name, namespace, .. } in allowed {
            match kind == "namespace" {
                true => namespaces.extend(name),
                false => names.extend(name.map(|name| joined(namespace.as_deref(), name))),
            }
        }
        let is_in_namespace =
            |name: &str| self.offered[name].namespace.as_deref().is_some_and(|own| namespaces.contains(own));
        self.functions.retain(|function| names.contains(&function.name) || is_in_namespace(&function.name));
        Ok(choice.mode.unwrap_or(Mode::Auto))
    }
}

/// The name of a tool's function in the chat.
pub(super) fn joined<'a>(namespace: Option<&str>, name: Cow<'a, str>) -> Cow<'a, str> {
    match namespace {
        // Codex ends some of its namespaces with the separator.
        Some(namespace) => format!("{}__{name}", namespace.trim_end_matches('_')).into(),
        None => name,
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
    "it demands a tool that cannot be called here; models can call functions and custom tools";
