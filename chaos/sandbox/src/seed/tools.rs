//! The tools of `rhumb up --tool`.

use super::{Batch, Seed, put, replace};
use crate::tool_server;
use operator::Resources;
use operator::resources::find;
use std::net::SocketAddr;
use types::Money;
use types::intent::{Expect, Resource, ResourceId, Serves, Tenant, Tool};

/// The sandbox's MCP server.
#[derive(Debug, Clone, Copy)]
pub struct Tools {
    pub address: SocketAddr,
    /// Its address at the last start, which depends on the subnet.
    pub last_address: Option<SocketAddr>,
    /// This start has `--tool`. Otherwise an earlier one had, and what operators have changed since stays.
    pub is_requested: bool,
}

impl Seed {
    /// The tools, if they were asked for. The sandbox's tenant is allowed them.
    pub(super) fn requested_tools(&self, tenant: &mut Tenant) -> Vec<Tool> {
        let Some(server) = self.tools.filter(|server| server.is_requested) else { return Vec::new() };
        let tools = server.tools();
        let missing = tools.iter().map(|tool| &tool.name).filter(|name| !tenant.tools.contains(name));
        tenant.tools = Vec::from_iter(tenant.tools.iter().chain(missing).cloned()).into();
        tools.into()
    }

    /// A tool of the same name that has another address is the operator's, and stays as it is.
    pub(super) fn tools_that_differ(&self, current: &Resources, tenant: &mut Tenant, batch: &mut Batch) {
        let Some(server) = self.tools else { return };
        for tool in self.requested_tools(tenant) {
            if !current.contains_key(&ResourceId::Tool(tool.name.clone())) {
                batch.push(put(Resource::Tool(tool.into()), Expect::AbsentOrRemoved));
            }
        }
        for Tool { name, url, .. } in server.tools() {
            let kept = find::<Tool>(current, &ResourceId::Tool(name));
            if let Some(kept) = kept.filter(|kept| Some(&kept.url) == server.last_url().as_ref()) {
                replace(current, batch, Resource::Tool(Tool { url, ..kept.clone() }.into()));
            }
        }
    }
}

impl Tools {
    fn tools(&self) -> [Tool; 2] {
        let tool = |name: &str, call: &str| Tool {
            name: name.parse().expect("the name fits its pattern"),
            url: tool_server::url(self.address),
            secret: None,
            calls: vec![call.to_owned()],
            serves: None,
            regions: None,
            repeatable: false,
            price: None,
        };
        let (serves, price) = (Some(Serves::WebSearch), Some(SEARCH_PRICE));
        [
            Tool { serves, price, repeatable: true, ..tool("search", tool_server::SEARCH) },
            tool("counter", tool_server::COUNT),
        ]
    }

    fn last_url(&self) -> Option<String> {
        self.last_address.map(tool_server::url)
    }
}

const SEARCH_PRICE: Money = Money(Money::UNIT.0 / 100);
