//! Whether the parent's DS records lead to one of our keys.

use super::{edit, list, per_response};
use crate::heard::Parent;
use crate::{Expected, Finding, ParentDs};

pub(super) fn judge(expected: &Expected, parent: &Parent) -> (Vec<Finding>, Option<ParentDs>) {
    let responses: Vec<(&str, &ParentDs)> =
        parent.servers.iter().filter_map(|server| Some((&*server.name, server.ds.as_ref().ok()?))).collect();
    let Some((_, first)) = responses.first() else {
        // A server that responds to nothing has its finding already.
        let error = parent
            .servers
            .iter()
            .find_map(|server| server.delegation.as_ref().ok().and(server.ds.as_ref().err()));
        let finding = error
            .map(|error| Finding::warning(CHECK, format!("cannot read the parent's DS records: {error}")));
        return (finding.into_iter().collect(), None);
    };
    let records = responses.iter().map(|(server, ds)| (*server, &ds.records));
    let mut findings = per_response(records, |theirs| vec![compare(expected, theirs)]);
    if responses.iter().any(|(_, ds)| ds.records != first.records) {
        findings.push(
            Finding::warning(CHECK, "the parent's servers have different DS records")
                .fix("wait until a change has reached all of them"),
        );
        return (findings, None);
    }
    let longest_lived = responses.iter().map(|(_, ds)| *ds).max_by_key(|ds| ds.ttl_seconds);
    (findings, longest_lived.cloned())
}

fn compare(expected: &Expected, theirs: &[String]) -> Finding {
    let domain = &expected.domain;
    let ours: Vec<String> = expected.ds.iter().map(|ds| ds.to_uppercase()).collect();
    let records = |all: &[String]| all.iter().map(|ds| format!("{domain}. DS {ds}")).collect::<Vec<_>>();
    let (matching, others): (Vec<String>, Vec<String>) =
        theirs.iter().cloned().partition(|ds| ours.contains(ds));
    let (other_digests, stale): (Vec<String>, Vec<String>) =
        others.into_iter().partition(|ds| ours.iter().any(|our| is_other_digest(ds, our)));

    if theirs.is_empty() && ours.is_empty() {
        Finding::ok(CHECK, format!("{domain} is not signed, and the parent has no DS record"))
    } else if theirs.is_empty() {
        Finding::warning(
            CHECK,
            format!("{domain} is signed, but without a DS record resolvers do not validate it"),
        )
        .fix(edit(&records(&ours), &[]))
    } else if ours.is_empty() {
        Finding::error(
            CHECK,
            format!("{domain} is not signed but has a DS record, so validating resolvers fail"),
        )
        .fix(edit(&[], &records(theirs)))
    } else if matching.is_empty() && other_digests.is_empty() {
        Finding::error(
            CHECK,
            format!("no DS record of {domain} matches our keys, so validating resolvers fail"),
        )
        .fix(edit(&records(&ours), &records(theirs)))
    } else if matching.is_empty() {
        Finding::warning(
            CHECK,
            format!("cannot compare the DS record of {domain}: it has another digest type"),
        )
        .fix(edit(&records(&ours), &records(theirs)))
    } else if !stale.is_empty() {
        // One matching record is enough for a resolver (RFC 4035, section 5.2).
        Finding::warning(
            CHECK,
            format!("{domain} also has a DS record for a key that is not ours: {}", tags(&stale)),
        )
        .fix(edit(&[], &records(&stale)))
    } else {
        Finding::ok(CHECK, format!("the DS record of {domain} matches our key {}", tags(&matching)))
    }
}

/// Whether two records have the same key tag and algorithm, but different hash functions. Some registries compute
/// their own digests.
fn is_other_digest(one: &str, other: &str) -> bool {
    one.split(' ').take(2).eq(other.split(' ').take(2)) && one.split(' ').nth(2) != other.split(' ').nth(2)
}

fn tags(records: &[String]) -> String {
    list(records.iter().filter_map(|record| record.split(' ').next()))
}

const CHECK: &str = "ds";
