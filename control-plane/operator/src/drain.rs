//! Drains regions and nodes: new requests go elsewhere, running ones finish.

use crate::error::{Error, Result};
use crate::resources::all;
use crate::{Cluster, Plan};
use futures_util::future::join_all;
use proto::signal::NodeReport;
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use types::intent::{
    Deployment, Drain, DrainScope, Expect, Kind, Node, NodeKey, Operation, Pool, Resource, ResourceId,
    Revision,
};
use types::{ModelName, UnixMs};

/// A drain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "DrainSummary")]
pub struct Row {
    /// `REGION` or `REGION/NODE`.
    pub scope: DrainScope,
    /// May be empty.
    pub reason: String,
    /// When it ends automatically; null if it lasts until it is lifted.
    pub until_unix_ms: Option<UnixMs>,
    /// The write that last changed it.
    pub revision: Revision,
}

/// The requests that are left, as far as known.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Load {
    pub running: u64,
    pub queued: u64,
    /// Nodes without a recent report, where requests may still run.
    pub silent: Vec<NodeKey>,
}

impl Row {
    pub fn new(Drain { scope, reason, until_unix_ms, .. }: Drain, revision: Revision) -> Self {
        Self { scope, reason, until_unix_ms, revision }
    }
}

pub async fn list(cluster: &Cluster) -> Result<Vec<Row>> {
    let known = cluster.read(&[Kind::Drain]).await?;
    Ok(all::<Drain>(&known).map(|(drain, stored)| Row::new(drain.clone(), stored.revision)).collect())
}

/// Whether the scope names no node, but a replica of the planner.
pub async fn is_replica(cluster: &Cluster, scope: &DrainScope) -> Result<bool> {
    let DrainScope::Node(key) = scope else { return Ok(false) };
    let node = ResourceId::Node(key.clone());
    if cluster.read_ids(&[&node]).await?.contains_key(&node) {
        return Ok(false);
    }
    Ok(model_of_replica(cluster, key).await?.is_some())
}

pub(crate) async fn model_of_replica(cluster: &Cluster, key: &NodeKey) -> Result<Option<ModelName>> {
    // With a kind that all voters know, since those of older releases reject a read of newer kinds alone.
    let known = cluster.read(&[Kind::Region, Kind::Pool]).await?;
    Ok(all::<Pool>(&known).find_map(|(pool, _)| pool.replica_named(key).map(|_| pool.key.model.clone())))
}

/// Draining again only changes the time and the reason.
pub fn plan_begin(drain: Drain) -> Plan {
    Plan::single(Expect::Anything, Operation::Put(Resource::Drain(drain)))
}

/// The plan is empty if the region or node is not drained.
pub async fn plan_lift(cluster: &Cluster, scope: &DrainScope) -> Result<Plan> {
    let place = match scope {
        DrainScope::Region(region) => ResourceId::Region(region.clone()),
        DrainScope::Node(node) => ResourceId::Node(node.clone()),
    };
    let id = ResourceId::Drain(scope.clone());
    let known = cluster.read_ids(&[&place, &id]).await?;
    match known.get(&id) {
        Some(_) => Ok(Plan::single(Expect::Anything, Operation::Delete(id))),
        None if known.contains_key(&place) || is_replica(cluster, scope).await? => Ok(Plan::default()),
        None => Err(Error::NotFound(place)),
    }
}

/// Waits until nothing runs there, according to edges and to the reports of agents. It has no timeout; drop the future
/// to give up. `progress` gets the load every second, or `None` while no reports arrive.
pub async fn wait(
    cluster: &Cluster,
    scope: &DrainScope,
    mut progress: impl FnMut(Option<&Load>) + Send,
) -> Result<Load> {
    let (mut nodes, mut servers) = (Vec::new(), Vec::new());
    let is_drained = |node: &NodeKey| match scope {
        DrainScope::Region(region) => node.region == *region,
        DrainScope::Node(key) => node == key,
    };
    let known = cluster.read(&[Kind::Node, Kind::Deployment]).await?;
    for (node, _) in all::<Node>(&known).filter(|(node, _)| is_drained(&node.key)) {
        let list = if node.server().is_some() { &mut servers } else { &mut nodes };
        list.push(node.key.clone());
    }
    // Voters that know no pools have no scaled deployments either.
    if all::<Deployment>(&known).any(|(deployment, _)| deployment.scaling.is_some()) {
        for (pool, _) in all::<Pool>(&cluster.read(&[Kind::Pool]).await?) {
            let stock = pool.replicas.iter().filter(|replica| pool.server(replica).is_some());
            let on_it =
                stock.filter(|it| it.nodes.iter().chain([&it.name]).any(|name| is_drained(&pool.node(name))));
            servers.extend(on_it.map(|replica| pool.node(&replica.name)));
        }
    }
    let (sender, mut updates) = mpsc::channel(REPORTS_MAX);
    // A full queue already holds newer reports than these will be when they are read.
    let take = move |reports: Vec<NodeReport>| drop(sender.try_send(reports));
    let (dialer, voters) = (cluster.operator().dialer().clone(), cluster.operator().voters().clone());
    let follow = client::signal::reports(dialer, voters, take, CancellationToken::new());
    let watch = async {
        let mut quiet = Quiet::default();
        loop {
            let Ok(reports) = tokio::time::timeout(SILENCE_MAX, updates.recv()).await else {
                progress(None);
                continue;
            };
            let mut load = Load::new(&nodes, &reports?);
            match running_at(cluster, &servers).await {
                Some(running) => load.running += running,
                None => load.silent.extend(servers.iter().cloned()),
            }
            if quiet.add(&load) {
                return Some(load);
            }
            progress(Some(&load));
        }
    };
    let last = tokio::select! {
        last = watch => last,
        () = follow => None,
    };
    last.ok_or_else(|| Error::unavailable("lost the control plane's reports"))
}

/// The requests that all edges together have at these servers. `None` if an edge does not say.
async fn running_at(cluster: &Cluster, servers: &[NodeKey]) -> Option<u64> {
    if servers.is_empty() {
        return Some(0);
    }
    let edges = cluster.edges().await;
    let mut running = (!edges.is_empty()).then_some(0)?;
    for page in join_all(edges.iter().map(|edge| edge.page("/running"))).await {
        let counts: BTreeMap<NodeKey, u64> = serde_json::from_slice(&page.ok()?.body).ok()?;
        running += servers.iter().filter_map(|server| counts.get(server)).sum::<u64>();
    }
    Some(running)
}

impl Load {
    fn new(nodes: &[NodeKey], reports: &[NodeReport]) -> Self {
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
pub const DEFAULT_DURATION: Duration = Duration::from_secs(24 * 60 * 60);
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
        let load = Load::new(&nodes, &[report("n1", 2, 0), report("n2", 9, 6), report("n3", 9, 0)]);
        assert_eq!((load.running, &load.silent[..]), (2, &[node("n2")][..]));
    }

    #[test]
    fn one_quiet_report_is_not_enough_and_a_silent_node_needs_more() {
        let nodes = [node("n1")];
        let (idle, busy) =
            (Load::new(&nodes, &[report("n1", 0, 0)]), Load::new(&nodes, &[report("n1", 1, 0)]));
        let mut quiet = Quiet::default();
        let is_done: Vec<bool> =
            [&idle, &idle, &busy, &idle, &idle, &idle].into_iter().map(|load| quiet.add(load)).collect();
        assert_eq!(is_done, [false, false, false, false, false, true]);
        let silent = Load::new(&nodes, &[]);
        let mut quiet = Quiet::default();
        let needed = (1..).find(|_| quiet.add(&silent));
        assert_eq!(needed, Some(SILENT_REPORTS));
    }
}
