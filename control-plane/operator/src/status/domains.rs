//! What keeps clients from using a domain, or soon will. Pure.

use super::Finding;
use crate::hosts::{Hosts, Row, Running};
use crate::resources::{Resources, all};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use telemetry::FindingKind;
use types::access::Role;
use types::intent::{Domain, Frontend};

pub(super) fn findings(known: &Resources, hosts: &Hosts) -> Vec<Finding> {
    let frontends = Vec::from_iter(all::<Frontend>(known).map(|(frontend, _)| frontend));
    let edges =
        Vec::from_iter(frontends.iter().flat_map(|it| it.edge.iter().map(|address| (&it.host, *address))));
    // The leader has not listed them yet.
    if edges.is_empty() {
        return Vec::new();
    }
    let mut found = Vec::new();
    for (name, allowed) in all::<Domain>(known).flat_map(|(domain, _)| domain.names()) {
        let own =
            edges.iter().filter(|(host, _)| allowed.is_none_or(|allowed| allowed.contains(&host.region)));
        match Vec::from_iter(BTreeSet::from_iter(own.map(|(_, address)| address.port())))[..] {
            [] => found.push(
                Finding::fault(
                    format!("{name} has no address, because its regions have no edge"),
                    "add an edge there, or change the name with `rhumb domain set --residency`",
                )
                .about(FindingKind::Domain, &name),
            ),
            [_] => {}
            ref ports => found.push(
                Finding::fault(
                    format!(
                        "{name} leads to edges with different ports, {ports:?}, but a client's URL has one"
                    ),
                    "`rhumb domain show` lists them; give all the same `tls.listen` or `public_port`",
                )
                .about(FindingKind::Domain, &name),
            ),
        }
    }
    let servers = Vec::from_iter(frontends.iter().filter(|it| !it.dns.is_empty()));
    // The name server of a sandbox is on loopback.
    if let [only] = servers[..]
        && !only.dns.iter().all(|address| address.ip().is_loopback())
    {
        let next = "add another in a different region, with `rhumb host invite --roles dns`";
        found.push(
            Finding::warning(format!("the only name server is that on {}", only.host), next)
                .about(FindingKind::FewNameServers, ""),
        );
    }
    let runs = |role| hosts.processes().any(|(_, process)| process.role == role);
    if let Some(first) = servers.first().filter(|_| !runs(Role::Dns) && runs(Role::Edge)) {
        let next = format!("run `rhumb doctor` on their hosts, such as {}", first.host);
        let finding =
            Finding::fault("no name server runs or reaches a voter, so names may not resolve", next);
        found.push(finding.about(FindingKind::NameServers, "").in_region(&first.host.region));
    }
    for (row, edge) in hosts.processes().filter(|(_, process)| process.role == Role::Edge) {
        let is_taken = |(host, address): &&(&types::NodeKey, SocketAddr)| {
            host.region != row.name.region && claims(row, edge, *address)
        };
        found.extend(edges.iter().find(is_taken).map(|(other, address)| {
            let problem = format!(
                "no name leads to the edge on {} at {}, because {other} has that address",
                row.name,
                address.ip()
            );
            Finding::fault(
                problem,
                "correct `public_addresses` of one of them; an address belongs to one region",
            )
            .about(FindingKind::Address, &row.name)
        }));
    }
    found
}

fn claims(row: &Row, edge: &Running, address: SocketAddr) -> bool {
    let host_address = row.public_address.or_else(|| row.address.parse().ok());
    let mut own = edge
        .public_addresses
        .iter()
        .map(|own| if own.ip().is_unspecified() { host_address } else { Some(own.ip()) });
    own.any(|own| own == Some(address.ip()))
}
