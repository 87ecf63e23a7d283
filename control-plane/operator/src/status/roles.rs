//! Finds prefill servers that nothing can use. Pure.

use super::Finding;
use std::collections::BTreeSet;
use types::ModelName;
use types::intent::Node;

/// `deployed` models may have decode replicas anywhere.
pub(super) fn findings(nodes: &[&Node], deployed: &BTreeSet<ModelName>) -> Vec<Finding> {
    let offers = |is_prefill: bool| {
        let servers = nodes
            .iter()
            .copied()
            .filter_map(move |node| Some((node, node.server().filter(|it| it.is_prefill() == is_prefill)?)));
        servers.flat_map(|(node, server)| server.models.iter().map(move |model| (node, model)))
    };
    let finding = |(node, model): (&Node, &ModelName)| {
        let others = Vec::from_iter(offers(false).filter(|(_, it)| *it == model));
        let is_near =
            |(other, _): &(&Node, _)| (&other.key.region, &other.zone) == (&node.key.region, &node.zone);
        let problem = format!("the prefill server {} has no decode server for {model} in its zone", node.key);
        let finding = Finding::warning(problem, "add one with `rhumb node add --role decode`, or remove it");
        (!others.iter().any(is_near))
            .then(|| Finding { is_fault: others.is_empty(), ..finding }.about("role", &node.key))
    };
    offers(true).filter(|(_, model)| !deployed.contains(*model)).filter_map(finding).collect()
}
