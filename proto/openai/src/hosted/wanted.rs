//! Reads which hosted tools a request asks for. Only requests of tenants with tools are read for that.

use super::{FILE_SEARCH, is_search};
use crate::error::{BadRequest, parse, parse_within};
use crate::translate::lists::List;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Map, Value};
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub struct Wanted {
    pub search: Option<WantedSearch>,
    pub files: Option<WantedFiles>,
    pub servers: Vec<WantedServer>,
}

#[derive(Debug)]
pub struct WantedFiles {
    pub param: String,
    /// Each once.
    pub vector_store_ids: Vec<String>,
    /// `filters`, `max_num_results` and `ranking_options`, as the client has sent them.
    pub options: Map<String, Value>,
}

#[derive(Debug)]
pub struct WantedSearch {
    /// The field that restricts it to some domains, if any does.
    pub filter: Option<String>,
    pub max_uses: Option<u64>,
}

#[derive(Debug)]
pub struct WantedServer {
    /// Its place in the request, such as `tools[2]`.
    pub param: String,
    pub label: String,
    /// Only to be compared. Nothing may connect to it.
    pub url: Option<String>,
    /// Which functions are offered, and whether all others are.
    chosen: BTreeMap<String, bool>,
    has_others: bool,
}

impl Wanted {
    /// In a request of the Responses API.
    pub fn in_response(body: &[u8]) -> Result<Self, BadRequest> {
        let mut wanted = Self::default();
        for Listed { param, kind, json } in parse::<Request<'_>>(body)?.tools()? {
            if kind == "mcp" {
                wanted.add(parse_within::<McpTool<'_>>(json, &param)?.into_server(param)?)?;
            } else if kind == FILE_SEARCH {
                if wanted.files.replace(WantedFiles::parse(json, param.clone())?).is_some() {
                    return Err(BadRequest::not_offered(param, "a request can have one file_search"));
                }
            } else if is_search(&kind) {
                let SearchTool { external_web_access, filters } = parse_within(json, &param)?;
                // Codex asks for cached pages in this way, and a tool has only live ones.
                if external_web_access != Some(false) {
                    let filter = filters.and_then(|filters| filters.field(&format!("{param}.filters")));
                    wanted.search = Some(WantedSearch { filter, max_uses: None });
                }
            }
        }
        Ok(wanted)
    }

    /// In a request of Anthropic's API.
    pub fn in_message(body: &[u8]) -> Result<Self, BadRequest> {
        let mut request = parse::<Request<'_>>(body)?;
        let mut wanted = Self::default();
        for (at, json) in request.mcp_servers.take().into_iter().flat_map(|list| list.0).enumerate() {
            let param = format!("mcp_servers[{at}]");
            wanted.add(parse_within::<McpServer>(json, &param)?.into_server(param)?)?;
        }
        for Listed { param, kind, json } in request.tools()? {
            if kind == "mcp_toolset" {
                let Toolset { mcp_server_name, default_config, configs } = parse_within(json, &param)?;
                let server = wanted.servers.iter_mut().find(|server| server.label == mcp_server_name);
                let reason = "it names no entry of `mcp_servers`";
                let server = server
                    .ok_or_else(|| BadRequest::not_offered(format!("{param}.mcp_server_name"), reason))?;
                server.has_others = default_config.and_then(|config| config.enabled).unwrap_or(true);
                let configs = configs.into_iter().flatten();
                server.chosen = configs.filter_map(|(name, config)| Some((name, config.enabled?))).collect();
            } else if is_search(&kind) {
                let filters: Filters = parse_within(json, &param)?;
                wanted.search =
                    Some(WantedSearch { filter: filters.field(&param), max_uses: filters.max_uses });
            }
        }
        Ok(wanted)
    }

    fn add(&mut self, server: WantedServer) -> Result<(), BadRequest> {
        let reason = if self.servers.len() == SERVERS_MAX {
            "a request can have 16 MCP servers"
        } else if !(1..=LABEL_BYTES_MAX).contains(&server.label.len()) {
            "the name of an MCP server must have 1 to 64 bytes"
        } else if self.servers.iter().any(|other| other.label == server.label) {
            "another MCP server has the same name"
        } else {
            self.servers.push(server);
            return Ok(());
        };
        Err(BadRequest::not_offered(server.param, reason))
    }
}

impl WantedFiles {
    fn parse(json: &RawValue, param: String) -> Result<Self, BadRequest> {
        #[derive(Deserialize)]
        struct Tool {
            vector_store_ids: Vec<String>,
            #[serde(flatten)]
            options: Map<String, Value>,
        }
        if json.get().len() > FILE_SEARCH_BYTES_MAX {
            return Err(BadRequest::not_offered(param, "a file_search can have 64 KiB"));
        }
        let Tool { mut vector_store_ids, mut options } = parse_within(json, &param)?;
        vector_store_ids.sort();
        vector_store_ids.dedup();
        if !(1..=VECTOR_STORES_MAX).contains(&vector_store_ids.len()) {
            return Err(BadRequest::not_offered(
                format!("{param}.vector_store_ids"),
                "name 1 to 8 vector stores",
            ));
        }
        options.retain(|name, value| {
            matches!(name.as_str(), "filters" | "max_num_results" | "ranking_options") && !value.is_null()
        });
        Ok(Self { param, vector_store_ids, options })
    }
}

impl WantedServer {
    /// Whether the client wants its model to get this function.
    pub fn allows(&self, function: &str) -> bool {
        self.chosen.get(function).copied().unwrap_or(self.has_others)
    }

    /// `only` has the functions that are offered. `None` stands for all.
    fn new(param: String, label: String, url: Option<String>, only: Option<Vec<String>>) -> Self {
        // Anthropic's SDKs demand the field, so a client that has only the name leaves it empty.
        let url = url.filter(|url| !url.is_empty());
        let has_others = only.is_none();
        let chosen = only.into_iter().flatten().map(|name| (name, true)).collect();
        Self { param, label, url, chosen, has_others }
    }
}

#[derive(Deserialize)]
#[serde(expecting = "an object")]
struct Request<'a> {
    #[serde(borrow)]
    tools: Option<List<&'a RawValue>>,
    #[serde(borrow)]
    mcp_servers: Option<List<&'a RawValue>>,
}

struct Listed<'a> {
    param: String,
    kind: String,
    json: &'a RawValue,
}

impl<'a> Request<'a> {
    fn tools(self) -> Result<Vec<Listed<'a>>, BadRequest> {
        #[derive(Deserialize)]
        #[serde(expecting = "an object")]
        struct Typed {
            r#type: Option<String>,
        }
        let listed = |(at, json)| {
            let param = format!("tools[{at}]");
            let kind = parse_within::<Typed>(json, &param)?.r#type.unwrap_or_default();
            Ok(Listed { param, kind, json })
        };
        self.tools.into_iter().flat_map(|list| list.0).enumerate().map(listed).collect()
    }
}

#[derive(Deserialize)]
struct SearchTool {
    external_web_access: Option<bool>,
    filters: Option<Filters>,
}

#[derive(Deserialize)]
#[serde(expecting = "an object")]
struct Filters {
    allowed_domains: Option<List<String>>,
    blocked_domains: Option<List<String>>,
    max_uses: Option<u64>,
}

impl Filters {
    fn field(&self, param: &str) -> Option<String> {
        let all = [("allowed_domains", &self.allowed_domains), ("blocked_domains", &self.blocked_domains)];
        let (name, _) =
            all.into_iter().find(|(_, list)| list.as_ref().is_some_and(|list| !list.0.is_empty()))?;
        Some(format!("{param}.{name}"))
    }
}

#[derive(Deserialize)]
struct McpTool<'a> {
    server_label: String,
    server_url: Option<String>,
    #[serde(borrow)]
    allowed_tools: Option<&'a RawValue>,
    #[serde(borrow)]
    require_approval: Option<&'a RawValue>,
    headers: Option<BTreeMap<String, String>>,
    authorization: Option<String>,
    connector_id: Option<String>,
    tunnel_id: Option<String>,
}

impl McpTool<'_> {
    fn into_server(self, param: String) -> Result<WantedServer, BadRequest> {
        #[derive(Deserialize)]
        #[serde(expecting = "a list of names, or an object")]
        struct Allowed {
            tool_names: Option<List<String>>,
            read_only: Option<bool>,
        }
        let refused = |name, reason| Err(BadRequest::not_offered(format!("{param}.{name}"), reason));
        for (is_given, name) in [
            (self.headers.is_some_and(|headers| !headers.is_empty()), "headers"),
            (self.authorization.is_some(), "authorization"),
            (self.connector_id.is_some(), "connector_id"),
            (self.tunnel_id.is_some(), "tunnel_id"),
        ] {
            if is_given {
                return refused(name, OPERATORS_ONLY);
            }
        }
        // Without the field, OpenAI asks for each call.
        if self.require_approval.map(RawValue::get) != Some(r#""never""#) {
            return refused("require_approval", "calls cannot wait for an approval; send \"never\"");
        }
        let field = format!("{param}.allowed_tools");
        let only = match self.allowed_tools {
            None => None,
            Some(json) if json.get().starts_with('[') => Some(parse_within::<List<String>>(json, &field)?),
            Some(json) => match parse_within(json, &field)? {
                Allowed { read_only: Some(true), .. } => {
                    return refused("allowed_tools.read_only", "list the functions in `tool_names`");
                }
                Allowed { tool_names, .. } => tool_names,
            },
        };
        Ok(WantedServer::new(param, self.server_label, self.server_url, only.map(|list| list.0)))
    }
}

#[derive(Deserialize)]
#[serde(expecting = "an object")]
struct McpServer {
    name: String,
    url: Option<String>,
    authorization_token: Option<String>,
    /// The earlier form of a [`Toolset`].
    tool_configuration: Option<Configuration>,
}

impl McpServer {
    fn into_server(self, param: String) -> Result<WantedServer, BadRequest> {
        if self.authorization_token.is_some() {
            return Err(BadRequest::not_offered(format!("{param}.authorization_token"), OPERATORS_ONLY));
        }
        let only = self.tool_configuration.and_then(|configuration| match configuration.enabled {
            Some(false) => Some(Vec::new()),
            Some(true) | None => configuration.allowed_tools.map(|list| list.0),
        });
        Ok(WantedServer::new(param, self.name, self.url, only))
    }
}

#[derive(Deserialize)]
struct Toolset {
    mcp_server_name: String,
    default_config: Option<Configuration>,
    configs: Option<BTreeMap<String, Configuration>>,
}

#[derive(Deserialize)]
#[serde(expecting = "an object")]
struct Configuration {
    enabled: Option<bool>,
    allowed_tools: Option<List<String>>,
}

const OPERATORS_ONLY: &str =
    "only the operator's own MCP servers are called, with the operator's credentials";
/// Each may have to be asked for its functions before the response can begin.
const SERVERS_MAX: usize = 16;
const LABEL_BYTES_MAX: usize = 64;
const VECTOR_STORES_MAX: usize = 8;
const FILE_SEARCH_BYTES_MAX: usize = 64 << 10;
