//! Puts into words what clients get: who is hit, why, and what ends it. Pure.

use super::{Finding, Status};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use telemetry::abuse::Suspicion;
use telemetry::report::{Errors, code};
use telemetry::watch::{Kind, Trouble};
use types::RegionName;
use types::access::Role;
use types::intent::DrainScope;

pub(super) fn findings(troubles: &[Trouble], status: &Status) -> Vec<Finding> {
    // If attempts fail in several regions, the cause is a version or a request, and a drain would only move it.
    let is_local = troubles.iter().filter(|it| it.kind == Kind::FailedAttempts).count() == 1;
    let finding = |trouble: &Trouble| {
        let found = describe(trouble, status, is_local)?;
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
            None if it.was_suspended => ("was suspended", format!("key revoke {key}")),
            None => ("may have leaked", format!("key revoke {key}")),
            Some(id) if it.was_suspended => {
                ("has a suspended subject", format!("tenant suspend {tenant} --subject {id}"))
            }
            Some(id) => {
                ("has a token that may have leaked", format!("tenant suspend {tenant} --subject {id}"))
            }
        };
        let problem = format!("key {key} of {tenant} {state}: {}", it.in_words());
        let next = format!(
            "`rhumb key list --suspicious --tenant {tenant}` shows all such keys; if it has leaked, run `rhumb {remedy}`"
        );
        Finding::warning(problem, next).about("suspicious-key", tenant).since(Some(it.since_unix_ms))
    };
    latest.into_values().map(finding).collect()
}

fn describe(trouble: &Trouble, status: &Status, is_local: bool) -> Option<Finding> {
    let Trouble { kind, subject, count, share, causes, regions, nodes, .. } = trouble;
    let (why, next) = causes.first().map(|cause| explain(cause, status)).unwrap_or_default();
    let requests = format!("{count} request{}", if *count == 1 { "" } else { "s" });
    let share =
        share.map(|share| format!("{:.0} % in the last 30 s", (share * 100.0).ceil())).unwrap_or_default();
    let (whose, edges) = (tenants(causes), list(regions, false));
    let region = subject.parse::<RegionName>().ok();
    let (kind, problem, next) = match kind {
        Kind::ModelOutage => (
            "model-outage",
            format!("model {subject} gets only errors, because {why}: {requests}{whose}"),
            next,
        ),
        Kind::TenantOutage => {
            let problem =
                format!("tenant {subject} gets only errors, because {why}: {requests} at edges in {edges}");
            ("tenant-outage", problem, next)
        }
        Kind::ModelErrors => (
            "model-errors",
            format!("model {subject} has failed {requests}{whose}, {share}, because {why}"),
            next,
        ),
        Kind::EdgeErrors => {
            ("edge-errors", format!("edges in {subject} have failed {requests}, because {why}"), next)
        }
        Kind::SlowModel => {
            let problem = format!("model {subject} was late with the first token of {requests}, {share}");
            (
                "slow-model",
                problem,
                format!(
                    "`rhumb plan explain {subject}` says why a scaled model has no more replicas; `rhumb status` shows the queues"
                ),
            )
        }
        Kind::LimitedTenant => {
            ("limited-tenant", format!("tenant {subject} was over a limit with {requests}, {share}"), next)
        }
        Kind::FailedAttempts => {
            let problem = format!("attempts fail in {subject}: {count} so far, at {}", list(nodes, false));
            let finding =
                Finding::warning(problem, format!("`rhumb request list --region {subject}` shows why"));
            let drain = match &nodes[..] {
                [only] if is_local => Some(DrainScope::Node(only.clone())),
                _ => None,
            };
            return Some(Finding { region, drain, ..finding.about("attempts", subject) });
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
            return (!is_there).then(|| finding.about("edges", &region).in_region(&region));
        }
        Kind::Unknown => return None,
    };
    Some(Finding::fault(problem, next).about(kind, subject))
}

/// The cause as a clause, and what to do about it.
fn explain(Errors { code, tenant, model, key, .. }: &Errors, status: &Status) -> (String, String) {
    let key = key.map(|key| format!(" {key}")).unwrap_or_default();
    let (tenant, model) = (tenant.as_ref().map(ToString::to_string), model.as_ref().map(ToString::to_string));
    let examples = match (&model, &tenant) {
        (Some(model), _) => format!("`rhumb request list --model {model}` has examples"),
        (None, Some(tenant)) => format!("`rhumb request list --tenant {tenant}` has examples"),
        (None, None) => "`rhumb request list` has examples".to_owned(),
    };
    let (tenant, model) =
        (tenant.unwrap_or_else(|| "TENANT".into()), model.unwrap_or_else(|| "a model".into()));
    let new_key =
        format!("`rhumb key create --tenant {tenant}` makes a new one, which its clients must then use");
    let settings = format!(
        "`rhumb get tenant/{tenant}` shows its settings, and `rhumb tenant set --help` how to change them"
    );
    let (why, next) = match &**code {
        code::KEY_EXPIRED => return (format!("its key{key} has expired (invalid_api_key)"), new_key),
        code::KEY_REVOKED => return (format!("its key{key} was revoked (invalid_api_key)"), new_key),
        code::NO_SERVER => {
            let next = "`rhumb node add --help` shows how to add a server, and `rhumb deployment apply --help` how to deploy it";
            return ("nothing serves it (model_not_found)".into(), next.into());
        }
        code::NO_PLACE => {
            let next = format!("`rhumb model show {model}` says where it runs; {settings}");
            return (format!("no region that {tenant} may use serves {model} (model_not_found)"), next);
        }
        code::MODEL_REMOVED => {
            return (
                "it was removed (model_not_found)".into(),
                "tell its clients, or give them an alias; `rhumb tenant set --help` shows how".into(),
            );
        }
        code::DRAINED => {
            let ends = status.drains.iter().flatten().take(NAMED_MAX).map(|drain| match &drain.scope {
                DrainScope::Region(region) => format!("`rhumb region undrain {region}`"),
                DrainScope::Node(node) => format!("`rhumb node undrain {node}`"),
            });
            let next = format!("end a drain: {}", Vec::from_iter(ends).join(" or "));
            let next = if status.drains.iter().flatten().next().is_some() {
                next
            } else {
                "the drain has ended".into()
            };
            return ("all nodes that the requests may use are drained (no_capacity)".into(), next);
        }
        code::GAVE_UP => return ("clients give up before the first token".into(), examples),
        code::STARTING => (
            "its replicas are still starting".into(),
            format!("`rhumb plan explain {model}` shows how far they are"),
        ),
        "no_capacity" => (
            "no replica is ready or has room".into(),
            "`rhumb status` shows its nodes, and `rhumb plan explain` what limits the replicas".into(),
        ),
        "upstream_rate_limited" => (
            "servers are over their own limits".into(),
            "`rhumb node add --help` shows how to add a server".into(),
        ),
        "upstream_failed" | "stream_interrupted" => (
            "engines fail".into(),
            format!("`rhumb status` names nodes that are not healthy, and {examples}"),
        ),
        "store_unavailable" => {
            ("a store for files is down".into(), "`rhumb batch list` says which, and why".into())
        }
        "rejected_by_server" => (
            "servers reject the requests".into(),
            format!("{examples}; `rhumb node test --help` shows how to test a server"),
        ),
        code::RATE_LIMIT => ("it is over a rate limit".into(), settings),
        "insufficient_quota" => ("its budget is used up".into(), settings),
        "tenant_suspended" => {
            ("it is suspended".into(), format!("`rhumb tenant unsuspend {tenant}` ends that"))
        }
        "key_suspended" => {
            let next = "`rhumb key unsuspend` with its ID ends that, or `rhumb tenant unsuspend --subject` for a token";
            (format!("its key{key} is suspended"), next.into())
        }
        "ip_not_authorized" => (
            format!("its key{key} is used from outside of its networks"),
            format!("{examples}; `rhumb key set --help` shows how to change the networks"),
        ),
        "model_not_allowed" | "model_not_found" | "no_allowed_region" => {
            ("it asks for a model that does not exist, or that it may not use".into(), examples)
        }
        "invalid_request" => ("its requests are not valid".into(), examples),
        _ => (
            String::from("an edge cannot serve them"),
            format!("{examples}, with their edge; `rhumb doctor` on its host says why"),
        ),
    };
    (format!("{why} ({code})"), next)
}

/// ` of acme and globex`, or nothing.
fn tenants(causes: &[Errors]) -> String {
    let named = BTreeSet::from_iter(causes.iter().filter_map(|it| it.tenant.as_ref()));
    let has_others = causes.iter().any(|it| it.tenant.is_none());
    if named.is_empty() { String::new() } else { format!(" of {}", list(named, has_others)) }
}

fn list(names: impl IntoIterator<Item: Display>, has_others: bool) -> String {
    let mut names = Vec::from_iter(names.into_iter().map(|name| name.to_string()));
    if has_others || names.len() > NAMED_MAX {
        names.truncate(NAMED_MAX);
        names.push("others".to_owned());
    }
    match names.split_last() {
        Some((last, rest)) if !rest.is_empty() => format!("{} and {last}", rest.join(", ")),
        _ => names.concat(),
    }
}

const NAMED_MAX: usize = 3;
const SUSPICIOUS_TENANTS_MAX: usize = 20;
