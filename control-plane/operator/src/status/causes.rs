//! Ties findings to their causes by the graph of dependencies: to other findings, and to the changes before them. Pure.

#[cfg(test)]
mod tests;

use super::Finding;
use crate::audit;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use telemetry::cause::{Cause, ExactCause};
use telemetry::finding::PrecedingChange;
use telemetry::graph::{Graph, Need};
use telemetry::journal::Current;
use telemetry::{Entity, EntityKind, FindingKind};
use types::UnixMs;
use types::access::{AuditEntry, Effect, Touched};

/// Makes each effect name its deepest cause. The cause of a fault is a fault.
pub(super) fn link(findings: &mut [Finding], graph: &Graph) {
    let places = BTreeMap::from_iter(findings.iter().enumerate().rev().map(|(at, it)| (it.id(), at)));
    let stated = |finding: &Finding| places.get(finding.caused_by.as_ref()?).copied();
    let outages = outages(findings);
    let by_graph = |finding: &Finding| {
        let mut causes = suspects(finding, graph).into_iter().map(|it| graph.root_cause(&it, &outages));
        let first = causes.next()??;
        causes.all(|it| it.is_some()).then_some(first)
    };
    let causes = Vec::from_iter(findings.iter().map(|it| {
        stated(it)
            .or_else(|| by_graph(it))
            .or_else(|| findings.iter().position(|other| follows_from(it, other, graph)))
    }));
    for at in 0..findings.len() {
        let chain = std::iter::successors(Some(at), |at| causes[*at]);
        let root = chain.take(CHAIN_MAX).last().unwrap_or(at);
        findings[at].caused_by = (!findings[root].is_same(&findings[at])).then(|| findings[root].id());
        findings[root].is_fault |= findings[at].is_fault;
    }
}

/// The place of the finding that says of each entity that it has stopped working.
fn outages(findings: &[Finding]) -> BTreeMap<Entity, usize> {
    let ranked = |(at, finding): (usize, &Finding)| {
        let entity = finding.entity()?;
        let rank = entity.kind()?.outages().iter().position(|kind| finding.is(*kind))?;
        // One tenant's mistakes make a warning about a model, and a region with one node is only down with that node.
        let is_cause = (finding.is_fault || finding.is(FindingKind::Adapter))
            && !(finding.is(FindingKind::Region) && finding.entities.len() > 1);
        is_cause.then_some((rank, entity, at))
    };
    let exact_last = BTreeSet::from_iter(findings.iter().enumerate().filter_map(ranked)).into_iter().rev();
    exact_last.map(|(_, entity, at)| (entity, at)).collect()
}

/// Effects on a model of what happens to those that use it, which is against the direction of the graph.
fn follows_from(finding: &Finding, other: &Finding, graph: &Graph) -> bool {
    if finding.is(FindingKind::SlowModel) && other.is(FindingKind::Fallback) {
        // Requests reach a fallback late, and add to its load.
        return graph.has_pair(
            &EntityKind::Fallbacks.named(&other.subject),
            &EntityKind::Model.named(&finding.subject),
        );
    }
    let tenants = || finding.entities.iter().filter(|it| it.is(EntityKind::Tenant)).map(Entity::name);
    finding.is(FindingKind::ModelErrors)
        && other.is(FindingKind::TenantOutage)
        && finding.cause == other.cause
        && tenants().eq([other.subject.as_str()])
}

/// A finding is an effect if all of these have stopped working.
fn suspects(finding: &Finding, graph: &Graph) -> Vec<Entity> {
    use FindingKind::{
        Agent, Attempts, Fallback, GuardFails, ModelErrors, ModelOutage, Plan, Prefill, Region, Replicas,
        SearchFails, Server, SlowModel, Store, TenantOutage, Unreachable,
    };
    let involved =
        |kind| -> Vec<Entity> { finding.entities.iter().filter(|it| it.is(kind)).cloned().collect() };
    match finding.known_kind() {
        Some(TenantOutage) => involved(EntityKind::Model),
        Some(Plan) => [EntityKind::Agents, EntityKind::Hardware].into_iter().flat_map(involved).collect(),
        Some(Prefill) => {
            finding.entity().iter().flat_map(|it| graph.needs_as(it, Need::Sometimes)).cloned().collect()
        }
        Some(Attempts | Region) => involved(EntityKind::Node),
        Some(
            ModelOutage | ModelErrors | SlowModel | Fallback | GuardFails | SearchFails | Store | Server
            | Agent | Unreachable | Replicas,
        ) => finding.entity().into_iter().collect(),
        _ => Vec::new(),
    }
}

/// Names the change that came just before each finding, or after its dependency has last worked.
pub(super) fn name_changes(findings: &mut [Finding], graph: &Graph, current: &Current, now: UnixMs) {
    let Current { changes, findings: noted, .. } = current;
    let touched = |entry| Vec::from_iter(touched_by(entry));
    let changes = Vec::from_iter(changes.iter().map(|entry| (entry, touched(entry))));
    for finding in findings {
        let noted = noted.iter().find(|it| it.is_same(finding) && it.cause == finding.cause);
        let began = finding.since_unix_ms.or(noted.and_then(|it| it.since_unix_ms)).unwrap_or(now);
        let worked = last_success(finding, current).unwrap_or(began);
        let is_just_before = |at: UnixMs| {
            at <= began + CLOCK_MARGIN && (began <= at + CHANGE_WITHIN || worked <= at + REPORTED_WITHIN)
        };
        let recent = Vec::from_iter(changes.iter().filter(|(entry, _)| is_just_before(entry.unix_ms)));
        let needed = if recent.is_empty() { BTreeSet::new() } else { needed_by(finding, graph) };
        let is_related = |(touched, entity): &(&Touched, Entity)| {
            needed.contains(entity) && !is_harmless(touched, finding)
                || has_relinked(touched, entity, finding)
        };
        let related = recent.into_iter().find(|(_, touched)| touched.iter().any(is_related));
        let found = related.map(|(entry, _)| PrecedingChange {
            unix_ms: entry.unix_ms,
            text: audit::in_words(entry),
            by: entry.by.to_string(),
        });
        finding.after_change = found.or_else(|| noted?.after_change.clone());
        // Without a change, a tenant may have caused these, and must not wake an operator.
        if finding.is(FindingKind::GuardBlocks) || finding.is(FindingKind::TokensRejected) {
            finding.is_fault = finding.after_change.is_some();
        }
    }
}

fn last_success(finding: &Finding, current: &Current) -> Option<UnixMs> {
    let failing = current.dependencies.iter().flat_map(|it| &it.failing);
    let own = failing.filter(|it| {
        it.dependency.service.finding() == finding.known_kind() && it.dependency.name == finding.subject
    });
    own.filter_map(|it| it.worked_unix_ms).min()
}

/// Whether a change has only touched fields that cannot cause this kind of finding.
fn is_harmless(touched: &Touched, finding: &Finding) -> bool {
    let harmless: &[&str] = match finding.known_kind() {
        Some(FindingKind::GuardBlocks) => &["timeout_ms", "on_failure"],
        Some(FindingKind::GuardFails) => &["rules", "patterns", "threshold", "on_failure"],
        Some(FindingKind::TokensRejected) => &["rules"],
        Some(FindingKind::IssuerKeys) => &["rules", "audience", "audience_claim"],
        Some(FindingKind::ToolFails) => &["price", "repeatable", "regions"],
        Some(FindingKind::StoreFails) => &["grace_seconds", "guards"],
        _ => &[],
    };
    !touched.fields.is_empty() && touched.fields.iter().all(|field| harmless.contains(&field.as_str()))
}

fn touched_by(entry: &AuditEntry) -> impl Iterator<Item = (&Touched, Entity)> {
    let changed = entry.changes.iter().filter(|it| it.effect != Effect::Unchanged);
    changed.flat_map(|touched| audit::entities(touched).into_iter().map(move |entity| (touched, entity)))
}

/// All whose change may have caused a finding. The tenants that it only hurts are not among them.
fn needed_by<'a>(finding: &'a Finding, graph: &'a Graph) -> BTreeSet<&'a Entity> {
    let Some(own) = finding.entities.first() else { return BTreeSet::new() };
    match finding.known_kind() {
        // The ledger has these for a while before they are found, and a rollout has its own timeline.
        Some(FindingKind::Unpriced | FindingKind::Rollout | FindingKind::SuspiciousKey) => BTreeSet::new(),
        // A tenant's guards have findings of their own.
        _ if own.is(EntityKind::Tenant) => {
            let others = finding.entities[1..].iter().flat_map(|it| graph.with_dependencies(it));
            graph.needs(own).filter(|it| it.is(EntityKind::Policy)).chain([own]).chain(others).collect()
        }
        Some(FindingKind::Attempts | FindingKind::Region) => finding.entities.iter().collect(),
        _ => graph.with_dependencies(own),
    }
}

/// Whether a change has added or removed a link that a finding is about. The graph has only the links of now.
fn has_relinked(touched: &Touched, entity: &Entity, finding: &Finding) -> bool {
    if finding.is(FindingKind::GuardFails) || finding.is(FindingKind::GuardBlocks) {
        let may_be_hurt = entity.is(EntityKind::Edges) || finding.entities.contains(entity);
        return may_be_hurt && touched.fields.iter().any(|field| field == "guards");
    }
    let lacks =
        [ExactCause::NoServer.as_str(), ExactCause::NoPlace.as_str(), Cause::NoAllowedRegion.as_str()];
    touched.effect == Effect::Removed && touched.id.starts_with("node/") && lacks.contains(&&*finding.cause)
}

const CHANGE_WITHIN: Duration = Duration::from_secs(60);
/// A voter learns of a success this much later.
const REPORTED_WITHIN: Duration = Duration::from_secs(3);
/// One voter dates a change, and another may date the finding.
const CLOCK_MARGIN: Duration = Duration::from_millis(500);
/// More than the longest chain of effects.
const CHAIN_MAX: usize = 8;
