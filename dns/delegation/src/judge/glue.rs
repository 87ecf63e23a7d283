//! Whether resolvers learn the right addresses of our name servers.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use super::{edit, list};
use crate::heard::{self, Addresses, Resolved};
use crate::{Expected, Finding, NameServer, Severity};

/// Judges the delegated servers within the domain, whose addresses come from the parent.
pub(super) fn inside(expected: &Expected, delegated: &Addresses) -> Vec<Finding> {
    let servers =
        expected.name_servers.iter().filter(|server| heard::is_within(&server.name, &expected.domain));
    servers.filter_map(|server| Some(compare(server, delegated.get(&server.name)?, "glue", edit))).collect()
}

/// Judges the servers outside the domain, whose addresses come from their own zones.
pub(super) fn outside(expected: &Expected, resolved: &Resolved) -> Vec<Finding> {
    let judge = |server: &NameServer| {
        let fix = |_: &[String], _: &[String]| {
            format!("set the A and AAAA records of {} to {}", server.name, list(addresses(server)))
        };
        Some(match resolved.name_servers.get(&server.name)? {
            Ok(found) => compare(server, found, "address records", fix),
            Err(error) => Finding::warning(CHECK, format!("cannot resolve {}: {error}", server.name)),
        })
    };
    expected.name_servers.iter().filter_map(judge).collect()
}

/// The glue records that a server needs.
pub(super) fn needed(domain: &str, server: &NameServer) -> Vec<String> {
    if heard::is_within(&server.name, domain) { records(server, &addresses(server)) } else { Vec::new() }
}

fn compare(
    server: &NameServer,
    found: &BTreeSet<IpAddr>,
    kind: &str,
    fix: impl Fn(&[String], &[String]) -> String,
) -> Finding {
    let (name, ours) = (&server.name, addresses(server));
    let (missing, stale) = (&ours - found, found - &ours);
    let (severity, text) = if found.is_empty() {
        (Severity::Error, format!("{name} has no {kind}"))
    } else if !stale.is_empty() {
        (Severity::Error, format!("{name} has stale {kind}: {}", list(&stale)))
    } else if !missing.is_empty() {
        (Severity::Warning, format!("{name} has no {kind} for {}", list(&missing)))
    } else {
        return Finding::ok(CHECK, format!("{name} has the right {kind}: {}", list(found)));
    };
    let fix = (!ours.is_empty()).then(|| fix(&records(server, &missing), &records(server, &stale)));
    Finding { fix, ..Finding::new(CHECK, severity, text) }
}

fn addresses(server: &NameServer) -> BTreeSet<IpAddr> {
    server.addresses.iter().map(SocketAddr::ip).collect()
}

fn records(server: &NameServer, addresses: &BTreeSet<IpAddr>) -> Vec<String> {
    let kind = |address: &IpAddr| if address.is_ipv4() { "A" } else { "AAAA" };
    addresses.iter().map(|address| format!("{}. {} {address}", server.name, kind(address))).collect()
}

const CHECK: &str = "glue";
