//! Puts into words what clients get: who is hit, why, and what ends it. Pure.

use super::endings::explain;
use super::{Finding, Status};
use crate::names::a_few;
use std::collections::{BTreeMap, BTreeSet};
use telemetry::abuse::Suspicion;
use telemetry::report::Errors;
use telemetry::watch::{Kind, Trouble};
use telemetry::{Entity, EntityKind, FindingKind};
use types::RegionName;
use types::access::Role;
use types::intent::DrainScope;

pub(super) fn findings(troubles: &[Trouble], status: &Status) -> Vec<Finding> {
    // If attempts fail in several regions, the cause is a version or a request, and a drain would only move it.
    let is_local = troubles.iter().filter(|it| it.kind == Kind::FailedAttempts).count() == 1;
    let finding = |trouble: &Trouble| {
        let nodes = trouble.nodes.iter().map(|node| EntityKind::Node.named(node));
        let mut found =
            describe(trouble, status, is_local)?.involving(entities(&trouble.causes).chain(nodes));
        if let Some(dependency) = trouble.causes.first().and_then(|it| it.stopped_by.as_ref())
            && let Some(kind) = dependency.service.finding()
        {
            found = found.effect_of(kind, &dependency.name);
        }
        let cause = trouble.causes.first().map(|it| it.code.clone()).unwrap_or_default();
        Some(Finding { is_fault: trouble.is_fault, cause, ..found }.since(Some(trouble.since_unix_ms)))
    };
    troubles.iter().filter_map(finding).collect()
}

/// One for each tenant. `suspicions` has the latest first.
pub(super) fn suspicious_keys(suspicions: &[Suspicion]) -> Vec<Finding> {
    let mut latest = BTreeMap::new();
    for suspicion in suspicions {
        if latest.len() < SUSPICIOUS_TENANTS_MAX {
            latest.entry(&suspicion.tenant).or_insert(suspicion);
        }
    }
    let finding = |it @ Suspicion { key, subject, tenant, .. }: &Suspicion| {
        let (state, remedy) = match subject {
            None if it.was_suspended => ("was suspended", format!("`rhumb key revoke {key}`")),
            None => ("may have leaked", format!("`rhumb key revoke {key}`")),
            Some(subject_id) if it.was_suspended => {
                ("has a suspended subject", format!("`rhumb tenant suspend {tenant} --subject {subject_id}`"))
            }
            Some(subject_id) => (
                "has a token that may have leaked",
                format!("`rhumb tenant suspend {tenant} --subject {subject_id}`"),
            ),
        };
        let problem = format!("key {key} of {tenant} {state}: {}", it.in_words());
        let next = format!(
            "`rhumb key list --suspicious --tenant {tenant}` shows all such keys, and `rhumb request list --key {key}` who uses it; if it has leaked, run {remedy}"
        );
        Finding::warning(problem, next)
            .about(FindingKind::SuspiciousKey, tenant)
            .involving([EntityKind::Key.named(key)])
            .since(Some(it.since_unix_ms))
    };
    latest.into_values().map(finding).collect()
}

fn describe(trouble: &Trouble, status: &Status, is_local: bool) -> Option<Finding> {
    let Trouble { kind, subject, count, share, causes, regions, nodes, .. } = trouble;
    let (why, next) = causes.first().map(|cause| explain(cause, status)).unwrap_or_default();
    let requests = format!("{count} request{}", if *count == 1 { "" } else { "s" });
    let share =
        share.map(|share| format!("{:.0} % in the last 30 s", (share * 100.0).ceil())).unwrap_or_default();
    let (whose, edges) = (tenants(causes), a_few(regions, false));
    let region = subject.parse::<RegionName>().ok();
    let (kind, problem, next) = match kind {
        Kind::ModelOutage => (
            FindingKind::ModelOutage,
            format!("model {subject} gets only errors, because {why}: {requests}{whose}"),
            next,
        ),
        Kind::TenantOutage => {
            let problem =
                format!("tenant {subject} gets only errors, because {why}: {requests} at edges in {edges}");
            (FindingKind::TenantOutage, problem, next)
        }
        Kind::ModelErrors => (
            FindingKind::ModelErrors,
            format!("model {subject} has failed {requests}{whose}, {share}, because {why}"),
            next,
        ),
        Kind::EdgeErrors => (
            FindingKind::EdgeErrors,
            format!("edges in {subject} have failed {requests}, because {why}"),
            next,
        ),
        Kind::SlowModel => {
            let problem = format!("model {subject} was late with the first token of {requests}, {share}");
            (
                FindingKind::SlowModel,
                problem,
                format!(
                    "`rhumb deployment explain {subject}` says why a scaled model has no more replicas; `rhumb status` shows the queues"
                ),
            )
        }
        Kind::LimitedTenant => (
            FindingKind::LimitedTenant,
            format!("tenant {subject} was over a limit with {requests}, {share}"),
            next,
        ),
        Kind::FailedAttempts => {
            let problem = format!("attempts fail in {subject}: {count} so far, at {}", a_few(nodes, false));
            let finding =
                Finding::warning(problem, format!("`rhumb request list --region {subject}` shows why"));
            let drain = match &nodes[..] {
                [only] if is_local => Some(DrainScope::Node(only.clone())),
                _ => None,
            };
            let finding =
                finding.about(FindingKind::Attempts, subject).effect_of(FindingKind::Region, subject);
            return Some(Finding { region, drain, ..finding });
        }
        Kind::SilentEdges => {
            let region = region.filter(|name| status.regions.iter().flatten().any(|it| it.name == *name))?;
            // It may be an older release, or have no routing table yet.
            let is_there = status
                .hosts
                .processes()
                .any(|(host, it)| host.name.region == region && it.role == Role::Edge);
            let finding =
                Finding::fault(format!("no edge in {region} responds"), "run `rhumb doctor` on their hosts");
            return (!is_there).then(|| finding.about(FindingKind::Edges, &region).in_region(&region));
        }
        Kind::Unknown => return None,
    };
    Some(Finding::fault(problem, next).about(kind, subject))
}

/// The tenants, keys and models of some errors.
fn entities(causes: &[Errors]) -> impl Iterator<Item = Entity> {
    let of_one = |it: &Errors| {
        let model = it.model.as_ref().filter(|_| it.is_about_model());
        [
            it.tenant.as_ref().map(|tenant| EntityKind::Tenant.named(tenant)),
            it.key.map(|key| EntityKind::Key.named(key)),
            model.map(|model| EntityKind::Model.named(model)),
        ]
    };
    causes.iter().flat_map(of_one).flatten()
}

/// ` of acme and globex`, or nothing.
fn tenants(causes: &[Errors]) -> String {
    let named = BTreeSet::from_iter(causes.iter().filter_map(|it| it.tenant.as_ref()));
    let has_others = causes.iter().any(|it| it.tenant.is_none());
    if named.is_empty() { String::new() } else { format!(" of {}", a_few(named, has_others)) }
}

const SUSPICIOUS_TENANTS_MAX: usize = 20;
