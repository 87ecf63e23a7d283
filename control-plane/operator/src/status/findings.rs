//! What is wrong with a cluster, and what to do about it. Pure.

use super::{Finding, Job, Node, Region, State, Status, Voter, planned};
use crate::hosts::{Hosts, Row};
use crate::moment::shown;
use std::collections::BTreeSet;
use std::time::Duration;
use telemetry::{Entity, EntityKind, FindingKind};
use types::access::{ApprovalRequest, Role};
use types::admin::fleet::GpuFault;
use types::fleet::{FetchState, NodeFetch};
use types::intent::{Drain, DrainScope};
use types::{NodeKey, UnixMs, VOTERS_RTT_MAX};

/// `None` if the disk has enough space.
pub fn check_disk(host: &str, free_bytes: u64) -> Option<Finding> {
    let problem = format!("the disk of {host} has {} MB left", free_bytes / 1_000_000);
    let next = "free some space there; a voter exits when its disk is full, and systemd starts it again";
    let finding = Finding { is_fault: free_bytes < FREE_BYTES_MIN, ..Finding::warning(problem, next) };
    (free_bytes < FREE_BYTES_LOW).then_some(finding.about(FindingKind::Disk, host))
}

/// `None` if the clock is close enough to that of a voter.
pub fn check_clock(host: &str, ahead_ms: i64) -> Option<Finding> {
    let problem = format!("the clock of {host} is {} that of a voter", clock_offset(ahead_ms)?);
    let next = "correct the one that is wrong, for example with `timedatectl set-ntp true`";
    Some(Finding::fault(problem, next).about(FindingKind::Clock, host))
}

/// `60 minutes behind`, if a clock is too far from that of a voter.
pub fn clock_offset(ahead_ms: i64) -> Option<String> {
    let seconds = ahead_ms.unsigned_abs().saturating_add(500) / 1_000;
    let direction = if ahead_ms > 0 { "ahead of" } else { "behind" };
    let offset =
        if seconds < 120 { format!("{seconds} s") } else { format!("{} minutes", (seconds + 30) / 60) };
    (seconds > CLOCK_SECONDS_MAX).then(|| format!("{offset} {direction}"))
}

pub(super) fn all(status: &Status, explained: &BTreeSet<NodeKey>, now: UnixMs) -> Vec<Finding> {
    let mut found = check_regions(status.regions.as_deref().unwrap_or_default(), status);
    found.extend(check_hosts(&status.hosts, now));
    found.extend(check_voters(status, now));
    let faulty =
        status.nodes.iter().flatten().filter(|node| node.state.is_fault() && !explained.contains(&node.name));
    found.extend(faulty.map(|node| node_finding(status, node, now).in_region(&node.name.region)));
    for server in status.servers.iter().map(|it| &it.status).filter(|it| !it.losses.is_empty()) {
        let (node, losses) = (&server.node, server.losses.join("; "));
        let next = format!(
            "`rhumb node test {node}` names what it lacks; then run `rhumb node forget {node}`, or pin the quirks to accept them"
        );
        found.push(
            Finding::warning(
                format!("server {node} rejects some requests, so edges change those for {losses}"),
                next,
            )
            .about(FindingKind::Lessons, node),
        );
    }
    found.extend(status.plans.iter().flat_map(planned::findings));
    let failed: Vec<_> = status.fetches.iter().filter(|it| it.fetch.state == FetchState::Failed).collect();
    found.extend(failed.first().map(|NodeFetch { node, fetch }| {
        let others = if failed.len() > 1 {
            format!(", and {} more fetches fail", failed.len() - 1)
        } else {
            String::new()
        };
        let problem = format!("{node} lacks the files of version {} of {}{others}", fetch.label, fetch.model);
        Finding::warning(problem, "fix the cause that `rhumb status` names; agents keep trying")
            .about(FindingKind::Files, &fetch.model)
    }));
    found.extend(status.jobs.iter().filter(|job| job.failures > 0).map(|Job { name, result, .. }| {
        Finding::warning(
            format!("the leader's job {name} failed: {result}"),
            "fix the cause; the job is retried",
        )
        .about(FindingKind::Job, name)
    }));
    found.extend(status.drains.iter().flatten().map(drain_finding));
    found
}

fn check_regions(regions: &[Region], status: &Status) -> Vec<Finding> {
    let is_out = |region: &Region| matches!(region.state, State::Down | State::Drained);
    let none = (!regions.is_empty() && regions.iter().all(is_out)).then(|| {
        Finding::fault("no region accepts requests", "each is down or drained, as follows")
            .about(FindingKind::Regions, "")
    });
    none.into_iter().chain(regions.iter().filter_map(|region| check_region(region, status))).collect()
}

fn check_region(Region { name, state, .. }: &Region, status: &Status) -> Option<Finding> {
    let own = Vec::from_iter(
        status.nodes.iter().flatten().filter(|it| it.name.region == *name && it.state != State::Drained),
    );
    let is_silent = |node: &&Node| {
        node.state == State::Down
            || status.server(&node.name).is_some_and(|it| it.status.state == types::Condition::Hung)
    };
    let problem = match state {
        State::Down => format!("region {name} is down"),
        State::Degraded if own.len() > 1 && own.iter().all(is_silent) => {
            format!("no node in region {name} responds")
        }
        _ => return None,
    };
    let next = format!("`rhumb region headroom --without {name}` shows whether the others carry its load");
    let only_node = if let [only] = own[..] { Some(EntityKind::Node.named(&only.name)) } else { None };
    let finding = Finding::fault(problem, next).about(FindingKind::Region, name).involving(only_node);
    Some(finding.in_region(name).helped_by(DrainScope::Region(name.clone())))
}

fn drain_finding(Drain { scope, reason, until_unix_ms, .. }: &Drain) -> Finding {
    let (noun, region, end) = match scope {
        DrainScope::Region(region) => ("region", region, format!("`rhumb region undrain {region}`")),
        DrainScope::Node(node) => ("node", &node.region, format!("`rhumb node undrain {node}`")),
    };
    let until = until_unix_ms.map(|until| format!(" until {}", shown(until))).unwrap_or_default();
    let problem =
        format!("{noun} {scope} is drained{until}{}{reason}", if reason.is_empty() { "" } else { ": " });
    Finding::warning(problem, format!("{end} ends that"))
        .about(FindingKind::Drain, scope)
        .involving([Entity::from_drain(scope)])
        .in_region(region)
}

pub(super) fn gpu_finding(GpuFault { node, gpu, problem }: &GpuFault) -> Finding {
    let which = gpu.map_or("the GPUs".to_owned(), |index| format!("GPU {index}"));
    Finding::fault(format!("{which} of {node}: {problem}"), "repair or replace the host")
        .about(FindingKind::Gpu, node)
        .in_region(&node.region)
        .helped_by(DrainScope::Node(node.clone()))
}

pub(super) fn approval_finding(ApprovalRequest { by, digest, .. }: &ApprovalRequest) -> Finding {
    let next = format!("`rhumb access approval give {}` shows it, and asks", digest.short());
    Finding::warning(format!("a change by {by} waits for a second operator"), next)
        .about(FindingKind::Approval, digest.short())
}

fn check_voters(Status { voters, cluster, version, .. }: &Status, now: UnixMs) -> Vec<Finding> {
    let mut found: Vec<Finding> = voters.iter().filter_map(|voter| check_voter(voter, now)).collect();
    if cluster.is_some() && !voters.iter().any(|voter| voter.leads_intent) {
        let next = if voters.iter().filter(|voter| voter.answers).count() > voters.len() / 2 {
            format!("a majority runs; unless an election ends this within seconds, {}", check_links())
        } else {
            "start the missing voters; if they are permanently lost, run `rhumb cluster restore --here` with --from-data on the last one".to_owned()
        };
        found.push(
            Finding::fault("the control plane has no leader, so nothing can be changed", next)
                .about(FindingKind::Leader, ""),
        );
    }
    if voters.iter().any(|voter| voter.leads_intent) && !voters.iter().any(|voter| voter.leads_usage) {
        let next = format!("unless an election ends this within seconds, {}", check_links());
        found.push(
            Finding::fault("the usage ledger has no leader, so usage waits at edges", next)
                .about(FindingKind::UsageLeader, ""),
        );
    }
    for Voter { name, intent_lag, usage_lag, .. } in voters {
        if let Some(lag) = intent_lag.max(usage_lag).filter(|lag| *lag > LAG_ENTRIES_MAX) {
            let finding = Finding::warning(
                format!("voter {name} is {lag} entries behind"),
                "check its disk and its network",
            );
            found.push(finding.about(FindingKind::VoterBehind, name).effect_of(FindingKind::Voter, name));
        }
    }
    if cluster.is_some() && voters.len() < 3 {
        let next = "add hosts with `rhumb host invite` until there are three voters";
        found.push(
            Finding::warning("the control plane survives the loss of no voter", next)
                .about(FindingKind::FewVoters, ""),
        );
    }
    let supported = voters.iter().map(|voter| voter.newest_version).min().flatten();
    if let Some((version, newer)) = version.zip(supported).filter(|(version, newer)| newer > version) {
        let problem = format!("the cluster uses version {version}, and its voters support {newer}");
        let next = "when all hosts run the new release and will keep it, run `rhumb cluster raise-version`";
        found.push(Finding::warning(problem, next).about(FindingKind::ClusterVersion, ""));
    }
    found
}

fn check_voter(voter: &Voter, now: UnixMs) -> Option<Finding> {
    let Voter { name, problem, lost, answers, replacement, silent_seconds, .. } = voter;
    if *answers && !lost {
        return replacement.map(|id| {
            let next = format!("start it, or keep the voter with `rhumb cluster voter remove {name}`");
            Finding::warning(format!("member {id} has yet to replace voter {name}"), next)
                .about(FindingKind::Replacement, name)
        });
    }
    let next = match replacement {
        Some(id) => format!(
            "member {id} replaces it once it has caught up; start that member if `rhumb cluster voter list` shows no response"
        ),
        None if *answers => format!("it runs, so {}", check_links()),
        None => format!(
            "run `rhumb doctor` on that host; if the host or its disk is lost, `rhumb host invite --host {name}`"
        ),
    };
    let why = problem.as_deref().unwrap_or("the other voters do not hear it");
    let region = name.parse().ok().map(|host: NodeKey| host.region);
    let finding = Finding { region, ..Finding::fault(format!("voter {name} is missing: {why}"), next) };
    Some(
        finding
            .about(FindingKind::Voter, name)
            .effect_of(FindingKind::Host, name)
            .since(silent_seconds.map(|seconds| earlier(now, seconds))),
    )
}

fn check_links() -> String {
    let limit = VOTERS_RTT_MAX.as_millis();
    format!("check that the voters reach each other, with a round-trip time of at most {limit} ms")
}

fn node_finding(status: &Status, Node { name, state, .. }: &Node, now: UnixMs) -> Finding {
    match status.server(name) {
        Some(server) => Finding::fault(
            format!("server {name} is {}: {}", server.status.state, server.status.detail),
            server.advice.unwrap_or_default(),
        )
        .about(FindingKind::Server, name),
        None if *state == State::Down => Finding::fault(
            format!("the agent of node {name} does not report"),
            "run `rhumb doctor` on that host",
        )
        .about(FindingKind::Agent, name)
        .effect_of(FindingKind::Host, name)
        .since(Some(earlier(now, DOWN_AFTER_SECONDS))),
        None if status.fetches.iter().any(|it| it.node == *name && it.fetch.state != FetchState::Ready) => {
            Finding::fault(
                format!("some replicas on node {name} wait for their files"),
                "`rhumb status` shows how far they are",
            )
            .about(FindingKind::Replicas, name)
        }
        None => Finding::fault(
            format!("some replicas on node {name} are not ready"),
            format!("`rhumb logs engine {} --host {}` shows why", name.region, name.node),
        )
        .about(FindingKind::Replicas, name),
    }
}

fn earlier(now: UnixMs, seconds: u64) -> UnixMs {
    UnixMs(now.0.saturating_sub(seconds.saturating_mul(1_000)))
}

fn check_hosts(hosts: &Hosts, now: UnixMs) -> Vec<Finding> {
    let (vanished, others): (Vec<&Row>, Vec<&Row>) = hosts.0.iter().partition(|host| host.has_vanished());
    let mut found: Vec<Finding> = others.into_iter().flat_map(|host| check_host(host, now)).collect();
    if let Some(first) = vanished.first() {
        let problem = format!("hosts of groups are silent: {}, such as {}", vanished.len(), first.name);
        let next =
            "they are removed when they expire; with --leave-at-shutdown, hosts leave when they terminate";
        found.push(Finding::warning(problem, next).about(FindingKind::Group, ""));
    }
    if hosts.processes().any(|(_, process)| process.trusted_authorities > 1) {
        let problem = "a rotation of the CA is not finished, so certificates of the former authority are still accepted";
        found.push(
            Finding::fault(
                problem,
                "unless it is running now, run `rhumb cluster ca rotate-authority` again",
            )
            .about(FindingKind::CaRotation, ""),
        );
    }
    if let Some(end) = hosts.authority_ends().filter(|end| *end < now + AUTHORITY_AHEAD) {
        found.push(
            Finding::warning(
                format!("the CA {}", expiry(end, now)),
                "run `rhumb cluster ca rotate-authority`",
            )
            .about(FindingKind::Ca, ""),
        );
    }
    let releases: BTreeSet<&str> = hosts.processes().map(|(_, process)| process.release.as_str()).collect();
    if releases.len() > 1 {
        let problem = format!("hosts run different releases: {}", Vec::from_iter(releases).join(", "));
        found.push(
            Finding::warning(problem, "finish the upgrade with `rhumb host upgrade`")
                .about(FindingKind::Releases, ""),
        );
    }
    found
}

fn check_host(Row { name, missing, processes, .. }: &Row, now: UnixMs) -> Vec<Finding> {
    let mut found = Vec::new();
    if !missing.is_empty() {
        // Removing it would leave one voter less.
        let if_gone = if missing.contains(&Role::ControlPlane) {
            format!("`rhumb host invite --host {name}`")
        } else {
            format!("`rhumb host remove {name}`")
        };
        let next = format!(
            "run `rhumb doctor` on that host; if it was off for days, `rhumb host readmit {name}`; if it is gone, {if_gone}"
        );
        found.push(
            Finding::fault(
                format!("on {name}, these do not run or reach no voter: {}", Role::list(missing)),
                next,
            )
            .about(FindingKind::Host, name),
        );
    }
    let addresses = |role| -> BTreeSet<&str> {
        processes.iter().filter(|it| it.role == role).map(|it| it.address.as_str()).collect()
    };
    if let Some(copies) = Role::OF_HOSTS.into_iter().map(addresses).find(|addresses| addresses.len() > 1) {
        let problem = format!(
            "{name} runs more than once, so a host was copied: at {}",
            Vec::from_iter(copies).join(" and ")
        );
        found.push(
            Finding::fault(
                problem,
                "run `rhumb host leave --local` on the copy, and let it join with a token of its own",
            )
            .about(FindingKind::HostCopy, name),
        );
    }
    let worst_clock =
        processes.iter().map(|process| process.clock_ahead_ms).max_by_key(|ahead| ahead.unsigned_abs());
    found.extend(worst_clock.and_then(|ahead| check_clock(&name.to_string(), ahead)));
    found.extend(
        processes
            .iter()
            .filter_map(|it| it.free_bytes)
            .min()
            .and_then(|free| check_disk(&name.to_string(), free)),
    );
    for process in processes {
        let (role, logs) = (
            process.role,
            format!("`rhumb logs {} {} --host {}` says more", process.role, name.region, name.node),
        );
        let subject = format!("{name}/{role}");
        found.extend(process.waits_for.as_ref().map(|why| {
            Finding::fault(format!("the {role} on {name} is not ready: {why}"), &logs)
                .about(FindingKind::NotReady, &subject)
        }));
        found.extend(process.stalled.as_ref().map(|why| {
            let next =
                format!("it keeps its last good snapshot, misses later changes, and tries again; {logs}");
            Finding::fault(format!("the {role} on {name} {why}"), next).about(FindingKind::Stalled, &subject)
        }));
        let problem = |text| {
            Finding::warning(format!("the {role} on {name} reports: {text}"), &logs)
                .about(FindingKind::Process, &subject)
        };
        found.extend(process.problems.iter().map(problem));
        if process.certificate_end_unix_ms < now + RENEWAL_AHEAD {
            let expiry = expiry(process.certificate_end_unix_ms, now);
            found.push(
                Finding::warning(
                    format!("the certificate of the {role} on {name} {expiry}, and is not renewed"),
                    &logs,
                )
                .about(FindingKind::Certificate, &subject),
            );
        }
        if let Some(end) = process.public_certificate_end_unix_ms.filter(|end| *end < now + PUBLIC_AHEAD) {
            let problem = format!("the certificate that clients see at {name} {}", expiry(end, now));
            let next = "replace the files that `[tls]` in its edge.toml names; the edge needs no restart";
            found.push(
                Finding { is_fault: end <= now, ..Finding::warning(problem, next) }
                    .about(FindingKind::PublicCertificate, name),
            );
        }
    }
    found.into_iter().map(|finding| finding.in_region(&name.region)).collect()
}

fn expiry(end: UnixMs, now: UnixMs) -> String {
    format!("{} on {}", if end <= now { "expired" } else { "expires" }, shown(end))
}

/// An edge may keep this much usage on its disk.
const FREE_BYTES_LOW: u64 = 1 << 30;
const FREE_BYTES_MIN: u64 = 16 << 20;
/// Far more than a round trip, and far less than the 5 minutes by which certificates begin early.
const CLOCK_SECONDS_MAX: u64 = 60;
/// Voters keep the report of an agent for this long.
const DOWN_AFTER_SECONDS: u64 = 5;
/// The same as in the alert.
const LAG_ENTRIES_MAX: u64 = 10_000;
const DAY: u64 = 86_400;
/// With the usual life, a certificate has five days left when it is renewed.
const RENEWAL_AHEAD: Duration = Duration::from_secs(3 * DAY);
const PUBLIC_AHEAD: Duration = Duration::from_secs(21 * DAY);
const AUTHORITY_AHEAD: Duration = Duration::from_secs(90 * DAY);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hosts::Running;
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
            let processes = [well(), other].iter().map(|status| Running::new(Role::Edge, status)).collect();
            let host = Row { processes, ..Row::new("us-east/h1".parse().unwrap(), String::new()) };
            check_hosts(&Hosts(vec![host]), UnixMs(0)).into_iter().map(|it| it.problem).collect::<Vec<_>>()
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
            (ProcessStatus { public_certificate_end_unix_ms: Some(0), ..well() }, "expired on 1970"),
            (ProcessStatus { authority_end_unix_ms: days(80), ..well() }, "CA expires on"),
            (
                ProcessStatus { trusted: vec![String::new(); 2], ..well() },
                "rotation of the CA is not finished",
            ),
            (
                ProcessStatus { stalled: Some("gets no updates".to_owned()), ..well() },
                "us-east/h1 gets no updates",
            ),
            (ProcessStatus { release: "0.2.0".to_owned(), ..well() }, "different releases"),
        ] {
            let found = problems(status);
            assert!(found.len() == 1 && found[0].contains(words), "{words}: {found:?}");
        }
    }
}
