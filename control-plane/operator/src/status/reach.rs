//! What edges see of agents. One that reports to a voter is of no use to the edges that cannot reach it.

use super::{Finding, Node, State};
use client::operator::processes::Process;
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use telemetry::FindingKind;
use types::NodeKey;
use types::briefing::WATCHED_WHOLE_MAX;

/// For each edge that tells, the agents that do not respond to it, and why.
pub(super) type Views = BTreeMap<NodeKey, BTreeMap<NodeKey, String>>;

pub(super) async fn ask(processes: &[Process]) -> Views {
    let view = async |edge: &Process| {
        let unreachable = match edge.status.unreachable_agents? {
            0 => BTreeMap::new(),
            _ => proto::json::parse("page", &edge.page("/unreachable").await.ok()?.body).ok()?,
        };
        Some((edge.host.clone(), unreachable))
    };
    join_all(processes.iter().map(view)).await.into_iter().flatten().collect()
}

/// Corrects the states of nodes. Returns those that it has changed, and why.
///
/// `missing` are the hosts whose agent reaches no voter. They have a finding of their own, and their last report may
/// still be recent.
pub(super) fn apply(
    views: &Views,
    missing: &BTreeSet<&NodeKey>,
    nodes: &mut BTreeMap<NodeKey, Node>,
) -> (BTreeSet<NodeKey>, Vec<Finding>) {
    let (mut changed, mut findings, mut by_edge) =
        (BTreeSet::new(), Vec::new(), BTreeMap::<_, Vec<_>>::new());
    let mut sizes: BTreeMap<_, usize> = BTreeMap::new();
    nodes.keys().for_each(|key| *sizes.entry(key.region.clone()).or_default() += 1);
    for Node { name, state, .. } in
        nodes.values_mut().filter(|it| !matches!(it.state, State::Down | State::Drained))
    {
        let failing = Vec::from_iter(views.iter().filter_map(|(edge, view)| Some((edge, view.get(name)?))));
        let Some((_, why)) = failing.first() else { continue };
        changed.insert(name.clone());
        // Other edges watch only some nodes of a large region. Without edges of its own, two are on duty for each.
        let watches = |edge: &NodeKey| edge.region == name.region || sizes[&name.region] <= WATCHED_WHOLE_MAX;
        let mut watchers = views.iter().filter(|(edge, _)| watches(edge)).peekable();
        let is_enough = watchers.peek().is_some() || failing.len() >= views.len().min(2);
        let is_down = is_enough && watchers.all(|(_, view)| view.contains_key(name));
        *state = if is_down { State::Down } else { State::Degraded };
        if missing.contains(name) {
            continue;
        }
        if is_down {
            let problem = format!("no edge reaches node {name}, although its agent runs: {why}");
            findings.push(
                Finding::fault(problem, NEXT).about(FindingKind::Unreachable, &*name).in_region(&name.region),
            );
        } else {
            failing
                .into_iter()
                .for_each(|(edge, why)| by_edge.entry(edge).or_default().push((name.clone(), why)));
        }
    }
    findings.extend(by_edge.into_iter().map(|(edge, nodes)| {
        let names = Vec::from_iter(nodes.iter().take(NAMED_MAX).map(|(name, _)| name.to_string())).join(", ");
        let more = if nodes.len() > NAMED_MAX {
            format!(" and {} more", nodes.len() - NAMED_MAX)
        } else {
            String::new()
        };
        Finding::fault(
            format!("edge {edge} does not reach {names}{more}, which other edges do: {}", nodes[0].1),
            NEXT,
        )
        .about(FindingKind::Unreachable, edge)
        .in_region(&nodes[0].0.region)
    }));
    (changed, findings)
}

const NEXT: &str = "check the node's address in `rhumb get node`, and firewalls; a host behind NAT needs --public-address, or --dial-out and a way to port 8443 of each edge";
const NAMED_MAX: usize = 5;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_as_well_as_edges_find_it() {
        let key = |name: &str| format!("r/{name}").parse::<NodeKey>().unwrap();
        let view = |nodes: &str| nodes.split(' ').map(|node| (key(node), "refused".to_owned())).collect();
        let views = [
            (key("e1"), view("walled far dead drained stopped stopping")),
            (key("e2"), view("walled dead drained stopped")),
        ]
        .into();
        let before = [
            ("dead", State::Down),
            ("drained", State::Drained),
            ("far", State::Serving),
            ("near", State::Serving),
            ("stopped", State::Serving),
            ("stopping", State::Serving),
            ("walled", State::Serving),
        ];
        let node =
            |(name, state)| (key(name), Node { name: key(name), state, replicas: 1, queued: 0, running: 0 });
        let mut nodes = before.map(node).into();
        let (_, findings) = apply(&views, &[&key("stopped"), &key("stopping")].into(), &mut nodes);
        let states = Vec::from_iter(nodes.values().map(|node| node.state.as_str()));
        assert_eq!(states, ["down", "drained", "degraded", "serving", "down", "degraded", "down"]);
        let [walled, far] = &findings[..] else { panic!("{findings:?}") };
        assert!(
            walled.problem.starts_with("no edge reaches node r/walled")
                && far.problem.starts_with("edge r/e1 does not reach r/far, which")
        );
    }
}
