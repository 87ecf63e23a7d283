//! Finds prefill and decode servers that lack a partner. Pure.

use crate::resources::{Resources, all};
use std::collections::{BTreeMap, BTreeSet};
use telemetry::Finding;
use telemetry::FindingKind;
use types::admin::fleet::ModelPlan;
use types::intent::{Deployment, Node};
use types::{Engine, ModelName, NodeKey, ServerStatus};

/// The replicas of a deployment may run in any zone, so they count as partners in all.
pub(crate) fn findings(
    nodes: &[&Node],
    is_drained: impl Fn(&Node) -> bool,
    seen: &[ServerStatus],
    deployed: &BTreeMap<ModelName, Deployment>,
) -> Vec<Finding> {
    let sglang = BTreeSet::from_iter(with_sglang(seen));
    let open = Vec::from_iter(nodes.iter().copied().filter(|node| !is_drained(node)));
    let finding = |node: &Node, model: &ModelName| {
        let (key, deployment) = (&node.key, deployed.get(model));
        if node.server()?.is_prefill() {
            let others = Vec::from_iter(in_role(nodes, model, false));
            let problem = format!("the prefill server {key} has no decode server for {model} in its zone");
            let finding =
                Finding::warning(problem, "add one with `rhumb node add --role decode`, or remove it");
            (deployment.is_none() && !others.iter().any(|other| share_zone(node, other)))
                .then_some(Finding { is_fault: others.is_empty(), ..finding })
        } else if sglang.contains(key) && !is_drained(node) && lacks_prefill(node, model, &open, deployment) {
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
    offers
        .flatten()
        .filter_map(|(node, model)| Some(finding(node, model)?.about(FindingKind::Role, &node.key)))
        .collect()
}

pub(crate) fn with_sglang<'a>(
    seen: impl IntoIterator<Item = &'a ServerStatus>,
) -> impl Iterator<Item = &'a NodeKey> {
    let servers = seen.into_iter().filter(|it| it.engine.as_deref() == Some(Engine::Sglang.as_str()));
    servers.map(|it| &it.node)
}

/// Whether it is a decode server, and neither one of `nodes` nor the model's deployment can compute its prompts.
pub(crate) fn lacks_prefill(
    node: &Node,
    model: &ModelName,
    nodes: &[&Node],
    deployment: Option<&Deployment>,
) -> bool {
    node.server().is_some_and(|server| server.role.is_some())
        && deployment.is_none_or(|it| it.prefill.is_none())
        && !in_role(nodes, model, true).any(|other| share_zone(node, other))
}

/// The models of SGLang whose serving prefill replicas are all `drained`, and that no added server has. `known` has nodes.
pub(crate) fn stopped_by_drains(
    known: &Resources,
    plans: &[ModelPlan],
    drained: &[&NodeKey],
) -> Vec<ModelName> {
    let mut losing = BTreeSet::new();
    let mut served = BTreeSet::from_iter(
        all::<Node>(known).filter_map(|(node, _)| node.server()).flat_map(|it| &it.models),
    );
    for plan in plans.iter().filter(|it| it.is_prefill() && it.engine.stock() == Some(Engine::Sglang)) {
        for region in &plan.regions {
            for replica in region.replicas.iter().filter(|it| it.state == "serving") {
                if drained.iter().any(|key| key.region == region.region && key.node == replica.name) {
                    losing.insert(&plan.model);
                } else {
                    served.insert(&plan.model);
                }
            }
        }
    }
    losing.difference(&served).copied().cloned().collect()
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
