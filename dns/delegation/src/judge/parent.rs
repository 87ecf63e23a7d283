//! Whether the parent zone responds, and names exactly our name servers.

use std::collections::BTreeSet;

use super::{edit, glue, list, per_response};
use crate::heard::{Addresses, Delegation, NoParent, Parent};
use crate::{Expected, Finding, Severity};

pub(super) fn judge(expected: &Expected, parent: &Result<Parent, NoParent>) -> Vec<Finding> {
    let parent = match parent {
        Ok(parent) => parent,
        Err(error) => {
            let text = format!("cannot find the parent zone of {}: {error}", expected.domain);
            return vec![
                Finding::error("parent", text).fix("name another resolver, or a server of the parent zone"),
            ];
        }
    };
    let mut findings = reachability(parent);
    let responses =
        parent.servers.iter().filter_map(|server| Some((&*server.name, server.delegation.as_ref().ok()?)));
    findings.extend(per_response(responses, |response| delegation(expected, response)));
    findings
}

fn reachability(parent: &Parent) -> Vec<Finding> {
    let zone =
        parent.zone.as_ref().map_or("the parent zone".to_owned(), |zone| format!("the parent zone {zone}"));
    let servers = parent.servers.iter();
    let responding: Vec<_> =
        servers.clone().filter(|server| server.delegation.is_ok()).map(|it| &it.name).collect();
    let failures: Vec<_> =
        servers.filter_map(|it| Some(format!("{} ({})", it.name, it.delegation.as_ref().err()?))).collect();
    let mut findings = Vec::new();
    if !responding.is_empty() {
        findings.push(Finding::ok("parent", format!("asked {zone} at {}", list(&responding))));
    }
    if !failures.is_empty() {
        let severity = if responding.is_empty() { Severity::Error } else { Severity::Warning };
        findings
            .push(Finding::new("parent", severity, format!("cannot ask {zone} at {}", list(failures))).fix(
                "check that these are servers of the parent zone, and that this machine can reach them",
            ));
    }
    findings
}

fn delegation(expected: &Expected, delegation: &Delegation) -> Vec<Finding> {
    let domain = &expected.domain;
    let ours: BTreeSet<&String> = expected.name_servers.iter().map(|server| &server.name).collect();
    let finding = match delegation {
        Delegation::To(theirs) => {
            let mut findings = vec![names(expected, &ours, theirs)];
            findings.extend(glue::inside(expected, theirs));
            return findings;
        }
        Delegation::Missing => Finding::error(CHECK, format!("the parent zone does not delegate {domain}"))
            .fix(edit(&records_for(expected, &ours), &[])),
        Delegation::Hosted(theirs) if theirs.iter().eq(ours.iter().copied()) => Finding::warning(
            CHECK,
            format!("the server has the zone {domain} itself, which hides the delegation"),
        )
        .fix("ask a server that has only the parent zone"),
        Delegation::Hosted(theirs) => {
            let text = format!(
                "the parent's server has its own zone {domain}, with the name servers {}",
                list(theirs)
            );
            Finding::error(CHECK, text)
                .fix(format!("delete that zone; {}", edit(&records_for(expected, &ours), &[])))
        }
        Delegation::Elsewhere(zone) => Finding::error(
            CHECK,
            format!("the server does not have the parent zone of {domain}: it refers to {zone}"),
        )
        .fix("ask a server of the closest zone above the domain"),
    };
    vec![finding]
}

fn names(expected: &Expected, ours: &BTreeSet<&String>, theirs: &Addresses) -> Finding {
    let domain = &expected.domain;
    let theirs: BTreeSet<&String> = theirs.keys().collect();
    let (missing, stale) = (ours - &theirs, &theirs - ours);
    let (severity, problem) = match (missing.is_empty(), stale.is_empty()) {
        (true, true) => return Finding::ok(CHECK, format!("{domain} is delegated to {}", list(ours))),
        (false, true) => (Severity::Warning, format!("lacks {}", list(&missing))),
        // Resolvers pick any of the servers, so some get no response or a wrong one.
        (true, false) => (Severity::Error, format!("has the stale {}", list(&stale))),
        (false, false) => {
            (Severity::Error, format!("lacks {}, and has the stale {}", list(&missing), list(&stale)))
        }
    };
    let remove: Vec<_> = stale.iter().map(|name| ns_record(domain, name)).collect();
    Finding::new(CHECK, severity, format!("the delegation of {domain} {problem}"))
        .fix(edit(&records_for(expected, &missing), &remove))
}

/// The NS records of some of our servers, with their glue.
fn records_for(expected: &Expected, names: &BTreeSet<&String>) -> Vec<String> {
    let mut records = Vec::new();
    for server in expected.name_servers.iter().filter(|server| names.contains(&server.name)) {
        records.push(ns_record(&expected.domain, &server.name));
        records.extend(glue::needed(&expected.domain, server));
    }
    records
}

fn ns_record(domain: &str, server: &str) -> String {
    format!("{domain}. NS {server}.")
}

const CHECK: &str = "delegation";
