//! What an edge reports to the voters each second: its demand, the servers that it sees, and its evidence for rollouts.

use crate::Edge;
use crate::golden::Schedule;
use crate::servers::Server;
use std::sync::Arc;
use types::fleet::{Demand, ServerView};

/// `None` without a routing table, when it would seem that there is no demand. Without reports nobody would read the
/// responses to golden prompts, so this also asks those that are due.
pub(crate) fn next(edge: &Arc<Edge>, golden: &Arc<Schedule>) -> Option<Demand> {
    let (table, servers, uptime) = (edge.routing_table.load_full()?, edge.servers.all(), edge.clock.uptime());
    let unhosted = || servers.iter().filter(|(_, server)| server.config.base_url().is_some());
    let is_large = unhosted().count() > SERVERS_MAX;
    let view = |(key, server): (&_, &Arc<Server>)| {
        let queued = server.facts().gauges.waiting;
        let (health, now) = (edge.health(), edge.clock.now());
        let node = health.node(key)?;
        let is_serving = node.serves_any(now);
        let is_told =
            (!is_serving || node.hangs()) && table.nodes.get(key).is_some_and(|node| node.is_planned);
        let view = ServerView {
            node: key.clone(),
            is_serving,
            hangs: node.hangs(),
            problem: is_told.then(|| server.status(key, node, now).problem()).flatten(),
            is_drained: table.is_drained(key),
            in_flight: node.in_flight,
            queued,
        };
        (!is_large || key.region == edge.region || view.in_flight > 0).then_some(view)
    };
    let (flows, servers) = (edge.flows.report(uptime), unhosted().filter_map(view).collect());
    golden.ask_due(edge, &table);
    let evidence = edge.tally.lock().report(|model, started| {
        let rollout = table.traffic.get(model).and_then(|traffic| traffic.rollout.as_ref());
        rollout.is_some_and(|rollout| rollout.started_unix_ms == started)
    });
    Some(Demand { boot: edge.flows.boot, uptime_ms: uptime.as_millis() as u64, flows, servers, evidence })
}

/// With more servers, an edge reports only those in its region and those that it uses.
const SERVERS_MAX: usize = 1_000;
