//! The part of `rhumb status` about servers without an agent.

use crate::table::table;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use types::intent::{NodeKey, Resource, ResourceId, Stored};
use types::{Condition, ServerStatus};

/// Ordered by name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Servers(Vec<Server>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct Server {
    #[serde(flatten)]
    status: ServerStatus,
    drained: bool,
    /// What an operator can do; null if nothing is wrong.
    advice: Option<&'static str>,
}

impl Servers {
    /// The servers among the `stored` nodes and drains, with what edges report about them.
    pub fn of(stored: &[Stored], reports: Vec<ServerStatus>) -> Self {
        let mut reports: BTreeMap<_, _> =
            reports.into_iter().map(|report| (report.node.clone(), report)).collect();
        let ids: BTreeSet<ResourceId> = stored.iter().map(|stored| stored.resource.id()).collect();
        let server = |stored: &Stored| {
            let Resource::Node(node) = &stored.resource else { return None };
            let key = node.server().map(|_| &node.key)?;
            let drained = node.drain_scopes().any(|scope| ids.contains(&ResourceId::Drain(scope)));
            let status = reports.remove(key).unwrap_or_else(|| ServerStatus::unknown(key.clone()));
            Some(Server { advice: status.state.advice(), status, drained })
        };
        let mut servers: Vec<_> = stored.iter().filter_map(server).collect();
        servers.sort_by(|one, other| one.status.node.cmp(&other.status.node));
        Self(servers)
    }

    pub fn get(&self, node: &NodeKey) -> Option<&ServerStatus> {
        self.0.binary_search_by(|server| server.status.node.cmp(node)).ok().map(|at| &self.0[at].status)
    }

    /// Those that operators have not drained.
    pub fn in_use(&self) -> impl Iterator<Item = &ServerStatus> {
        self.0.iter().filter(|server| !server.drained).map(|server| &server.status)
    }

    /// A table, and a line for each fault. `None` if there are no servers.
    pub fn text(&self) -> Option<String> {
        let head = ["SERVER", "STATE", "ENGINE", "QUEUED", "RUNNING", "KV CACHE", "PREFIX HITS"];
        let number =
            |number: Option<u32>, unit| number.map_or("-".to_owned(), |number| format!("{number}{unit}"));
        let rows = self.0.iter().map(|Server { status, drained, .. }| {
            let state = match status.state {
                Condition::Serving if *drained => "drained".to_owned(),
                state if *drained => format!("drained, {state}"),
                state => state.to_string(),
            };
            [
                status.node.to_string(),
                state,
                status.engine.clone().unwrap_or("-".to_owned()),
                number(status.queued, ""),
                number(status.running, ""),
                number(status.kv_used_percent, " %"),
                number(status.prefix_hit_percent, " %"),
            ]
        });
        let line = |status: &ServerStatus| {
            Some(format!("{}, seen from edge {}: {}.\n", status.node, status.edge, status.problem()?))
        };
        let faults: String = self.in_use().filter_map(line).collect();
        let gap = if faults.is_empty() { "" } else { "\n" };
        (!self.0.is_empty()).then(|| table(head.map(str::to_owned), rows) + gap + &faults)
    }
}
