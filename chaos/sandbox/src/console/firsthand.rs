//! What is wrong with the processes and links of a sandbox, which `rhumb up` knows before any voter does. Pure.

use crate::layout::{Host, Layout, Role};
use crate::link;
use crate::supervise::Process;
use chaos::network::LinkReport;
use console::Firsthand;
use operator::status::{Finding, State};

pub(super) fn judge(
    layout: &Layout,
    processes: &[Process],
    is_paused: impl Fn(u32) -> bool,
    links: &[LinkReport],
) -> Firsthand {
    let mut known = Firsthand::default();
    for host in layout.hosts() {
        let (state, findings) = check_host(&host, processes, &is_paused);
        known.findings.extend(findings.into_iter().map(|finding| finding.in_region(&host.region)));
        known.regions.insert(host.region, state);
    }
    let mut faulty = Vec::from_iter(links.iter().filter(|link| !link.faults.is_none()));
    // With only two regions, neither counts as the one that is cut off.
    for region in layout.regions.names().iter().filter(|_| links.len() > 2) {
        let is_its = |link: &&LinkReport| link.from == *region || link.to == *region;
        if links.iter().filter(is_its).all(|link| link.faults.is_cut) {
            let next = format!("`rhumb sandbox link {region} --heal` connects it again");
            known.findings.push(
                Finding::fault(format!("region {region} is cut off from all others"), next).in_region(region),
            );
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
        known
            .findings
            .push(Finding { is_fault: faults.is_cut || faults.resets, ..Finding::warning(problem, next) });
        faulty.retain(|link| ![(from, to), (to, from)].contains(&(&link.from, &link.to)));
    }
    known
}

fn check_host(host: &Host, processes: &[Process], is_paused: impl Fn(u32) -> bool) -> (State, Vec<Finding>) {
    let region = &host.region;
    let pid = |role: Role| {
        processes.iter().find(|it| it.region == *region && it.role == role.as_str()).map(|it| it.pid)
    };
    let roles = || Role::ALL.into_iter().filter(|role| host.has(*role));
    let dead = Vec::from_iter(roles().filter(|role| pid(*role).is_none()));
    let paused = Vec::from_iter(roles().filter(|role| pid(*role).is_some_and(&is_paused)));
    let state =
        match [Role::Edge, Role::RegionAgent].map(|role| dead.contains(&role) || paused.contains(&role)) {
            [true, true] => State::Down,
            _ if dead.is_empty() && paused.is_empty() => State::Serving,
            _ => State::Degraded,
        };
    let finding = |roles: &[Role], what: &str, next: String| {
        let names = Vec::from_iter(roles.iter().map(|role| role.as_str())).join(", ");
        let lead =
            if state == State::Down { format!("region {region} is down") } else { format!("in {region}") };
        (!roles.is_empty()).then(|| Finding::fault(format!("{lead}: {names} {what}"), next))
    };
    let starts = Vec::from_iter(dead.iter().map(|role| format!("`rhumb sandbox start {role} {region}`")));
    let pids = Vec::from_iter(paused.iter().filter_map(|role| Some(pid(*role)?.to_string())));
    let findings = [
        finding(&dead, "exited", format!("restart with {}", starts.join(" "))),
        finding(&paused, "stopped by a signal", format!("continue with `kill -CONT {}`", pids.join(" "))),
    ];
    (state, findings.into_iter().flatten().collect())
}
