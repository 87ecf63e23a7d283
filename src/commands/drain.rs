//! Drains regions and nodes: new requests go elsewhere, running ones finish.

use crate::commands::ClusterOptions;
use crate::commands::cluster::{Cluster, Removed, Resources, not_there};
use crate::commands::unconfirmed::{self, Confirmed};
use crate::say::say;
use crate::{duration, moment, stdout};
use anyhow::bail;
use clap::Args;
use futures_util::future::join_all;
use identity::Role;
use proto::signal::NodeReport;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use types::intent::{Change, Drain, DrainScope, Expect, Kind, NodeKey, Operation, Resource, ResourceId};
use types::{RegionName, UnixMs};

#[derive(Debug, Args)]
pub struct DrainOptions {
    /// End the drain automatically after this time, such as 2h [default: 24h]
    #[arg(long = "for", value_name = "TIME", value_parser = duration::parse_some)]
    lasts: Option<Duration>,
    /// Drain until `undrain`
    #[arg(long, conflicts_with = "lasts")]
    until_lifted: bool,
    /// Reason, for others who look at the drain
    #[arg(long, value_name = "TEXT", default_value = "")]
    reason: String,
    /// Return when no requests run there any more
    #[arg(long)]
    wait: bool,
}

/// What `--json` prints.
#[derive(Debug, Serialize)]
struct Drained {
    scope: DrainScope,
    reason: String,
    /// Null = until `undrain`.
    until_unix_ms: Option<UnixMs>,
    revision: u64,
}

pub fn begin(scope: DrainScope, how: DrainOptions, at: &ClusterOptions) -> anyhow::Result<()> {
    let cluster = Cluster::open(at)?;
    let until_unix_ms = (!how.until_lifted).then(|| moment::from_now(how.lasts.unwrap_or(LASTS)));
    let drain = Drain { scope: scope.clone(), reason: how.reason.clone(), until_unix_ms };
    // Draining again only changes the time and the reason.
    let change = Change { expect: Expect::Anything, operation: Operation::Put(Resource::Drain(drain)) };
    let revision = cluster.write(vec![change], false)?;
    let until =
        until_unix_ms.map_or("until undrained".to_owned(), |at| format!("until {}", moment::shown(at)));
    say!("drained {scope} {until}, at revision {revision}");
    let unconfirmed_edges = unconfirmed::named(&cluster, revision, &[Kind::Drain], unconfirmed::FOLLOWS);
    if matches!(scope, DrainScope::Region(_)) && is_last(&cluster.read(&["region", "drain"])?) {
        say!("note: all regions are drained; no requests are served until you undrain one");
    }
    if how.wait {
        wait(&cluster, &scope)?;
    }
    if at.output.json {
        let change = Drained { scope, reason: how.reason, until_unix_ms, revision: revision.0 };
        stdout::print_json(&Confirmed { change, unconfirmed_edges })?;
    }
    Ok(())
}

pub fn lift(scope: DrainScope, at: &ClusterOptions) -> anyhow::Result<()> {
    let cluster = Cluster::open(at)?;
    let place = match &scope {
        DrainScope::Region(region) => ResourceId::Region(region.clone()),
        DrainScope::Node(node) => ResourceId::Node(node.clone()),
    };
    let id = ResourceId::Drain(scope.clone());
    let known = cluster.read(&[&place.to_string(), &id.to_string()])?;
    let mut unconfirmed_edges = Vec::new();
    let revision = match known.get(&id) {
        Some(_) => {
            let change = Change { expect: Expect::Anything, operation: Operation::Delete(id.clone()) };
            let revision = cluster.write(vec![change], true)?;
            say!("{scope} is undrained, at revision {revision}");
            unconfirmed_edges = unconfirmed::named(&cluster, revision, &[Kind::Drain], unconfirmed::FOLLOWS);
            Some(revision.0)
        }
        None if known.contains_key(&place) => {
            say!("{scope} is not drained");
            None
        }
        None => return Err(not_there(&place)),
    };
    if at.output.json {
        stdout::print_json(&Confirmed { change: Removed { id, revision }, unconfirmed_edges })?;
    }
    Ok(())
}

fn is_last(known: &Resources) -> bool {
    let is_drained =
        |region: &RegionName| known.contains_key(&ResourceId::Drain(DrainScope::Region(region.clone())));
    known.keys().all(|id| !matches!(id, ResourceId::Region(region) if !is_drained(region)))
}

/// Waits until nothing runs there, according to the reports of agents, which arrive every second, and to edges.
fn wait(cluster: &Cluster, scope: &DrainScope) -> anyhow::Result<()> {
    let known = cluster.read(&["node"])?;
    let (servers, nodes): (Vec<NodeKey>, Vec<NodeKey>) = nodes(&known, scope).into_iter().partition(|node| {
        matches!(&known[&ResourceId::Node(node.clone())].resource, Resource::Node(node) if node.server().is_some())
    });
    let stop = CancellationToken::new();
    let (sender, mut updates) = mpsc::channel(REPORTS_MAX);
    // A full queue already holds newer reports than these will be when they are read.
    let take = move |reports: Vec<NodeReport>| drop(sender.try_send(reports));
    let follow = client::signal::reports(cluster.dialer.clone(), cluster.voters.clone(), take, stop.clone());
    cluster.run(async {
        let watch = async {
            let mut quiet = Quiet::default();
            let mut printed = None;
            loop {
                match tokio::time::timeout(SILENCE_MAX, updates.recv()).await {
                    Ok(Some(reports)) => {
                        let mut load = Load::of(&nodes, &reports);
                        match running_at(cluster, &servers).await {
                            Some(running) => load.running += running,
                            None => load.silent.extend(servers.iter().cloned()),
                        }
                        if quiet.add(&load) {
                            for node in &load.silent {
                                say!("no reports from {node}; requests may still run there");
                            }
                            let known = if load.silent.is_empty() { "running" } else { "known to run" };
                            say!("no requests are {known} in {scope}");
                            return Ok(());
                        }
                        if printed.as_ref() != Some(&load) {
                            say!("{load}");
                            printed = Some(load);
                        }
                    }
                    Ok(None) => bail!("lost the control plane's reports"),
                    Err(_) => say!("waiting: no reports from the control plane"),
                }
            }
        };
        tokio::select! {
            watched = watch => watched,
            () = follow => bail!("lost the control plane's reports"),
        }
    })
}

/// The requests that all edges together have at these servers. `None` if an edge does not say.
async fn running_at(cluster: &Cluster, servers: &[NodeKey]) -> Option<u64> {
    if servers.is_empty() {
        return Some(0);
    }
    let edges: Vec<_> =
        cluster.operator.processes().await.into_iter().filter(|it| it.role == Role::Edge).collect();
    let mut running = (!edges.is_empty()).then_some(0)?;
    for page in join_all(edges.iter().map(|edge| edge.page("/running"))).await {
        let counts: BTreeMap<NodeKey, u64> = serde_json::from_slice(&page.ok()?.body).ok()?;
        running += servers.iter().filter_map(|server| counts.get(server)).sum::<u64>();
    }
    Some(running)
}

fn nodes(known: &Resources, scope: &DrainScope) -> Vec<NodeKey> {
    let is_selected = |node: &NodeKey| match scope {
        DrainScope::Region(region) => node.region == *region,
        DrainScope::Node(key) => node == key,
    };
    let node = |id: &ResourceId| match id {
        ResourceId::Node(node) if is_selected(node) => Some(node.clone()),
        _ => None,
    };
    known.keys().filter_map(node).collect()
}

/// Requests that are left, as far as known.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Load {
    running: u64,
    queued: u64,
    /// Nodes without a recent report.
    silent: Vec<NodeKey>,
}

impl Load {
    fn of(nodes: &[NodeKey], reports: &[NodeReport]) -> Self {
        let mut load = Self::default();
        let recent: BTreeMap<_, _> =
            reports.iter().filter(|it| it.age < UNKNOWN_AFTER).map(|it| (&it.node, it)).collect();
        for node in nodes {
            match recent.get(node) {
                Some(report) => {
                    load.running +=
                        report.loads.iter().map(|(_, frame)| u64::from(frame.running)).sum::<u64>();
                    load.queued += report.loads.iter().map(|(_, frame)| u64::from(frame.queued)).sum::<u64>();
                }
                None => load.silent.push(node.clone()),
            }
        }
        load
    }
}

impl std::fmt::Display for Load {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "waiting: {} running, {} queued", self.running, self.queued)?;
        for node in &self.silent {
            write!(f, ", no reports from {node}")?;
        }
        Ok(())
    }
}

/// Counts reports in a row without a request. One is not enough, since edges may not know of the drain yet.
#[derive(Debug, Default)]
struct Quiet {
    known: u32,
    silent: u32,
}

impl Quiet {
    /// True after enough quiet reports; it takes more if some nodes do not report.
    fn add(&mut self, load: &Load) -> bool {
        let is_idle = load.running == 0 && load.queued == 0;
        self.known = if is_idle && load.silent.is_empty() { self.known + 1 } else { 0 };
        self.silent = if is_idle { self.silent + 1 } else { 0 };
        self.known >= QUIET_REPORTS || self.silent >= SILENT_REPORTS
    }
}

/// Long enough for maintenance, and short enough that a forgotten drain does not last.
const LASTS: Duration = Duration::from_secs(24 * 60 * 60);
/// The same as for edges: an older report is worthless.
const UNKNOWN_AFTER: Duration = Duration::from_secs(5);
const QUIET_REPORTS: u32 = 3;
/// A dead node sends no reports and runs nothing. This many missing reports are not a lost packet.
const SILENT_REPORTS: u32 = 10;
const REPORTS_MAX: usize = 4;
const SILENCE_MAX: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::document::tests::known;
    use types::{LoadFrame, ModelVersion};

    fn node(name: &str) -> NodeKey {
        format!("us-east/{name}").parse().unwrap()
    }

    fn report(name: &str, running: u32, age_s: u64) -> NodeReport {
        let frame = LoadFrame { running, ..LoadFrame::default() };
        NodeReport {
            node: node(name),
            loads: vec![(ModelVersion::from_digest([7; 32]), frame)],
            age: Duration::from_secs(age_s),
        }
    }

    #[test]
    fn only_recent_reports_of_drained_nodes_count() {
        let nodes = [node("n1"), node("n2")];
        let load = Load::of(&nodes, &[report("n1", 2, 0), report("n2", 9, 6), report("n3", 9, 0)]);
        assert_eq!((load.running, &load.silent[..]), (2, &[node("n2")][..]));
        assert_eq!(load.to_string(), "waiting: 2 running, 0 queued, no reports from us-east/n2");
    }

    #[test]
    fn the_last_region_is_drained_once_no_other_is_open() {
        let regions = "[[region]]\nname = 'a'\nlatitude_e6 = 0\nlongitude_e6 = 0\n\
                       [[region]]\nname = 'b'\nlatitude_e6 = 0\nlongitude_e6 = 0\n\
                       [[drain]]\nscope = 'a'\nreason = ''\n";
        assert!(!is_last(&known(regions)));
        assert!(!is_last(&known(&format!("{regions}[[drain]]\nscope = 'b/n1'\nreason = ''\n"))));
        assert!(is_last(&known(&format!("{regions}[[drain]]\nscope = 'b'\nreason = ''\n"))));
    }

    #[test]
    fn one_quiet_report_is_not_enough_and_a_silent_node_needs_more() {
        let nodes = [node("n1")];
        let (idle, busy) = (Load::of(&nodes, &[report("n1", 0, 0)]), Load::of(&nodes, &[report("n1", 1, 0)]));
        let mut quiet = Quiet::default();
        let is_done: Vec<bool> =
            [&idle, &idle, &busy, &idle, &idle, &idle].into_iter().map(|load| quiet.add(load)).collect();
        assert_eq!(is_done, [false, false, false, false, false, true]);
        let silent = Load::of(&nodes, &[]);
        let mut quiet = Quiet::default();
        let needed = (1..).find(|_| quiet.add(&silent));
        assert_eq!(needed, Some(SILENT_REPORTS));
    }
}
