//! Turns the checks of processes into findings, one for each missing rule. Pure.

use crate::hosts::Hosts;
use crate::status::Finding;
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use types::NodeKey;
use types::access::{Holder, Role};
use types::admin::preflight::{Check, Kind, Outcome, grouped};

/// What processes have tried, and what they could not.
#[derive(Debug, Clone, Default, Serialize, JsonSchema)]
#[schemars(rename = "Preflight")]
pub struct Report {
    /// One for each rule that is missing, up to 100. Faults come first.
    pub findings: Vec<Finding>,
    pub checks: Vec<Row>,
}

/// A check, and the process that it is about.
#[derive(Debug, Clone, Serialize, JsonSchema)]
#[schemars(rename = "ProcessCheck")]
pub struct Row {
    /// Null if it is about no single process.
    pub role: Option<Role>,
    pub host: Option<NodeKey>,
    #[serde(flatten)]
    pub check: Check,
}

impl Row {
    pub(super) fn new(role: Role, host: &NodeKey, check: Check) -> Self {
        Self { role: Some(role), host: Some(host.clone()), check }
    }

    /// `edge eu-west/eu1`
    pub fn process(&self) -> Option<String> {
        let role = match self.role? {
            Role::ControlPlane => "voter",
            Role::RegionAgent => "agent",
            Role::Dns => "name server",
            other => other.as_str(),
        };
        Some(format!("{role} {}", self.host.as_ref()?))
    }
}

impl Report {
    pub(super) fn new(hosts: &Hosts, only: &[NodeKey], mut checks: Vec<Row>) -> Self {
        let holder = |role, host: &NodeKey| Holder::Process(role, host.clone()).to_string();
        let running = BTreeSet::from_iter(hosts.processes().map(|(host, it)| holder(it.role, &host.name)));
        for Row { check, .. } in checks.iter_mut().filter(|row| row.check.result == Outcome::Fails) {
            // That it is missing is a finding already, or no fault at all.
            if check.peer.as_ref().is_some_and(|peer| !running.contains(peer)) {
                *check = check.clone().untried(format!("it reports to no voter ({})", check.detail));
            }
        }
        let asked =
            BTreeSet::from_iter(checks.iter().filter_map(|it| Some(holder(it.role?, it.host.as_ref()?))));
        checks.extend(not_asked(hosts, only, running.difference(&asked).count()));
        Self { findings: findings(hosts, &checks), checks }
    }

    /// Each thing that was not tried, with the processes that need it and the reason.
    pub fn untried(&self) -> Vec<String> {
        let untried = self.checks.iter().filter(|row| row.check.result == Outcome::Untried);
        let line = |rows: Vec<&Row>| {
            let (check, names) =
                (&rows[0].check, some(rows.iter().filter_map(|row| row.process()).collect()));
            let names = if names.is_empty() { names } else { format!(", for {names}") };
            format!("{}{names}: {}", subject(check), check.detail)
        };
        let groups = grouped(untried, |row| (subject(&row.check), row.check.detail.clone()));
        let more =
            groups.len().checked_sub(LINES_MAX + 1).map(|more| format!("{} more; {IN_JSON}", more + 1));
        groups.into_iter().take(LINES_MAX).map(line).chain(more).collect()
    }
}

fn not_asked(hosts: &Hosts, only: &[NodeKey], skipped: usize) -> Vec<Row> {
    let general = |what: String, why| Row { role: None, host: None, check: Check::left_out(what, why) };
    let wanted = hosts
        .0
        .iter()
        .filter(|host| if only.is_empty() { !host.has_vanished() } else { only.contains(&host.name) });
    let silent = Check::left_out(ALL, SILENT);
    let mut rows = Vec::from_iter(
        wanted.flat_map(|host| host.missing.iter().map(|role| Row::new(*role, &host.name, silent.clone()))),
    );
    if only.is_empty() && skipped > 0 {
        let why = "others of their role and region stand for them; name a host to ask it";
        rows.push(general(format!("the checks of {skipped} processes"), why));
    }
    let outside =
        "paths from clients, resolvers and Prometheus, and what hosts need only to boot and shut down";
    rows.push(general(outside.to_owned(), "no process of Rhumb uses them"));
    rows
}

fn findings(hosts: &Hosts, checks: &[Row]) -> Vec<Finding> {
    let addresses = BTreeMap::from_iter(hosts.0.iter().map(|host| (&host.name, &host.address)));
    let source = |row: &&Row| Some(format!("{} ({})", row.process()?, addresses.get(row.host.as_ref()?)?));
    let finding = |rows: Vec<&Row>| {
        let Check { kind, action, target, detail, next, .. } = &rows[0].check;
        let names = some(rows.iter().filter_map(source).collect());
        let problem = match kind {
            Kind::Path => format!("{names} cannot reach {target} on {action}: {detail}"),
            Kind::Secret => format!("{names} cannot use {action} for {target}: {detail}"),
            Kind::Other if action.is_empty() => format!("{names} cannot use {target}: {detail}"),
            Kind::Permission | Kind::Other => format!("{names} cannot use {action} on {target}: {detail}"),
        };
        let is_fault = rows.iter().any(|row| !row.check.is_optional);
        Finding { is_fault, ..Finding::fault(problem, next).local(kind.as_str(), subject(&rows[0].check)) }
    };
    let failed = checks.iter().filter(|row| row.check.result == Outcome::Fails);
    let groups = grouped(failed, |row| (row.check.kind, subject(&row.check), row.check.next.clone()));
    let mut findings = Vec::from_iter(groups.into_iter().map(finding));
    findings.sort_by_key(|finding| !finding.is_fault);
    if findings.len() > LINES_MAX {
        let more = findings.split_off(LINES_MAX - 1);
        let summary = Finding::fault(format!("{} more checks fail", more.len()), IN_JSON).local("checks", "");
        findings.push(Finding { is_fault: more[0].is_fault, ..summary });
    }
    findings
}

fn subject(Check { kind, action, target, .. }: &Check) -> String {
    match kind {
        Kind::Path => format!("{action} to {target}"),
        Kind::Permission => format!("{action} on {target}"),
        Kind::Secret => format!("{action} for {target}"),
        Kind::Other => target.clone(),
    }
}

fn some(mut names: Vec<String>) -> String {
    names.dedup();
    match names.len().checked_sub(NAMED_MAX + 1) {
        Some(more) => format!("{} and {} more", names[..NAMED_MAX].join(", "), more + 1),
        None => names.join(", "),
    }
}

pub(super) const ALL: &str = "all checks";
const SILENT: &str = "it reports to no voter; if it runs, it lacks TCP to the voters' port (7001 by default), and \
                      `sudo rhumb doctor` on its host names the addresses";
const IN_JSON: &str = "`checks` of `rhumb doctor --json` has all";
const NAMED_MAX: usize = 4;
const LINES_MAX: usize = 100;
