//! The way in: edges, the global name with its name servers, and certificates.

use super::situation::{self, Situation};
use super::{READ_TIMEOUT, Search};
use crate::Console;
use crate::login::Visitor;
use axum::extract::{Query, State};
use axum::response::Response;
use minijinja::value::Serde;
use minijinja::{Value, context};
use operator::Resources;
use operator::domain::tls;
use operator::hosts::{Hosts, Row, Running};
use operator::resources::all;
use std::collections::BTreeMap;
use std::sync::Arc;
use types::NodeKey;
use types::access::Role;
use types::intent::{Domain, Frontend};

pub(crate) async fn show(
    State(console): State<Arc<Console>>,
    visitor: Visitor,
    Query(search): Query<Search>,
) -> Response {
    let cluster_cache = &console.cluster_cache;
    let (Situation { status, rates, mut findings, .. }, domains, seen) = tokio::join!(
        Situation::read(&console, READ_TIMEOUT),
        cluster_cache.domains(READ_TIMEOUT),
        cluster_cache.edges_seen(READ_TIMEOUT),
    );
    findings.retain(|finding| KINDS.contains(&&*finding.kind));
    let (nothing, nobody) = (Resources::new(), Hosts::default());
    let (known, hosts) =
        (domains.value().unwrap_or(&nothing), status.value().map_or(&nobody, |it| &it.hosts));
    let mut checks: BTreeMap<&NodeKey, Vec<String>> = BTreeMap::new();
    for edge in seen.value().into_iter().flat_map(BTreeMap::values).flatten() {
        let verdict = edge
            .problem
            .as_ref()
            .map_or_else(|| edge.state.to_string(), |why| format!("{}: {why}", edge.state));
        for verdicts in edge.hosts.iter().map(|host| (host, verdict.clone())) {
            let known = checks.entry(verdicts.0).or_default();
            known.extend((!known.contains(&verdicts.1)).then_some(verdicts.1));
        }
    }
    let mut edges = processes(hosts, known, Role::Edge);
    edges.retain(|(host, _)| search.matches(&host.to_string()));
    let edge = |(host, running): (&NodeKey, _)| {
        context! { in_flight => rates.in_flight.get(host).copied(), checks => checks.get(host).cloned(), ..row((host, running)) }
    };
    let names = all::<Domain>(known).flat_map(|(domain, _)| {
        domain.names().map(move |(name, regions)| {
            context! { name => name.to_string(), regions => Serde(regions), is_published => operator::domain::is_published(domain) }
        })
    });
    let content = context! {
        problems => situation::listed(&findings),
        edges => Serde(search.paged(edges, edge)),
        names => Vec::from_iter(names),
        name_servers => Vec::from_iter(processes(hosts, known, Role::Dns).into_iter().take(LISTED_MAX).map(row)),
        certificates => Serde(tls::list(known)),
        authority_ends => Serde(hosts.authority_ends()),
    };
    console.page("edges.html", &visitor, &[&status.staleness, &domains.staleness], content)
}

/// All that run or should, those in trouble first.
fn processes<'a>(
    hosts: &'a Hosts,
    known: &'a Resources,
    role: Role,
) -> Vec<(&'a NodeKey, Option<&'a Running>)> {
    let is_listed = |it: &&Frontend| !if role == Role::Edge { &it.edge } else { &it.dns }.is_empty();
    let listed = all::<Frontend>(known).map(|(frontend, _)| frontend).filter(is_listed).map(|it| &it.host);
    let missing = hosts.0.iter().filter(|host| host.missing.contains(&role)).map(|host| &host.name);
    let running =
        hosts.processes().filter(|(_, it)| it.role == role).map(|(Row { name, .. }, it)| (name, Some(it)));
    let mut all =
        Vec::from_iter(BTreeMap::from_iter(listed.chain(missing).map(|host| (host, None)).chain(running)));
    all.sort_by_key(|(_, running)| running.is_some_and(|it| it.waits_for.is_none()));
    all
}

fn row((host, running): (&NodeKey, Option<&Running>)) -> Value {
    let state = match running {
        None => "missing",
        Some(Running { waits_for: Some(_), .. }) => "starting",
        Some(_) => "serving",
    };
    context! { name => host.to_string(), state, process => Serde(running) }
}

/// The findings that concern this page.
const KINDS: [&str; 10] = [
    "health-unknown",
    "edges",
    "edge-errors",
    "domain",
    "address",
    "name-servers",
    "few-name-servers",
    "public-certificate",
    "order",
    "ca",
];
const LISTED_MAX: usize = 25;
