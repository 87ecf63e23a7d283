//! Finds prefill and decode servers that lack a partner. Pure.

use super::Finding;
use std::collections::BTreeSet;
use types::intent::Node;
use types::{Engine, ModelName, NodeKey, ServerStatus};

/// `deployed` models may have replicas of either role anywhere.
pub(super) fn findings(
    nodes: &[&Node],
    is_drained: impl Fn(&Node) -> bool,
    seen: &[ServerStatus],
    deployed: &BTreeSet<ModelName>,
) -> Vec<Finding> {
    let sglang = BTreeSet::from_iter(with_sglang(seen));
    let open = Vec::from_iter(nodes.iter().copied().filter(|node| !is_drained(node)));
    let finding = |node: &Node, model: &ModelName| {
        let key = &node.key;
        if node.server()?.is_prefill() {
            let others = Vec::from_iter(in_role(nodes, model, false));
            let problem = format!("the prefill server {key} has no decode server for {model} in its zone");
            let finding =
                Finding::warning(problem, "add one with `rhumb node add --role decode`, or remove it");
            (!others.iter().any(|other| share_zone(node, other)))
                .then_some(Finding { is_fault: others.is_empty(), ..finding })
        } else if sglang.contains(key) && !is_drained(node) && lacks_prefill(node, model, &open) {
            let problem = format!(
                "{key} runs SGLang, and serves nothing without a prefill server for {model} in its zone"
            );
            let finding =
                Finding::warning(problem, "add one with `rhumb node add --role prefill`, or lift its drain");
            Some(Finding { is_fault: true, ..finding })
        } else {
            None
        }
    };
    let offers = nodes.iter().filter_map(|node| Some(node.server()?.models.iter().map(move |it| (node, it))));
    let offers = offers.flatten().filter(|(_, model)| !deployed.contains(*model));
    offers.filter_map(|(node, model)| Some(finding(node, model)?.about("role", &node.key))).collect()
}

pub(crate) fn with_sglang<'a>(
    seen: impl IntoIterator<Item = &'a ServerStatus>,
) -> impl Iterator<Item = &'a NodeKey> {
    let servers = seen.into_iter().filter(|it| it.engine.as_deref() == Some(Engine::Sglang.as_str()));
    servers.map(|it| &it.node)
}

/// Whether it is a decode server, and none of `nodes` can compute its prompts.
pub(crate) fn lacks_prefill(node: &Node, model: &ModelName, nodes: &[&Node]) -> bool {
    node.server().is_some_and(|server| server.role.is_some())
        && !in_role(nodes, model, true).any(|other| share_zone(node, other))
}

fn in_role<'a>(nodes: &'a [&Node], model: &'a ModelName, is_prefill: bool) -> impl Iterator<Item = &'a Node> {
    let fits = move |node: &&Node| {
        node.server().is_some_and(|it| it.is_prefill() == is_prefill && it.models.contains(model))
    };
    nodes.iter().copied().filter(fits)
}

fn share_zone(one: &Node, other: &Node) -> bool {
    (&one.key.region, &one.zone) == (&other.key.region, &other.zone)
}
