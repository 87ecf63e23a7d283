//! What the planner adds to a status. Pure.

use super::{Finding, Node, Server, State};
use std::collections::BTreeMap;
use telemetry::graph::{Link, Need};
use telemetry::{Entity, EntityKind, FindingKind};
use types::NodeKey;
use types::admin::fleet::{Headroom, ModelPlan, RegionPlan};
use types::intent::EngineKind;

/// Agents report load only for the built-in engine. A stock engine counts at its agent, and a pod is a node of its own.
/// `servers` are the nodes that operators have added, whose load edges report.
pub(super) fn add_stock_engines(
    nodes: &mut BTreeMap<NodeKey, Node>,
    servers: &[Server],
    plans: &[ModelPlan],
) {
    for region in plans.iter().filter(|plan| plan.engine.stock().is_some()).flat_map(|plan| &plan.regions) {
        let key = |node| NodeKey { region: region.region.clone(), node };
        for replica in region.replicas.iter().filter(|it| it.state == SERVING || it.running > 0) {
            let host = replica.on.first().and_then(|on| on.parse().ok()).map(key);
            if servers.iter().any(|server| Some(&server.status.node) == host.as_ref()) {
                continue;
            }
            let name =
                host.filter(|host| nodes.contains_key(host)).unwrap_or_else(|| key(replica.name.clone()));
            let pod = Node { name: name.clone(), state: State::Idle, replicas: 0, queued: 0, running: 0 };
            let node = nodes.entry(name).or_insert(pod);
            node.replicas += u64::from(replica.state == SERVING);
            node.queued += u64::from(replica.queued);
            node.running += u64::from(replica.running);
            if node.state == State::Idle {
                node.state = State::Serving;
            }
        }
    }
}

/// A limit that an operator has set is only a warning, unless the model cannot be served at all.
pub(super) fn findings(plan: &ModelPlan) -> Vec<Finding> {
    let (model, is_served) =
        (&plan.model, plan.regions.iter().any(|it| it.serving + it.starting + it.unmanaged > 0));
    let next = format!("`rhumb deployment explain {model}` says more");
    // vLLM's decode replicas compute prompts themselves.
    let (is_needed, role) =
        if plan.is_prefill() { (plan.engine == EngineKind::Sglang, ", prefill") } else { (true, "") };
    let finding = |subject: String, problem: &String| {
        Finding::fault(format!("{subject}{role}: {problem}"), &next).about(FindingKind::Plan, subject)
    };
    let mut found = Vec::new();
    if let Some(limit) = &plan.limit {
        let agents = plan.regions.iter().map(|it| EntityKind::Agents.named(&it.region));
        found.push(Finding {
            is_fault: is_needed && !is_served,
            ..finding(model.to_string(), limit).involving(agents)
        });
    }
    for region in &plan.regions {
        for problem in &region.problems {
            let needed = hardware(plan, region).unwrap_or_else(|| EntityKind::Agents.named(&region.region));
            // That is what the other kinds of hardware are for.
            let is_covered = plan.limit.is_none()
                && plan
                    .regions
                    .iter()
                    .any(|it| it.region == region.region && it.hardware != region.hardware && it.wanted > 0);
            let finding = finding(format!("{model} in {}", region.place()), problem).involving([needed]);
            found.push(Finding { is_fault: !is_covered, ..finding });
        }
    }
    for reservation in &plan.reservations {
        let Some(problem) = &reservation.problem else { continue };
        let tenant = &reservation.tenant;
        let finding = Finding::fault(format!("{model}, reserved for {tenant}: {problem}"), &next);
        let finding = finding.about(FindingKind::Reservation, format!("{model} for {tenant}"));
        found.push(Finding { is_fault: !reservation.is_met, ..finding });
    }
    for kind in &plan.targets {
        let subject = kind.hardware.as_ref().map_or(model.to_string(), |name| format!("{model} on {name}"));
        let next =
            "more replicas would not help, so none is added; raise the target with `rhumb deployment set`";
        let warning = |problem| Finding::warning(format!("{subject}: {problem}"), next);
        found.extend(kind.problems.iter().map(|it| warning(it).about(FindingKind::Target, &subject)));
    }
    found
}

/// Edges name the planner's replicas as nodes, and the intent does not have them as such.
pub(super) fn links(plans: &[ModelPlan]) -> Vec<Link> {
    let mut links = Vec::new();
    for (plan, region) in plans.iter().flat_map(|plan| plan.regions.iter().map(move |region| (plan, region)))
    {
        let node = |name: &str| EntityKind::Node.named(format!("{}/{name}", region.region));
        for replica in &region.replicas {
            links.extend(hardware(plan, region).map(|it| Link(it, Need::OneOf, node(replica.name.as_str()))));
            links.extend(
                replica.on.iter().map(|host| Link(node(replica.name.as_str()), Need::Always, node(host))),
            );
        }
    }
    links
}

/// `None` unless the model has kinds of hardware.
fn hardware(plan: &ModelPlan, region: &RegionPlan) -> Option<Entity> {
    region.slots.map(|_| Entity::from_hardware(&region.region, &plan.model, region.hardware.as_ref()))
}

/// One for each model. Requests that may use only one region never survive its loss.
pub(super) fn lack_of_headroom(rows: &[Headroom]) -> impl Iterator<Item = Finding> {
    let short = rows.iter().rev().filter(|it| it.is_enough == Some(false) && it.regions.len() > 1);
    BTreeMap::from_iter(short.map(|it| (&it.model, &it.without))).into_iter().map(|(model, region)| {
        let problem = format!("without {region}, the other regions would have too few replicas of {model}");
        Finding::warning(problem, "`rhumb region headroom` shows how many are missing")
            .about(FindingKind::Headroom, model)
    })
}

const SERVING: &str = "serving";
