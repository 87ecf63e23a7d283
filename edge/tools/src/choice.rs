//! Which of its tenant's tools a request gets.

use crate::files;
use crate::result::break_special_tokens;
use openai::BadRequest;
use openai::hosted::{
    Offer, OfferedFiles, OfferedFunction, OfferedSearch, OfferedServer, Wanted, WantedFiles, WantedServer,
};
use serde_json::Value;
use serde_json::value::RawValue;
use types::RegionName;
use types::intent::{Serves, Tool};
use vectors::call::{PREFIX, parse_id};

/// What decides whether a request may use a tool of its tenant. It is asked again before each call.
#[derive(Debug, Clone, Copy)]
pub struct Access<'a> {
    /// The tenant's; `None` stands for all.
    pub regions: Option<&'a [RegionName]>,
    /// The line of a batch may run twice.
    pub is_batch_line: bool,
}

/// The tools of a request, before their servers have listed their functions.
pub struct Choice<'a> {
    search: Option<OfferedSearch>,
    files: Option<OfferedFiles>,
    pub servers: Vec<(&'a WantedServer, &'a Tool)>,
}

impl Access<'_> {
    /// Why the request may not use the tool, in words for its client.
    pub fn obstacle(&self, tool: &Tool) -> Option<&'static str> {
        if !tool.is_within(self.regions) {
            Some("the tool processes data outside of this tenant's regions")
        } else if self.is_batch_line && !tool.repeatable {
            Some("the line of a batch may run twice, and the tool is not repeatable")
        } else {
            None
        }
    }
}

impl<'a> Choice<'a> {
    /// `tools` are those of the tenant. A search is only an offer to the model, so without a tool it is left out.
    pub fn new(wanted: &'a Wanted, tools: &[&'a Tool], access: Access<'_>) -> Result<Self, BadRequest> {
        let is_search =
            |tool: &&&Tool| tool.serves == Some(Serves::WebSearch) && access.obstacle(tool).is_none();
        let mut search = None;
        if let Some((wanted, tool)) = wanted.search.as_ref().zip(tools.iter().find(is_search)) {
            if let Some(param) = wanted.filter.clone() {
                return Err(BadRequest::NotOffered {
                    param,
                    reason: "the search cannot be kept to some domains",
                });
            }
            search = Some(OfferedSearch { tool: tool.name.to_string(), max_uses: wanted.max_uses });
        }
        let mut servers = Vec::new();
        for server in &wanted.servers {
            let refused = |reason| BadRequest::NotOffered { param: server.param.clone(), reason };
            let tool = meant_by(server, tools)
                .filter(|tool| tool.serves != Some(Serves::Convert))
                .ok_or_else(|| refused(UNKNOWN_SERVER))?;
            if let Some(reason) = access.obstacle(tool) {
                return Err(refused(reason));
            }
            servers.push((server, tool));
        }
        let files = wanted.files.as_ref().map(|files| offered_files(files, tools, access)).transpose()?;
        Ok(Self { search, files, servers })
    }

    /// The ids of the vector stores of Rhumb that it searches. The caller checks that they exist.
    pub fn vector_stores(&self) -> Option<&[String]> {
        self.files.as_ref().filter(|files| files.tool.is_none()).map(|files| &files.vector_store_ids[..])
    }

    /// `listings` has the functions of each of [`Self::servers`].
    pub fn offer(self, listings: &[impl AsRef<[OfferedFunction]>]) -> Result<Offer, BadRequest> {
        let mut offer = Offer { search: self.search, files: self.files, servers: Vec::new() };
        for ((wanted, tool), listing) in self.servers.into_iter().zip(listings) {
            let functions = listing.as_ref().iter().filter(|function| wanted.allows(&function.name));
            let (label, tool) = (wanted.label.clone(), tool.name.to_string());
            offer.servers.push(OfferedServer { label, tool, functions: functions.cloned().collect() });
        }
        if offer.servers.iter().map(|server| server.functions.len()).sum::<usize>() > Tool::CALLS_MAX {
            let expected = "MCP servers with at most 128 functions together; choose some of them";
            return Err(BadRequest::OutOfRange { param: "tools", expected });
        }
        Ok(offer)
    }
}

/// A function of a server as models get it. Its texts are a stranger's too.
pub fn offered(name: String, description: &str, parameters: &Value) -> Option<OfferedFunction> {
    let input_schema = RawValue::from_string(break_special_tokens(&parameters.to_string())).ok()?;
    Some(OfferedFunction { name, description: break_special_tokens(description), input_schema })
}

/// Ids in another form than Rhumb's own go to the operator's database, if the tenant has one.
fn offered_files(
    wanted: &WantedFiles,
    tools: &[&Tool],
    access: Access<'_>,
) -> Result<OfferedFiles, BadRequest> {
    let is_own = wanted.vector_store_ids.iter().any(|id| parse_id(PREFIX, id).is_some());
    let database = tools.iter().find(|tool| !is_own && tool.serves == Some(Serves::FileSearch));
    if let Some(reason) = database.and_then(|tool| access.obstacle(tool)) {
        return Err(BadRequest::NotOffered { param: wanted.param.clone(), reason });
    }
    let offered = OfferedFiles {
        tool: database.map(|tool| tool.name.to_string()),
        vector_store_ids: wanted.vector_store_ids.clone(),
        options: wanted.options.clone(),
    };
    files::parse_arguments(&files::arguments(&offered, "a query"))?;
    Ok(offered)
}

/// A URL only picks among the tenant's tools. Several may have the same, with different functions.
fn meant_by<'a>(server: &WantedServer, tools: &[&'a Tool]) -> Option<&'a Tool> {
    let has_label = |tool: &&Tool| tool.name.as_str() == server.label;
    let Some(url) = &server.url else { return tools.iter().copied().find(has_label) };
    let mut at_url =
        tools.iter().copied().filter(|tool| tool.url.trim_end_matches('/') == url.trim_end_matches('/'));
    at_url.clone().find(has_label).or_else(|| at_url.next())
}

const UNKNOWN_SERVER: &str = "this tenant has no such MCP server; give the name that its operator has told you, with no URL or an empty one";
