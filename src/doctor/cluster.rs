//! What the processes of a cluster say about themselves. Pure.

use super::Finding;
use crate::commands::hosts::{Hosts, Row};
use crate::moment::shown;
use identity::Role;
use std::collections::BTreeSet;
use std::time::Duration;
use types::UnixMs;

pub(super) fn findings(hosts: &Hosts, now: UnixMs) -> Vec<Finding> {
    let mut found: Vec<Finding> = hosts.0.iter().flat_map(|host| of_host(host, now)).collect();
    if let Some(end) = hosts.authority_ends().filter(|end| *end < now + AUTHORITY_AHEAD) {
        found.push(Finding::warning(
            format!("the certificate authority ends on {}", shown(end)),
            "run `rhumb certificate rotate-authority`",
        ));
    }
    let releases: BTreeSet<&str> = hosts.processes().map(|(_, process)| process.release.as_str()).collect();
    if releases.len() > 1 {
        let problem = format!("hosts run different releases: {}", Vec::from_iter(releases).join(", "));
        found.push(Finding::warning(problem, "finish the upgrade with `rhumb upgrade`"));
    }
    found
}

fn of_host(Row { name, missing, processes, .. }: &Row, now: UnixMs) -> Vec<Finding> {
    let mut found = Vec::new();
    if !missing.is_empty() {
        let next = format!(
            "run `rhumb doctor` on that host; if it was off for days, `rhumb host readmit {name}`; if it is gone, `rhumb host remove {name}`"
        );
        found.push(Finding::fault(
            format!("on {name}, these do not run or reach no voter: {}", Role::list(missing)),
            next,
        ));
    }
    let addresses = |role| -> BTreeSet<&str> {
        processes.iter().filter(|it| it.role == role).map(|it| it.address.as_str()).collect()
    };
    if let Some(copies) = Role::OF_HOSTS.into_iter().map(addresses).find(|addresses| addresses.len() > 1) {
        let problem = format!(
            "{name} runs more than once, so a host was copied: at {}",
            Vec::from_iter(copies).join(" and ")
        );
        found.push(Finding::fault(
            problem,
            "run `rhumb leave --local` on the copy, and let it join with a token of its own",
        ));
    }
    let worst_clock =
        processes.iter().map(|process| process.clock_ahead_ms).max_by_key(|ahead| ahead.unsigned_abs());
    found.extend(worst_clock.and_then(|ahead| Finding::of_clock(&name.to_string(), ahead)));
    found.extend(
        processes
            .iter()
            .filter_map(|it| it.free_bytes)
            .min()
            .and_then(|free| Finding::of_disk(&name.to_string(), free)),
    );
    for process in processes {
        let (role, logs) = (
            process.role,
            format!("`rhumb logs {} {} --host {}` says more", process.role, name.region, name.node),
        );
        found.extend(
            process
                .waits_for
                .as_ref()
                .map(|why| Finding::fault(format!("the {role} on {name} is not ready: {why}"), &logs)),
        );
        if process.certificate_end_unix_ms < now + RENEWAL_AHEAD {
            let end = shown(process.certificate_end_unix_ms);
            found.push(Finding::warning(
                format!("the certificate of the {role} on {name} ends on {end}, and is not renewed"),
                &logs,
            ));
        }
        if let Some(end) = process.public_certificate_end_unix_ms.filter(|end| *end < now + PUBLIC_AHEAD) {
            let problem = format!("the certificate that clients see at {name} ends on {}", shown(end));
            let next = "replace the files that `[tls]` in its edge.toml names; the edge needs no restart";
            found.push(Finding { is_fault: end <= now, ..Finding::warning(problem, next) });
        }
    }
    found
}

const DAY: u64 = 86_400;
/// With the usual life, a certificate has five days left when it is renewed.
const RENEWAL_AHEAD: Duration = Duration::from_secs(3 * DAY);
const PUBLIC_AHEAD: Duration = Duration::from_secs(21 * DAY);
const AUTHORITY_AHEAD: Duration = Duration::from_secs(90 * DAY);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::hosts::Running;
    use client::operator::processes::ProcessStatus;

    #[test]
    fn each_fault_of_a_host_is_named_once() {
        let days = |days: u64| days * DAY * 1_000;
        let well = || ProcessStatus {
            address: "10.0.0.4".to_owned(),
            certificate_end_unix_ms: days(6),
            authority_end_unix_ms: days(999),
            ..ProcessStatus::default()
        };
        let problems = |other: ProcessStatus| {
            let processes = [well(), other].iter().map(|status| Running::of(Role::Edge, status)).collect();
            let host = Row {
                name: "us-east/h1".parse().unwrap(),
                address: String::new(),
                missing: [].into(),
                processes,
            };
            findings(&Hosts(vec![host]), UnixMs(0)).into_iter().map(|it| it.problem).collect::<Vec<_>>()
        };
        assert!(problems(well()).is_empty(), "one edge takes over from another");
        for (status, words) in [
            (
                ProcessStatus { address: "10.0.0.5".to_owned(), ..well() },
                "a host was copied: at 10.0.0.4 and 10.0.0.5",
            ),
            (ProcessStatus { clock_ahead_ms: -3_600_000, ..well() }, "60 minutes behind"),
            (ProcessStatus { free_bytes: Some(5_000_000), ..well() }, "has 5 MB left"),
            (ProcessStatus { certificate_end_unix_ms: days(2), ..well() }, "is not renewed"),
            (ProcessStatus { public_certificate_end_unix_ms: Some(days(20)), ..well() }, "that clients see"),
            (ProcessStatus { authority_end_unix_ms: days(80), ..well() }, "authority ends on"),
            (ProcessStatus { release: "0.2.0".to_owned(), ..well() }, "different releases"),
        ] {
            let found = problems(status);
            assert!(found.len() == 1 && found[0].contains(words), "{words}: {found:?}");
        }
    }
}
