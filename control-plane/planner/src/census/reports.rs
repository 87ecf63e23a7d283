//! Looks up what agents and edges say about one replica or server.

use crate::facts::{Facts, Model, Server};
use crate::peers::Peer;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use types::fleet::{Inventory, Occupancy, Phase, ReplicaReport, ServerView, Verdict};
use types::gpus::{GpuReport, tolerated_mib};
use types::intent::{Needs, Pool, Replica};
use types::results::ReplicaResults;
use types::{ModelName, ModelVersion, NodeKey, NodeName, RegionName};

pub(crate) struct Reports<'a> {
    pub(super) facts: Facts<'a>,
    are_edges_complete: bool,
    /// Some edge reports every replica that it knows, or all share that work.
    are_all_judged: bool,
    /// The edges together report all requests that are at the engines.
    are_all_counted: bool,
    unreachable: &'a BTreeSet<NodeKey>,
    by_edges: BTreeMap<&'a NodeKey, EdgeViews<'a>>,
    results: BTreeMap<&'a NodeKey, ReplicaResults>,
    /// By agent and version.
    built_in_results: BTreeMap<&'a NodeKey, BTreeMap<ModelVersion, ReplicaResults>>,
    per_node: BTreeMap<(&'a ModelName, &'a RegionName), Vec<OfVersion>>,
}

type OfVersion = (Option<ModelVersion>, Sighting);

#[derive(Debug, Clone, Default)]
pub(super) struct Sighting {
    pub(super) phase: Phase,
    pub(super) load: Occupancy,
    pub(super) detail: String,
    pub(super) has_faulty_gpu: bool,
    pub(super) waits_for_gpus: bool,
    /// Its engine has taken more of a GPU than its share.
    pub(super) exceeds_share: bool,
    /// Other replicas have shares of its GPU.
    pub(super) has_neighbours: bool,
    pub(super) is_woken: bool,
    pub(super) is_group: bool,
    /// It responds to no edge, also while it drains.
    pub(super) is_down: bool,
    /// Its node is drained, or its agent is stopping.
    pub(super) is_displaced: bool,
    pub(super) start: Option<Duration>,
    pub(super) crashes: u32,
    /// What edges have found, and why; `None` if they do not tell.
    pub(super) verdict: Option<Verdict>,
    pub(super) problem: Option<String>,
    pub(super) is_failing: bool,
    /// The most requests that can be there, by what edges have sent; `None` unless all of them tell.
    pub(super) requests_max: Option<u32>,
}

/// A node, as all edges together see it.
#[derive(Debug, Clone, Copy, Default)]
struct EdgeViews<'a> {
    is_serving: bool,
    /// Only edges that send it requests can tell.
    hangs: bool,
    gets_requests: bool,
    /// Some edge watches it, and does not only remember it.
    is_watched: bool,
    in_flight: u32,
    queued: u32,
    problem: Option<&'a str>,
    verdict: Option<Verdict>,
    /// Some edge has it on probation. Only such edges have a say in its verdict.
    is_on_probation: bool,
}

/// The agents that report, but respond to no edge that watches them.
pub(crate) fn unreachable(facts: &Facts<'_>) -> BTreeSet<NodeKey> {
    let named = facts.edges.values().flat_map(|edge| edge.unreachable.iter().flatten());
    let mut agents = BTreeSet::from_iter(named.filter(|agent| facts.nodes.contains_key(*agent)));
    for (key, edge) in facts.edges {
        if agents.is_empty() {
            break;
        }
        let viewed = BTreeSet::from_iter(edge.servers.iter().map(|view| &view.node));
        let watches =
            |agent: &NodeKey| !edge.is_partial || agent.region == key.region || viewed.contains(agent);
        agents.retain(|agent| {
            edge.unreachable.as_ref().is_some_and(|it| it.contains(*agent) || !watches(agent))
        });
    }
    agents.into_iter().cloned().collect()
}

/// Whether an edge finds no server good, and condemns one that serves the clients of another.
fn is_wrong(views: &[ServerView], in_use: &BTreeSet<&NodeKey>) -> bool {
    !views.iter().any(|view| view.verdict.is_some_and(Verdict::is_good))
        && views.iter().any(|view| view.verdict == Some(Verdict::Failing) && in_use.contains(&view.node))
}

/// They are of no more use than agents that are silent, so the planner treats them alike.
pub(crate) fn without(facts: &Facts<'_>, agents: &BTreeSet<NodeKey>) -> BTreeMap<NodeKey, Arc<Inventory>> {
    facts
        .nodes
        .iter()
        .filter(|(key, _)| !agents.contains(*key))
        .map(|(key, it)| (key.clone(), it.clone()))
        .collect()
}

impl<'a> Reports<'a> {
    pub(crate) fn new(
        facts: &Facts<'a>,
        unreachable: &'a BTreeSet<NodeKey>,
        are_edges_complete: bool,
    ) -> Self {
        let mut by_edges: BTreeMap<_, EdgeViews<'_>> = BTreeMap::new();
        let is_in_use = |view: &&ServerView| view.verdict == Some(Verdict::Serving);
        let in_use = BTreeSet::from_iter(
            facts.edges.values().flat_map(|edge| &edge.servers).filter(is_in_use).map(|view| &view.node),
        );
        let views = facts.edges.values().flat_map(|edge| {
            let is_wrong = is_wrong(&edge.servers, &in_use);
            edge.servers.iter().map(move |view| (view, is_wrong))
        });
        for (view, is_edge_wrong) in views {
            let all = by_edges.entry(&view.node).or_default();
            all.is_serving |= view.is_serving;
            all.is_watched |= !view.is_remembered;
            all.hangs |= view.hangs;
            all.gets_requests |= !view.is_drained;
            all.in_flight = all.in_flight.saturating_add(view.in_flight).min(REQUESTS_MAX);
            all.problem = all.problem.or(view.problem.as_deref());
            let verdict =
                view.verdict.min(Some(if is_edge_wrong { Verdict::Denied } else { Verdict::Serving }));
            let is_on_probation = view.is_on_probation && verdict != Some(Verdict::Denied);
            (all.is_on_probation, all.verdict) =
                (all.is_on_probation, all.verdict).max((is_on_probation, verdict));
            all.queued = all.queued.max(view.queued.unwrap_or(0));
        }
        let mut results: BTreeMap<_, ReplicaResults> = BTreeMap::new();
        for (replica, at_edge) in facts.edges.values().flat_map(|edge| &edge.results) {
            results.entry(replica).or_default().add(at_edge);
        }
        let mut built_in_results: BTreeMap<_, BTreeMap<_, ReplicaResults>> = BTreeMap::new();
        for (agent, version, at_edge) in facts.edges.values().flat_map(|edge| &edge.built_in_results) {
            built_in_results.entry(agent).or_default().entry(*version).or_default().add(at_edge);
        }
        let mut per_node: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (node, inventory) in facts.nodes {
            for report in &inventory.replicas {
                let Some(model) = &report.model else { continue };
                let is_displaced = inventory.is_draining || facts.intent.is_drained(node);
                let seen = Sighting { is_displaced, ..report.into() };
                per_node.entry((model, &node.region)).or_default().push((report.version, seen));
            }
        }
        let are_all_judged = facts
            .edges
            .values()
            .any(|edge| edge.shared.is_some() || edge.unreachable.is_some() && !edge.is_partial);
        let are_all_counted =
            are_edges_complete && facts.edges.values().all(|edge| edge.unreachable.is_some());
        Self {
            facts: *facts,
            are_edges_complete,
            are_all_judged,
            are_all_counted,
            unreachable,
            by_edges,
            results,
            built_in_results,
            per_node,
        }
    }

    pub(super) fn is_unreachable(&self, pool: &Pool, replica: &Replica) -> bool {
        !self.unreachable.is_empty()
            && replica.nodes.iter().any(|node| self.unreachable.contains(&pool.node(node)))
    }

    /// `None` unless it has had requests lately.
    pub(super) fn peer(&self, pool: &Pool, replica: &Replica) -> Option<Peer> {
        let results = self
            .results
            .get(&pool.node(&replica.name))
            .or_else(|| self.built_in_results(pool, replica))?
            .clone();
        let inventories = replica.nodes.iter().filter_map(|node| self.facts.nodes.get(&pool.node(node)));
        let mut gpus = inventories.flat_map(|it| &it.gpus).filter(|gpu| gpu.is_used_by(&replica.name));
        let node_kind = match gpus.next() {
            Some(first) => Some(format!("{} x {}", 1 + gpus.count(), first.name)),
            None => replica.nodes.first().map(|_| "cpu".to_owned()),
        };
        // Kinds of hardware may have the same GPUs, and other flags.
        let node_kind = match (&pool.hardware, node_kind) {
            (Some(hardware), Some(gpus)) => Some(format!("{hardware} ({gpus})")),
            (_, node_kind) => node_kind,
        };
        Some(Peer { name: replica.name.clone(), node_kind, results })
    }

    /// The first of an agent's like replicas stands for all, so that no request counts twice.
    fn built_in_results(&self, pool: &Pool, replica: &Replica) -> Option<&ReplicaResults> {
        let spec = pool.spec(replica).filter(|spec| spec.engine.kind.stock().is_none())?;
        let results = self.built_in_results.get(&pool.node(replica.nodes.first()?))?.get(&spec.version)?;
        let is_alike =
            |it: &&Replica| (it.spec, it.state, &it.nodes) == (replica.spec, replica.state, &replica.nodes);
        (pool.replicas.iter().find(is_alike)?.name == replica.name).then_some(results)
    }

    /// The replicas of `replicas_per_node`.
    pub(super) fn per_node(&self, name: &ModelName, model: &Model, region: &RegionName) -> Vec<Sighting> {
        let all = self.per_node.get(&(name, region)).into_iter().flatten();
        all.filter(|(version, _)| model.has(*version)).map(|(_, seen)| seen.clone()).collect()
    }

    /// A node that an operator has added.
    pub(super) fn server(&self, server: &Server) -> Option<Sighting> {
        let mut seen = match &server.agent {
            Some(agent) => self.process(agent, &server.key, None)?,
            None => (*self.by_edges.get(&server.key)?).into(),
        };
        seen.is_displaced |=
            server.agent.iter().chain([&server.key]).any(|it| self.facts.intent.is_drained(it));
        seen = self.with_views(seen, &server.key, None);
        if seen.phase == Phase::Serving && seen.verdict.is_some_and(Verdict::is_bad) {
            (seen.phase, seen.detail) = (Phase::Starting, seen.problem.take().unwrap_or_default());
        }
        Some(seen)
    }

    pub(super) fn replica(&self, model: &Model, pool: &Pool, replica: &Replica) -> Option<Sighting> {
        let key = pool.node(&replica.name);
        let needs = pool.spec(replica).map(|spec| &spec.needs);
        let process = |node| self.process(&pool.node(node), &key, needs);
        let mut seen = match replica.nodes.split_first() {
            Some((leader, workers)) => workers
                .iter()
                .try_fold(process(leader)?, |group, node| Some(group.with_worker(process(node)?, node))),
            None => self.external(model, &key, replica),
        }?;
        // Edges reach the built-in engine as its agent.
        let is_built_in = pool.spec(replica).is_some_and(|spec| spec.engine.kind.stock().is_none());
        let agent = replica.nodes.first().filter(|_| is_built_in).map(|node| pool.node(node));
        if self.are_all_judged && !is_built_in {
            // Edges have not heard of it yet.
            (seen.verdict, seen.is_down) = (Some(Verdict::Unproven), true);
        }
        Some(self.with_views(seen, &key, agent.as_ref()))
    }

    fn with_views(&self, mut seen: Sighting, server: &NodeKey, agent: Option<&NodeKey>) -> Sighting {
        let views = self.by_edges.get(agent.unwrap_or(server));
        let sent = views.map_or(0, |views| views.in_flight);
        // Edges and agents do not count at the same moment.
        seen.requests_max = self.are_all_counted.then_some(2 * sent + 2);
        // What an edge remembers cannot disprove what an agent says now.
        if let Some(views) =
            views.filter(|it| agent.is_none() && (it.is_watched || seen.phase == Phase::Serving))
        {
            seen.is_down = !views.is_serving || views.hangs && seen.phase != Phase::Serving;
            (seen.verdict, seen.problem) = (views.verdict, views.problem.map(str::to_owned));
        }
        seen
    }

    /// An agent that does not list an engine has not heard of it yet.
    fn process(&self, agent: &NodeKey, engine: &NodeKey, needs: Option<&Needs>) -> Option<Sighting> {
        let (inventory, name) = (self.facts.nodes.get(agent)?, Some(&engine.node));
        let report = inventory.replicas.iter().find(|report| report.name.as_ref() == name);
        let mut seen = report.map(Sighting::from).unwrap_or_default();
        let mut gpus =
            inventory.gpus.iter().enumerate().filter(|(_, gpu)| gpu.is_used_by(&engine.node)).peekable();
        seen.is_displaced = inventory.is_draining;
        seen.waits_for_gpus =
            needs.is_some_and(|it| it.gpus > 0) && gpus.peek().is_none() && !seen.detail.is_empty();
        if let Some(((_, gpu), needs)) = gpus.peek().zip(needs) {
            seen.has_neighbours = gpu.shares.len() > 1;
            if let Some(detail) = overdraft(gpu, &engine.node, needs.gpu_share_mib) {
                (seen.exceeds_share, seen.detail) = (true, detail);
            }
        }
        if let Some((index, fault)) = gpus.find_map(|(index, gpu)| Some((index, gpu.fault.as_ref()?))) {
            (seen.has_faulty_gpu, seen.detail) = (true, format!("GPU {index} of {agent}: {fault}"));
        }
        Some(seen)
    }

    /// A pod, or a node that a webhook's receiver has added. It does not stop by itself when it has drained.
    fn external(&self, model: &Model, key: &NodeKey, replica: &Replica) -> Option<Sighting> {
        let views = self.by_edges.get(key).copied().unwrap_or_default();
        let added = model.servers.iter().find(|server| server.key == *key);
        let mut seen = match added.and_then(|server| server.agent.as_ref()) {
            Some(agent) => self.process(agent, key, None)?,
            None if self.facts.edges.is_empty() => return None,
            None => views.into(),
        };
        let is_unused = self.are_edges_complete && !views.gets_requests && seen.load == Occupancy::default();
        if replica.state.is_leaving() && is_unused {
            seen.phase = Phase::Stopped;
        }
        Some(seen)
    }
}

/// Says so if a replica takes more than its share, or if nobody knows which of those on its GPU does.
fn overdraft(gpu: &GpuReport, replica: &NodeName, share_mib: u32) -> Option<String> {
    let charged = gpu.share_of(replica)?.mib;
    let taken = if gpu.shares.len() == 1 { charged.saturating_add(gpu.excess_mib) } else { charged };
    if taken > share_mib.saturating_add(tolerated_mib(share_mib)) {
        return Some(format!(
            "it takes {taken} MiB of its GPU, and its share is {share_mib}; raise `gpu_share_mib`"
        ));
    }
    let tolerated = gpu.shares.iter().map(|share| tolerated_mib(share.mib)).fold(0, u32::saturating_add);
    let excess = gpu.excess_mib;
    (excess > tolerated)
        .then(|| format!("{excess} MiB of its GPU are in use beyond all shares; see which process has grown"))
}

impl Sighting {
    /// A group is as well as the worst of its processes, and has stopped when all have.
    fn with_worker(mut self, worker: Self, node: &NodeName) -> Self {
        let is_troubled = worker.phase == Phase::Failed || worker.has_faulty_gpu || worker.waits_for_gpus;
        if is_troubled && self.phase != Phase::Failed {
            self.detail = format!("at its worker on {node}, {}", worker.detail);
        }
        self.phase = match (self.phase, worker.phase) {
            (_, Phase::Failed) => Phase::Failed,
            (Phase::Stopped, Phase::Stopped) => Phase::Stopped,
            (Phase::Stopped, _) => Phase::Starting,
            (leader, _) => leader,
        };
        self.has_faulty_gpu |= worker.has_faulty_gpu;
        self.waits_for_gpus |= worker.waits_for_gpus;
        self.is_displaced |= worker.is_displaced;
        self.is_woken |= worker.is_woken;
        self.is_group = true;
        self
    }
}

impl From<&ReplicaReport> for Sighting {
    fn from(report: &ReplicaReport) -> Self {
        let [running, queued] =
            [report.load.running, report.load.queued].map(|count| count.min(REQUESTS_MAX));
        Self {
            phase: report.phase,
            load: Occupancy { running, queued },
            detail: report.detail.clone(),
            is_woken: report.is_woken,
            crashes: report.crashes,
            start: report.start_ms.map(|ms| Duration::from_millis(ms.into())),
            ..Self::default()
        }
    }
}

impl From<EdgeViews<'_>> for Sighting {
    fn from(views: EdgeViews<'_>) -> Self {
        // Metrics may be garbage, or count the requests of other clients. The edges know their own.
        let queued = views.queued.min(views.in_flight);
        let is_serving = views.is_serving && !views.hangs;
        let phase = if is_serving { Phase::Serving } else { Phase::Starting };
        let detail = views.problem.filter(|_| !is_serving).unwrap_or_default().to_owned();
        Self {
            phase,
            detail,
            is_down: !is_serving,
            load: Occupancy { running: views.in_flight - queued, queued },
            ..Self::default()
        }
    }
}

/// More than any engine holds. Sums over a whole fleet still fit.
const REQUESTS_MAX: u32 = 20_000;
