//! The text of `rhumb status`.

use crate::commands::hosts;
use operator::moment;
use operator::status::{Finding, Incident, Job, Server, State, Status, Voter, incidents};
use sandbox::status::Status as SandboxStatus;
use terminal::table::{printable, table};
use types::admin::fleet::{ModelPlan, RegionPlan};
use types::fleet::{FetchState, NodeFetch};
use types::{Condition, ServerStatus, UnixMs};

pub fn cluster(status: &Status, own_certificate_end: UnixMs) -> String {
    let hosts = status.hosts.authority_ends().map(|authority| {
        let (authority, own) = (moment::shown(authority), moment::shown(own_certificate_end));
        format!(
            "{}The CA expires on {authority}, and your certificate on {own}.\n",
            hosts::COLUMNS.table(&status.hosts.0)
        )
    });
    let regions = status.regions.iter().flatten().map(|region| {
        [
            region.name.to_string(),
            region.state.to_string(),
            format!("{}/{}", region.nodes, region.nodes_total),
            region.replicas.to_string(),
            region.queued.to_string(),
            region.running.to_string(),
        ]
    });
    let nodes = status.nodes.iter().flatten().map(|node| {
        let [replicas, queued, running] = [node.replicas, node.queued, node.running].map(|it| it.to_string());
        [node.name.to_string(), node.state.to_string(), replicas, queued, running]
    });
    let drains = status.drains.iter().flatten().map(|drain| {
        let until = drain.until_unix_ms.map_or_else(|| "undrained".to_owned(), moment::shown);
        [drain.scope.to_string(), until, drain.reason.clone()]
    });
    paragraphs([
        hosts,
        voters(&status.voters),
        jobs(status.jobs.iter()),
        section(["REGION", "STATE", "NODES", "REPLICAS", "QUEUED", "RUNNING"], regions),
        section(["NODE", "STATE", "REPLICAS", "QUEUED", "RUNNING"], nodes),
        servers(&status.servers),
        scaled(&status.plans),
        fetches(&status.fetches),
        section(["DRAINED", "UNTIL", "REASON"], drains),
        Some(summary(status).join("\n") + "\n"),
        findings(&status.findings),
    ])
}

pub fn sandbox(SandboxStatus { cluster, regions }: &SandboxStatus) -> String {
    let rows = regions.iter().map(|it| {
        [
            it.region.name.to_string(),
            it.region.state.to_string(),
            format!("{}/{}", it.voters, it.wanted.voters),
            format!("{}/1", it.edges),
            format!("{}/{}", it.region.nodes, it.region.nodes_total),
            format!("{}/{}", it.region.replicas, it.wanted.replicas),
            it.region.queued.to_string(),
            it.region.running.to_string(),
        ]
    });
    let control_plane = match (&cluster.leader, cluster.revision) {
        (Some(leader), Some(revision)) => format!("has a leader in {leader}, revision {revision}"),
        (None, Some(revision)) => {
            format!("has no leader (revision {revision}). Requests continue, changes fail")
        }
        (_, None) => "does not respond. Requests continue, changes fail".to_owned(),
    };
    // Every region can be healthy and drained, so that no requests are served.
    let wakes = |state| state == State::Idle && !cluster.plans.is_empty();
    let serves = regions
        .iter()
        .map(|it| it.region.state)
        .any(|it| matches!(it, State::Serving | State::Degraded) || wakes(it));
    let note = if serves { "" } else { "No region accepts requests.\n" };
    paragraphs([
        section(["REGION", "STATE", "VOTERS", "EDGES", "NODES", "REPLICAS", "QUEUED", "RUNNING"], rows),
        servers(&cluster.servers),
        scaled(&cluster.plans),
        fetches(&cluster.fetches),
        jobs(cluster.jobs.iter().filter(|job| job.failures > 0)),
        Some(format!("The control plane {control_plane}.\n{note}")),
        findings(&cluster.findings),
    ])
}

/// Each cause with what to do about it, and with its effects below it.
pub fn findings(findings: &[Finding]) -> Option<String> {
    let lines = |Incident { cause, effects }| {
        let Finding { is_fault, problem, next, since_unix_ms, after_change, .. } = cause;
        let mut text = format!("{}: {}\n", if *is_fault { "fault" } else { "warning" }, printable(problem));
        text.extend(since_unix_ms.map(|since| format!("  since: {} UTC\n", moment::exact(since))));
        if let Some(change) = after_change {
            let at = moment::exact(change.unix_ms);
            text += &format!("  after: {}, by {} at {at}\n", printable(&change.text), printable(&change.by));
        }
        text += &format!("  next: {}\n", printable(next));
        for Finding { problem, next, .. } in effects {
            text += &format!("  effect: {}\n    next: {}\n", printable(problem), printable(next));
        }
        text
    };
    (!findings.is_empty()).then(|| incidents(findings).into_iter().map(lines).collect())
}

fn voters(voters: &[Voter]) -> Option<String> {
    let rows = voters.iter().map(|voter| {
        let leads = match (voter.leads_intent, voter.leads_usage) {
            (true, true) => "intent, usage",
            (true, false) => "intent",
            (false, true) => "usage",
            (false, false) => "-",
        };
        [
            voter.name.clone(),
            voter.address.clone(),
            if voter.answers { "yes" } else { "no" }.to_owned(),
            leads.to_owned(),
            cell(voter.intent_lag, ""),
            cell(voter.usage_lag, ""),
            cell(voter.newest_version, ""),
        ]
    });
    section(["VOTER", "ADDRESS", "ANSWERS", "LEADS", "LAG", "USAGE LAG", "SUPPORTS VERSION"], rows)
}

fn jobs<'a>(jobs: impl Iterator<Item = &'a Job>) -> Option<String> {
    let rows = jobs.map(|job| {
        let result = match (job.failures, job.result.as_str()) {
            (0, "") => cell(job.finished_unix_ms.and(Some("ok")), ""),
            (0, done) => done.to_owned(),
            (failures, why) => format!("failed ({failures} in a row): {why}"),
        };
        let time = |at: Option<UnixMs>| cell(at.map(moment::shown), "");
        [job.name.clone(), time(job.finished_unix_ms), time(job.running_since_unix_ms), result]
    });
    section(["JOB", "LAST RUN", "RUNNING SINCE", "RESULT"], rows)
}

fn scaled(plans: &[ModelPlan]) -> Option<String> {
    let rows = plans.iter().map(|plan| {
        let sum = |of: fn(&RegionPlan) -> u32| plan.regions.iter().map(of).sum::<u32>().to_string();
        let problem = plan.regions.iter().flat_map(|region| &region.problems).next();
        let why = printable(problem.or(plan.limit.as_ref()).unwrap_or(&plan.reason));
        let version = plan.label().map(|label| format!(" {label}")).unwrap_or_default();
        [
            format!("{}{version}{}", plan.model, if plan.is_prefill() { " (prefill)" } else { "" }),
            plan.wanted.to_string(),
            sum(|it| it.serving),
            sum(|it| it.starting),
            why,
        ]
    });
    section(["SCALED MODEL", "WANTED", "SERVING", "STARTING", "REASON"], rows)
}

fn fetches(fetches: &[NodeFetch]) -> Option<String> {
    let rows =
        fetches.iter().filter(|it| it.fetch.state != FetchState::Ready).map(|NodeFetch { node, fetch }| {
            let failed = if fetch.state == FetchState::Failed { "failed: " } else { "" };
            [
                node.to_string(),
                fetch.model.to_string(),
                printable(&fetch.label),
                printable(&format!("{failed}{}", fetch.detail)),
            ]
        });
    section(["NODE", "MODEL", "VERSION", "FILES"], rows)
}

/// A table, and a line for each fault.
fn servers(servers: &[Server]) -> Option<String> {
    let rows = servers.iter().map(|Server { status, drained, .. }| {
        let state = match status.state {
            Condition::Serving if *drained => "drained".to_owned(),
            state if *drained => format!("drained, {state}"),
            state => state.to_string(),
        };
        [
            status.node.to_string(),
            state,
            cell(status.engine.as_ref(), ""),
            cell(status.queued, ""),
            cell(status.running, ""),
            cell(status.kv_used_percent, " %"),
            cell(status.prefix_hit_percent, " %"),
        ]
    });
    let table = section(["SERVER", "STATE", "ENGINE", "QUEUED", "RUNNING", "KV CACHE", "PREFIX HITS"], rows)?;
    let line = |status: &ServerStatus| {
        Some(format!("{}, seen from edge {}: {}.\n", status.node, status.edge, status.problem()?))
    };
    let mut faults: String =
        servers.iter().filter(|it| !it.drained).filter_map(|it| line(&it.status)).collect();
    for ServerStatus { node, losses, .. } in servers.iter().map(|it| &it.status) {
        faults.extend(losses.iter().map(|loss| {
            format!("{node} rejects some requests, so the edge changes those for {}.\n", printable(loss))
        }));
    }
    Some(if faults.is_empty() { table } else { format!("{table}\n{faults}") })
}

/// What an operator must know, most important last, where a terminal shows it.
fn summary(status: &Status) -> Vec<String> {
    let mut lines = vec![match (&status.cluster, status.version, status.revision) {
        (Some(cluster), Some(version), Some(revision)) => {
            format!("Cluster {cluster} uses version {version} and is at revision {revision}.")
        }
        _ => "No voter responds, so the state of regions and nodes is unknown.".to_owned(),
    }];
    for Voter { name, problem, silent_seconds, lost, .. } in &status.voters {
        lines.push(match (problem, silent_seconds) {
            (Some(problem), Some(silent)) => {
                format!("{name} does not respond: {problem}. Another voter last heard it {silent} s ago.")
            }
            (Some(problem), None) => format!("{name} does not respond: {problem}."),
            (None, Some(silent)) if *lost => {
                format!("{name} responds here, but has not responded to the leader for {silent} s.")
            }
            (None, _) => continue,
        });
    }
    let count = |is: fn(&Voter) -> bool| status.voters.iter().filter(|voter| is(voter)).count();
    if status.cluster.is_some() && count(|voter| voter.leads_intent) == 0 {
        lines.push("The control plane has no leader. Requests continue, changes fail.".to_owned());
    }
    if status.cluster.is_some() && count(|voter| voter.leads_usage) == 0 {
        lines.push("The usage ledger has no leader. Usage waits on the disks of the edges.".to_owned());
    }
    if let Some(consequence) = status.consequence {
        let lost = count(|voter| voter.lost);
        lines.push(format!("{lost} of {} voters lost: {consequence}.", status.voters.len()));
    } else if status.voters.len() == 2 {
        lines.push("With only two voters, the loss of either stops all changes.".to_owned());
    }
    lines
}

pub fn paragraphs<const N: usize>(parts: [Option<String>; N]) -> String {
    parts.into_iter().flatten().collect::<Vec<_>>().join("\n")
}

/// A table, unless it has no rows.
pub fn section<const N: usize>(head: [&str; N], rows: impl Iterator<Item = [String; N]>) -> Option<String> {
    let mut rows = rows.peekable();
    rows.peek().is_some().then(|| table(head, rows))
}

pub fn cell(value: Option<impl std::fmt::Display>, unit: &str) -> String {
    value.map_or_else(|| "-".to_owned(), |value| format!("{value}{unit}"))
}
