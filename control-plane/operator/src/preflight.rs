//! Proves an installation: asks processes to try the paths, permissions and secrets that they rely on. [`run`] asks, and
//! `report` says what follows from the responses.

mod report;

pub use report::{Report, Row};

use crate::Cluster;
use crate::hosts::Hosts;
use client::operator::processes::Process;
use client::preflight::RUN_MAX;
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use types::NodeKey;
use types::access::Role;
use types::admin::preflight::{Check, PREFLIGHT_PATH, grouped};
use types::error::chain;

/// Asks the processes of the hosts in `only`, or without any a sample of all. It needs no leader.
pub async fn run(cluster: &Cluster, only: &[NodeKey]) -> Report {
    let (hosts, processes) = Hosts::ask(cluster).await;
    let chosen = choose(&hosts, only);
    // A process that hands over to another is listed twice.
    let processes = BTreeMap::from_iter(processes.iter().map(|it| ((it.role, &it.host), it)));
    let asked = chosen.iter().filter_map(|(role, host)| processes.get(&(*role, host)).copied()).map(ask);
    let responses = join_all(Vec::from_iter(asked)).await;
    Report::new(&hosts, only, responses.concat())
}

/// Hosts that have joined with one token have the same template, so some stand for all. Pure.
fn choose(hosts: &Hosts, only: &[NodeKey]) -> Vec<(Role, NodeKey)> {
    let wanted = hosts.processes().filter(|(host, _)| only.is_empty() || only.contains(&host.name));
    let mut wanted = Vec::from_iter(wanted.map(|(host, process)| (process.role, host)));
    wanted.dedup_by_key(|(role, host)| (*role, host.name.clone()));
    let mut chosen = Vec::new();
    for alike in grouped(wanted, |(role, host)| (*role, host.name.region.clone())) {
        let count = if only.is_empty() && alike[0].0 != Role::ControlPlane { REGION_MAX } else { usize::MAX };
        let groups = grouped(alike, |(_, host)| host.token.clone());
        let count = count.max(groups.len().min(GROUPS_MAX));
        let mut in_turn = Vec::from_iter(groups.into_iter().flat_map(|group| group.into_iter().enumerate()));
        in_turn.sort_by_key(|(turn, _)| *turn);
        chosen.extend(in_turn.into_iter().take(count).map(|(_, (role, host))| (role, host.name.clone())));
    }
    chosen
}

async fn ask(process: &Process) -> Vec<Row> {
    let checks = timeout(ASKED_MAX, checks(process)).await.unwrap_or(Err("no result in time".to_owned()));
    let checks = checks.unwrap_or_else(|why| vec![Check::left_out(report::ALL, why)]);
    // Otherwise it would count as not asked.
    let nothing =
        checks.is_empty().then(|| Check::left_out(report::ALL, "it relies on nothing outside its host"));
    checks.into_iter().chain(nothing).map(|check| Row::new(process.role, &process.host, check)).collect()
}

async fn checks(process: &Process) -> Result<Vec<Check>, String> {
    let (mut path, mut pause) = (PREFLIGHT_PATH.to_owned(), PAUSE_FIRST);
    loop {
        let response = process.page(&path).await.map_err(|error| chain(&error))?;
        match response.status {
            200 => return proto::json::parse("checks", &response.body).map_err(|bad| bad.to_string()),
            202 => path = format!("{PREFLIGHT_PATH}/{}", response.next),
            _ => return Err(format!("release {} cannot try them; upgrade it", process.status.release)),
        }
        sleep(pause).await;
        pause = PAUSE_MAX.min(2 * pause);
    }
}

/// The hosts of one role in one region, unless it has more groups.
const REGION_MAX: usize = 4;
const GROUPS_MAX: usize = 16;
const ASKED_MAX: Duration = RUN_MAX.saturating_add(Duration::from_secs(5));
const PAUSE_FIRST: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests;
