//! What an edge reports to the voters each second: its demand, what its requests have experienced at each server, its
//! evidence for rollouts, and what its clients have got.

use crate::Edge;
use crate::base::servers::Server;
use crate::features::rollouts::evaluation::Evaluations;
use crate::features::rollouts::golden::Schedule;
use proto::{json, v1};
use routing::{Health, RoutingTable};
use std::sync::Arc;
use types::briefing::{ReservedUse, Shared};
use types::fleet::{Demand, ServerView, Verdict};
use types::{Condition, Monotonic, NodeKey, NodeName, ServerStatus};

/// `reply` is that to the report before, if it has arrived.
pub(crate) fn next(
    edge: &Arc<Edge>,
    golden: &Arc<Schedule>,
    evaluations: &Evaluations,
    reply: Option<v1::ReportReply>,
) -> Option<v1::FleetReport> {
    let mut demand = demand(edge, golden, evaluations)?;
    if !reply.is_some_and(|reply| reply.takes_short) {
        demand.unpack();
    }
    let json = json::text(&demand).into();
    edge.stores.report_health(&edge.telemetry);
    edge.issuers.report_health(&edge.telemetry, &edge.tenants, edge.clock);
    let traffic = edge.telemetry.lock().report(reply.is_some(), edge.clock.now());
    // Voters would reject the demand along with it.
    let traffic = Some(json::text(&traffic)).filter(|it| it.len() <= TRAFFIC_BYTES_MAX).unwrap_or_default();
    Some(v1::FleetReport { json, traffic: traffic.into(), ..Default::default() })
}

/// `None` without a routing table, when it would seem that there is no demand. Without reports nobody would read the
/// responses to golden prompts and evaluations, so this also starts those that are due.
fn demand(edge: &Arc<Edge>, golden: &Arc<Schedule>, evaluations: &Evaluations) -> Option<Demand> {
    let (table, servers, uptime) = (edge.routing_table.load_full()?, edge.servers.all(), edge.clock.uptime());
    let (keys, alike, is_partial, loads, dark) = {
        let (mut health, now) = (edge.health(), edge.clock.now());
        let table = edge.routing_table().ok()?;
        let dark = health.dark_regions().cloned().collect();
        let alike = remembered(&health, &table, now);
        (health.to_report(now), alike, health.is_report_partial(), health.home_loads(&table, now), dark)
    };
    // The planner needs to know who has not found fault with an agent, unless that goes without saying.
    let is_of_interest = |view: &ServerView| {
        view.verdict.is_some() || view.in_flight > 0 || is_partial && view.node.region != edge.region
    };
    let views = keys.iter().filter_map(|key| view(edge, &table, key, servers.get(key)));
    let readings = keys.iter().filter_map(|key| {
        let facts = servers.get(key)?.facts();
        Some((key.clone(), facts.gauges.to_reading(facts.read_at?.elapsed())?))
    });
    let flows = edge.flows.report(uptime);
    let asks = golden.ask_due(edge, &table, &flows);
    let direct_calls = edge.guard_queues.direct_calls(&table);
    let crashes = edge.quarantine.lock().log.report(edge.clock.now());
    let results = edge.health().results(edge.clock.now());
    let built_in_results = edge.health().built_in_results(edge.clock.now());
    let models = edge.reservations.report(&table, &flows, edge.clock.now());
    let nodes = edge.health().reserved_at_nodes(&table);
    let reserved = ReservedUse { models, nodes };
    let shared =
        Some(Shared { loads, readings: readings.collect(), dark, asks, direct_calls, crashes, reserved });
    let is_active = |model: &_, started| {
        let rollout = table.traffic.get(model).and_then(|traffic| traffic.rollout.as_ref());
        rollout.is_some_and(|rollout| rollout.started_unix_ms == started)
    };
    let (servers, evaluations) = (views.filter(is_of_interest).collect(), evaluations.follow(edge, &table));
    let evidence = edge.tally.lock().report(is_active, edge.clock.now());
    let unreachable = Some(edge.unreachable.lock().keys().take(UNREACHABLE_MAX).cloned().collect());
    let (boot, uptime_ms) = (edge.flows.boot, uptime.as_millis() as u64);
    Some(Demand {
        boot,
        uptime_ms,
        flows,
        servers,
        is_partial,
        unreachable,
        evidence,
        evaluations,
        shared,
        alike,
        stores: Some(edge.stores.report(edge.leaving.is_cancelled())),
        share_millionths: edge.quotas.contact().share().millionths,
        debts: edge.quotas.report_debts(),
        results,
        built_in_results,
    })
}

/// There may be thousands, but of few kinds.
fn remembered(health: &Health, table: &RoutingTable, now: Monotonic) -> Vec<(ServerView, Vec<NodeName>)> {
    let mut kinds = Vec::<(ServerView, Vec<_>)>::new();
    for node in health.remembered() {
        let (key, verdict) = (node.key(), node.is_server().then(|| node.proof.verdict(now)));
        let is_drained = table.is_drained(key);
        let is_alike = |it: &ServerView| {
            (it.verdict, it.is_drained, &it.node.region) == (verdict, is_drained, &key.region)
        };
        match kinds.iter_mut().find(|(view, _)| is_alike(view)) {
            Some((_, others)) => others.push(key.node.clone()),
            None => {
                let (hangs, in_flight, queued, problem) = Default::default();
                let (node, is_serving, is_remembered) = (key.clone(), true, true);
                let view = ServerView {
                    node,
                    is_serving,
                    hangs,
                    is_drained,
                    in_flight,
                    queued,
                    problem,
                    verdict,
                    is_remembered,
                    is_on_probation: false,
                    completed: 0,
                };
                kinds.push((view, Vec::new()));
            }
        }
    }
    kinds
}

fn view(
    edge: &Edge,
    table: &RoutingTable,
    key: &NodeKey,
    server: Option<&Arc<Server>>,
) -> Option<ServerView> {
    let queued = server.and_then(|server| server.facts().gauges.waiting);
    // An edge that does not reach its agent must not hold it back.
    let is_cut_off = server.is_some_and(|it| {
        it.facts().probe_fault.as_ref().is_some_and(|it| it.condition == Condition::AgentDown)
    });
    let now = edge.clock.now();
    let has_workload = !is_cut_off && !edge.servers.inherited_workload(table, key).is_empty(now);
    let health = edge.health();
    let node = health.node(key)?;
    let is_serving = node.serves_any(now) || node.is_vouched_for();
    let verdict = server.map(|_| if is_serving { node.proof.verdict(now) } else { Verdict::Unproven });
    // An agent says itself why its replica does not serve.
    let is_pod = table.nodes.get(key).is_some_and(|node| node.is_planned && node.via.is_none());
    let is_told = verdict.is_some_and(Verdict::is_bad) || is_pod && (!is_serving || node.hangs());
    Some(ServerView {
        node: key.clone(),
        is_serving,
        hangs: node.hangs(),
        problem: server.filter(|_| is_told).and_then(|server| problem(server.status(key, node, now))),
        is_drained: table.is_drained(key),
        in_flight: node.in_flight,
        queued,
        verdict,
        is_remembered: node.is_vouched_for(),
        is_on_probation: has_workload && !node.proof.has_worked() && !node.is_vouched_for(),
        completed: node.completed,
    })
}

/// The planner says itself that a replica fails.
fn problem(status: ServerStatus) -> Option<String> {
    if status.state == Condition::Failing { Some(status.detail) } else { status.problem() }
}

/// All agents of a very large region.
const UNREACHABLE_MAX: usize = 10_000;
/// Half of what voters accept.
const TRAFFIC_BYTES_MAX: usize = 1 << 20;
