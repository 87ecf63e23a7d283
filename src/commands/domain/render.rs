//! Domains, for people.

use operator::domain::{Described, Finding, Severity};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use terminal::table::{printable, table};
use types::NodeKey;
use types::admin::dns::EdgeSeen;

pub const ADD_SERVERS: &str =
    "add two in different regions, each with `rhumb host invite --region eu-west --roles dns`";

pub fn setup(described: &Described, found: &[Finding]) -> String {
    let mut text = summary(described);
    if !found.is_empty() {
        text += &format!("\n{}", findings(found));
    }
    if found.iter().any(|finding| finding.severity != Severity::Ok) {
        text += &format!("\nCheck again with `rhumb domain check {}`.\n", described.domain.name);
    }
    text
}

pub fn shown(described: &Described, seen: &BTreeMap<NodeKey, Vec<EdgeSeen>>) -> String {
    let row = |server: &NodeKey, EdgeSeen { address, hosts, state, problem, percent }: &EdgeSeen| {
        let hosts = Vec::from_iter(hosts.iter().map(ToString::to_string)).join(", ");
        let weight = percent.get(&described.domain.name).map(|percent| format!("{percent} %"));
        let state = problem.as_ref().map_or(state.to_string(), |why| format!("{state}: {why}"));
        [hosts, address.to_string(), server.to_string(), weight.unwrap_or_default(), state]
    };
    let mut rows =
        Vec::from_iter(seen.iter().flat_map(|(server, edges)| edges.iter().map(|edge| row(server, edge))));
    if seen.is_empty() {
        let addresses =
            described.edges.iter().flat_map(|(host, all)| all.iter().map(move |address| (host, address)));
        rows.extend(addresses.map(|(host, address)| {
            [&host.to_string(), &address.to_string(), "-", "-", "-"].map(String::from)
        }));
    }
    rows.sort();
    format!("{}\n{}", summary(described), table(["EDGE", "ADDRESS", "SEEN BY", "WEIGHT", "STATE"], rows))
}

pub fn list(all: &[Described]) -> String {
    let row = |Described { domain, name_servers, edges, ds, .. }: &Described| {
        let signed = if ds.is_empty() { "no" } else { "yes" }.to_owned();
        [domain.name.to_string(), edges.len().to_string(), name_servers.len().to_string(), signed]
    };
    table(["DOMAIN", "EDGES", "NAME SERVERS", "DNSSEC"], all.iter().map(row))
}

pub fn findings(findings: &[Finding]) -> String {
    let mut text = String::new();
    for Finding { severity, text: found, fix, .. } in findings {
        let severity = match severity {
            Severity::Ok => "ok",
            Severity::Warning => "warning",
            Severity::Error => "error",
        };
        text += &format!("{severity:8} {}\n", printable(found));
        fix.iter()
            .flat_map(|fix| fix.lines())
            .for_each(|line| text += &format!("{:8} {}\n", "", printable(line)));
    }
    text
}

fn summary(described: &Described) -> String {
    let Described { domain, name_servers, edges, parent_records, .. } = described;
    let mut text = String::new();
    for (name, allowed) in domain.names() {
        let is_allowed = |host: &&NodeKey| allowed.is_none_or(|allowed| allowed.contains(&host.region));
        let mut regions = Vec::from_iter(edges.keys().filter(is_allowed).map(|host| host.region.as_str()));
        regions.dedup();
        text += &if regions.is_empty() {
            format!("{name} has no address, because it has no edge to lead to\n")
        } else {
            format!("{name} leads to the edges in {}\n", regions.join(", "))
        };
    }
    text.extend(
        domain
            .acme
            .iter()
            .map(|it| format!("Its certificate comes from {}; see `rhumb domain tls list`\n", it.directory)),
    );
    text.extend(
        domain.route53_zone.iter().map(|zone| format!("It is published to the hosted zone {zone}\n")),
    );
    text.extend(domain.webhook.iter().map(|_| "It is published to a webhook\n"));
    let addresses = edges.values().chain(name_servers.values()).flatten();
    if let Some(private) = addresses.map(SocketAddr::ip).find(is_private) {
        text += &format!(
            "note: {private} is a private address; for clients elsewhere, set `public_addresses` of that role\n"
        );
    }
    if name_servers.is_empty() && !described.is_published() {
        text += &format!("note: no name server answers for it yet; {ADD_SERVERS}\n");
    } else if !described.is_published() {
        text += &format!("\nThe parent zone needs these records:\n\n  {}\n", parent_records.join("\n  "));
    }
    text
}

fn is_private(address: &IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_private(),
        IpAddr::V6(address) => address.is_unique_local(),
    }
}
