//! What is wrong with the processes and links of a sandbox, which `rhumb up` knows before any voter does.

use crate::control::{self, Question, Reply};
use crate::layout::{Host, Layout, Role};
use crate::link;
use crate::paths::Paths;
use crate::supervise::Process;
use chaos::network::LinkReport;
use operator::status::{Finding, Firsthand, State};
use types::access;

/// Empty if `rhumb up` does not respond.
pub(crate) async fn ask(layout: &Layout, paths: &Paths) -> Firsthand {
    let paths = paths.clone();
    let asked =
        move || [Question::Processes, Question::Links].map(|question| control::ask(&paths, &question));
    match tokio::task::spawn_blocking(asked).await {
        Ok([Ok(Reply::Processes { processes }), Ok(Reply::Links { links })]) => {
            judge(layout, &processes, &links)
        }
        _ => Firsthand::default(),
    }
}

fn judge(layout: &Layout, processes: &[Process], links: &[LinkReport]) -> Firsthand {
    let mut known = Firsthand::default();
    for host in layout.hosts() {
        let (state, findings) = check_host(&host, processes);
        known.findings.extend(findings);
        known.regions.insert(host.region, state);
    }
    let mut faulty = Vec::from_iter(links.iter().filter(|link| !link.faults.is_none()));
    // With only two regions, neither counts as the one that is cut off.
    for region in layout.regions.names().iter().filter(|_| links.len() > 2) {
        let is_its = |link: &&LinkReport| link.from == *region || link.to == *region;
        if links.iter().filter(is_its).all(|link| link.faults.is_cut) {
            let next = format!("`rhumb sandbox link {region} --heal` connects it again");
            let finding = Finding::fault(format!("region {region} is cut off from all others"), next);
            known
                .findings
                .push((finding.local("cut-off", region).in_region(region), access::Role::OF_HOSTS.into()));
            known
                .regions
                .entry(region.clone())
                .and_modify(|state| *state = if state.is_fault() { *state } else { State::Degraded });
            faulty.retain(|link| !is_its(link));
        }
    }
    while let Some(&LinkReport { from, to, faults, .. }) = faulty.first() {
        let problem = format!("the link between {from} and {to} has faults: {}", link::state(faults));
        let next = format!("`rhumb sandbox link {from} {to} --heal` removes them");
        let finding = Finding { is_fault: faults.is_cut || faults.resets, ..Finding::warning(problem, next) };
        known.findings.push((finding.local("link", format!("{from} {to}")), Vec::new()));
        faulty.retain(|link| ![(from, to), (to, from)].contains(&(&link.from, &link.to)));
    }
    known
}

fn check_host(host: &Host, processes: &[Process]) -> (State, Vec<(Finding, Vec<access::Role>)>) {
    let region = &host.region;
    let pid = |role: Role| {
        processes.iter().find(|it| it.region == *region && it.role == role.as_str()).map(|it| it.pid)
    };
    let roles = || Role::ALL.into_iter().filter(|role| host.has(*role));
    let dead = Vec::from_iter(roles().filter(|role| pid(*role).is_none()));
    let paused = Vec::from_iter(roles().filter(|role| pid(*role).is_some_and(is_paused)));
    let state =
        match [Role::Edge, Role::RegionAgent].map(|role| dead.contains(&role) || paused.contains(&role)) {
            [true, true] => State::Down,
            _ if dead.is_empty() && paused.is_empty() => State::Serving,
            _ => State::Degraded,
        };
    let finding = |roles: &[Role], kind, what: &str, next: String| {
        let names = Vec::from_iter(roles.iter().map(|role| role.as_str())).join(", ");
        let lead =
            if state == State::Down { format!("region {region} is down") } else { format!("in {region}") };
        let finding =
            Finding::fault(format!("{lead}: {names} {what}"), next).local(kind, region).in_region(region);
        (!roles.is_empty())
            .then(|| (finding, roles.iter().filter_map(|role| role.as_str().parse().ok()).collect()))
    };
    let starts = Vec::from_iter(dead.iter().map(|role| format!("`rhumb sandbox start {role} {region}`")));
    let pids = Vec::from_iter(paused.iter().filter_map(|role| Some(pid(*role)?.to_string())));
    let findings = [
        finding(&dead, "exited", "exited", format!("restart with {}", starts.join(" "))),
        finding(
            &paused,
            "stopped",
            "stopped by a signal",
            format!("continue with `kill -CONT {}`", pids.join(" ")),
        ),
    ];
    (state, findings.into_iter().flatten().collect())
}

/// By SIGSTOP. Its state follows its name, which may contain anything.
fn is_paused(pid: u32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('T'))
}
