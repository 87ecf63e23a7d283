//! Offers the client's tools as functions, which is all that engines know, with names and schemas that all of them accept.

use super::call_ids::is_plain;
use super::chat::Function;
use super::lists::LIST_MAX;
use crate::error::BadRequest;
use crate::hosted::{self, Offer};
use crate::scan;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::{RawValue, to_raw_value};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// A tool as the client knows it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClientTool {
    pub(crate) namespace: Option<String>,
    pub(crate) name: String,
    pub(crate) kind: ToolKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ToolKind {
    Function,
    /// Takes free text.
    Custom,
    /// Has its own type of items, which is its name.
    BuiltIn,
    /// The hosted web search.
    Search,
    FileSearch,
    /// A function of a hosted MCP server, whose label is its namespace.
    Mcp,
}

#[derive(Default)]
pub(crate) struct Functions<'a> {
    names: ToolNames,
    /// In the order of their first definitions, so that a new tool does not move the others in the prompt.
    defined: Vec<Defined<'a>>,
    places: BTreeMap<String, usize>,
    steps: usize,
    /// `None` for a tenant without hosted tools.
    pub(crate) hosted: Option<&'a Offer>,
}

struct Defined<'a> {
    tool: ClientTool,
    function: Function<'a>,
    is_offered: bool,
}

/// The client's tools and the names of their functions, one to one.
#[derive(Default)]
pub(crate) struct ToolNames {
    tools: BTreeMap<String, ClientTool>,
    functions: BTreeMap<ClientTool, String>,
    /// The types of the tools that only a provider could run.
    pub(super) left_out: Vec<String>,
    /// The hosted tools that are offered, and whether any of the client's are.
    hosted: BTreeSet<ClientTool>,
    pub(super) has_own: bool,
}

impl<'a> Functions<'a> {
    /// Offers a tool, in place of an earlier definition of it.
    pub(crate) fn define(
        &mut self,
        tool: ClientTool,
        description: Option<Cow<'a, str>>,
        parameters: Option<&'a RawValue>,
        strict: Option<bool>,
    ) -> Result<(), BadRequest> {
        let name = self.name(&tool)?;
        self.names.tools.insert(name.clone(), tool.clone());
        let at = *self.places.entry(name.clone()).or_insert(self.defined.len());
        let function =
            Function { name: name.into(), description, parameters: Some(as_object(parameters)), strict };
        let defined = Defined { tool, function, is_offered: true };
        match self.defined.get_mut(at) {
            Some(earlier) => *earlier = defined,
            None if at < LIST_MAX => self.defined.push(defined),
            None => return Err(BadRequest::OutOfRange { param: "tools", expected: "fewer" }),
        }
        Ok(())
    }

    /// Offers the hosted tools. They come after the client's, which so keep their names.
    pub(crate) fn define_hosted(&mut self) -> Result<(), BadRequest> {
        let Some(offer) = self.hosted else { return Ok(()) };
        if offer.search.is_some() {
            let parameters = constant(SEARCH_PARAMETERS);
            self.define(ClientTool::search(), Some(SEARCH_DESCRIPTION.into()), Some(parameters), None)?;
        }
        if offer.files.is_some() {
            let parameters = constant(SEARCH_PARAMETERS);
            self.define(
                ClientTool::file_search(),
                Some(FILE_SEARCH_DESCRIPTION.into()),
                Some(parameters),
                None,
            )?;
        }
        for server in &offer.servers {
            for function in &server.functions {
                let tool = ClientTool::mcp(&server.label, &function.name);
                self.define(
                    tool,
                    Some(function.description.as_str().into()),
                    Some(&function.input_schema),
                    None,
                )?;
            }
        }
        Ok(())
    }

    /// Whether a hosted tool stands for the client's tools of this type.
    pub(crate) fn is_hosted(&self, kind: &str) -> bool {
        self.hosted.is_some_and(|offer| match kind {
            "mcp" | "mcp_toolset" => !offer.servers.is_empty(),
            hosted::FILE_SEARCH => offer.files.is_some(),
            _ => hosted::is_search(kind) && offer.search.is_some(),
        })
    }

    /// The tool that a client means by a bare name: its own, or else a hosted one.
    pub(crate) fn named(&self, name: &str) -> ClientTool {
        let tools = self.defined.iter().map(|defined| &defined.tool).filter(|tool| tool.name == name);
        tools.min_by_key(|tool| tool.is_hosted()).cloned().unwrap_or_else(|| ClientTool::function(name))
    }

    /// Records the type of a tool that is not offered, in a form that fits into a header.
    pub(crate) fn leave_out(&mut self, kind: &str) {
        let kind = if (1..=NAME_BYTES_MAX).contains(&kind.len()) && is_plain(kind) { kind } else { "other" };
        let left_out = &mut self.names.left_out;
        if left_out.len() < LEFT_OUT_MAX && !left_out.iter().any(|known| known == kind) {
            left_out.push(kind.to_owned());
        }
    }

    /// Offers some of the defined tools again, or withdraws them.
    pub(crate) fn offer(
        &mut self,
        is_offered: bool,
        which: impl Fn(&ClientTool) -> bool,
    ) -> Result<(), BadRequest> {
        self.steps += self.defined.len();
        if self.steps > STEPS_MAX {
            return Err(BadRequest::OutOfRange { param: "tools", expected: "changed less often" });
        }
        for defined in self.defined.iter_mut().filter(|defined| which(&defined.tool)) {
            defined.is_offered = is_offered;
        }
        Ok(())
    }

    /// The name of a tool's function. Earlier calls may name tools that are no longer defined.
    pub(crate) fn name(&mut self, tool: &ClientTool) -> Result<String, BadRequest> {
        if tool.namespace.as_ref().is_some_and(|namespace| namespace.len() > NAMESPACE_BYTES_MAX) {
            return Err(BadRequest::OutOfRange {
                param: "tools",
                expected: "in namespaces with shorter names",
            });
        }
        let (names, identity) = (&mut self.names, tool.identity());
        if let Some(name) = names.functions.get(&identity) {
            return Ok(name.clone());
        }
        let joined = match &identity.namespace {
            // Codex ends some of its namespaces with the separator.
            Some(namespace) => format!("{}__{}", namespace.trim_end_matches('_'), tool.name),
            None => tool.name.clone(),
        };
        let fits = (1..=NAME_BYTES_MAX).contains(&joined.len()) && is_plain(&joined);
        // The second checksum is for tools whose joined names are equal.
        let shortened = [0, names.tools.len() as u32].into_iter().map(|salt| shortened(&joined, salt));
        let name = (fits.then(|| joined.clone()).into_iter().chain(shortened))
            .find(|name| !names.tools.contains_key(name))
            .ok_or(BadRequest::OutOfRange { param: "tools", expected: "named more distinctly" })?;
        names.tools.insert(name.clone(), tool.clone());
        names.functions.insert(identity, name.clone());
        Ok(name)
    }

    /// The functions that are offered, and the way back from their names.
    pub(crate) fn finish(mut self) -> (Vec<Function<'a>>, ToolNames) {
        let mut offered = Vec::with_capacity(self.defined.len());
        for Defined { tool, function, .. } in self.defined.into_iter().filter(|defined| defined.is_offered) {
            offered.push(function);
            if tool.is_hosted() {
                self.names.hosted.insert(tool);
            } else {
                self.names.has_own = true;
            }
        }
        (offered, self.names)
    }
}

impl ClientTool {
    pub(crate) fn function(name: &str) -> Self {
        Self { namespace: None, name: name.to_owned(), kind: ToolKind::Function }
    }

    pub(crate) fn search() -> Self {
        Self { namespace: None, name: hosted::SEARCH.to_owned(), kind: ToolKind::Search }
    }

    pub(crate) fn file_search() -> Self {
        Self { namespace: None, name: hosted::FILE_SEARCH.to_owned(), kind: ToolKind::FileSearch }
    }

    pub(crate) fn mcp(label: &str, name: &str) -> Self {
        Self { namespace: Some(label.to_owned()), name: name.to_owned(), kind: ToolKind::Mcp }
    }

    pub(crate) fn is_hosted(&self) -> bool {
        matches!(self.kind, ToolKind::Search | ToolKind::FileSearch | ToolKind::Mcp)
    }

    /// What is equal in all references to a tool.
    pub(crate) fn identity(&self) -> Self {
        // Tools without a namespace are in this one, and Codex spells it out.
        let namespace = self.namespace.clone().filter(|namespace| namespace != "functions");
        let kind = if self.kind == ToolKind::Custom { ToolKind::Function } else { self.kind };
        Self { namespace, name: self.name.clone(), kind }
    }
}

impl ToolNames {
    pub(super) fn get(&self, name: &str) -> Option<&ClientTool> {
        self.tools.get(name)
    }

    /// The tool for a name that a model has invented. The client tells the model so, or the edge if the client runs no tool.
    pub(super) fn invented(&self, name: &str) -> ClientTool {
        if self.has_hosted() && !self.has_own {
            ClientTool::mcp("", name)
        } else {
            ClientTool::function(name)
        }
    }

    pub(super) fn function_of(&self, tool: &ClientTool) -> String {
        self.functions.get(&tool.identity()).unwrap_or(&tool.name).clone()
    }

    pub(super) fn has_hosted(&self) -> bool {
        !self.hosted.is_empty()
    }

    /// For a hosted tool.
    pub(super) fn is_offered(&self, tool: &ClientTool) -> bool {
        self.hosted.contains(tool)
    }

    /// Whether a longer name begins with this text.
    pub(super) fn has_longer(&self, text: &str) -> bool {
        let mut after = self.tools.range::<str, _>((Bound::Excluded(text), Bound::Unbounded));
        after.next().is_some_and(|(name, _)| name.starts_with(text))
    }
}

/// A name that fits, and depends only on the long one, so that it is the same in each turn. Most of it is the end of the
/// long one, which says what the tool does.
fn shortened(name: &str, salt: u32) -> String {
    let plain = |one: char| if one.is_ascii_alphanumeric() || one == '-' { one } else { '_' };
    let mut short: String = name.chars().map(plain).collect();
    let room = NAME_BYTES_MAX - "_12345678".len();
    if short.len() > room {
        short.replace_range(room / 4..room / 4 + short.len() - room, "");
    }
    format!("{short}_{:08x}", crc32fast::hash(name.as_bytes()).wrapping_add(salt))
}

/// Templates and providers expect the schema of an object with `properties`, also for a tool without parameters.
fn as_object(schema: Option<&RawValue>) -> Cow<'_, RawValue> {
    #[derive(Deserialize)]
    struct Usual<'a> {
        #[serde(rename = "type")]
        kind: &'a str,
        properties: Option<IgnoredAny>,
    }
    let text = schema.map(RawValue::get).filter(|text| text.starts_with('{')).unwrap_or("{}");
    if let (Some(schema), Ok(Usual { kind: "object", properties: Some(_) })) =
        (schema, scan::from_checked(text))
    {
        return Cow::Borrowed(schema);
    }
    let mut fields: BTreeMap<String, &RawValue> = serde_json::from_str(text).unwrap_or_default();
    fields.retain(|_, value| value.get() != "null");
    fields.insert("type".to_owned(), constant(r#""object""#));
    if !["properties", "$ref", "anyOf", "oneOf", "allOf"].iter().any(|name| fields.contains_key(*name)) {
        fields.insert("properties".to_owned(), constant("{}"));
    }
    Cow::Owned(to_raw_value(&fields).expect("JSON always serialises"))
}

pub(crate) fn constant(json: &'static str) -> &'static RawValue {
    serde_json::from_str(json).expect("tests read each constant")
}

const SEARCH_DESCRIPTION: &str = "Searches the web, and returns the titles, URLs and extracts of pages.";
const FILE_SEARCH_DESCRIPTION: &str =
    "Searches the user's documents, and returns the passages that fit the query best.";
const SEARCH_PARAMETERS: &str =
    r#"{"type":"object","properties":{"query":{"type":"string"}},"required":["query"]}"#;
/// OpenAI's limit for chats, which other providers have adopted.
const NAME_BYTES_MAX: usize = 64;
/// More types than either API has.
const LEFT_OUT_MAX: usize = 16;
/// Each tool of a namespace has a copy of its name.
const NAMESPACE_BYTES_MAX: usize = 512;
/// Each change looks at all tools: this allows a thousand changes among a thousand tools.
const STEPS_MAX: usize = 1_000_000;
