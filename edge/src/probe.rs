//! Probes each node once a second for its load. Nodes that serve nothing yet, or that have requests of this edge, are
//! probed more often. Servers without an agent are not, because they may belong to others and count every request.

pub(crate) mod server;

use crate::Edge;
use crate::network::stopwatch;
use crate::servers::{Fault, Server};
use routing::{Health, Node, NodeHealth};
use server::ServerProbe;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use types::error::chain;
use types::intent::NodeKind;
use types::{Condition, LoadFrame, ModelVersion, NodeKey};

/// The tasks that probe one node. Dropping this ends them.
struct Probe {
    target: Arc<Target>,
    _tasks: JoinSet<()>,
}

/// The load of each model version on a node.
type Frames = Vec<(ModelVersion, LoadFrame)>;

/// A node to probe.
struct Target {
    key: NodeKey,
    node: Node,
    /// `None` for an agent.
    server: Option<Arc<Server>>,
}

impl Target {
    fn server_probe<'a>(&'a self, edge: &'a Edge) -> Option<ServerProbe<'a>> {
        Some(ServerProbe { edge, key: &self.key, node: &self.node, server: self.server.as_ref()? })
    }

    /// Whether the table still has the node like this. A server that was removed and added again is another one.
    fn is_current(&self, edge: &Edge, node: &Node) -> bool {
        let server = edge.servers.get(&self.key, &node.kind);
        (&node.kind, &node.via) == (&self.node.kind, &self.node.via)
            && server.as_ref().map(Arc::as_ptr) == self.server.as_ref().map(Arc::as_ptr)
    }
}

/// Probes the nodes of the routing table, and follows its changes. Probes of unchanged nodes continue.
pub(crate) async fn probe_all(edge: Arc<Edge>) {
    let mut probes: BTreeMap<NodeKey, Probe> = BTreeMap::new();
    let dead_turn = Arc::new(Mutex::new(()));
    loop {
        if let Some(table) = edge.routing_table.load_full() {
            probes.retain(|key, probe| {
                table.nodes.get(key).is_some_and(|node| probe.target.is_current(&edge, node))
            });
            for (key, node) in &table.nodes {
                probes.entry(key.clone()).or_insert_with(|| start(&edge, key, node, &dead_turn));
            }
        }
        edge.table_changed.notified().await;
    }
}

fn start(edge: &Arc<Edge>, key: &NodeKey, node: &Node, dead_turn: &Arc<Mutex<()>>) -> Probe {
    let server = edge.servers.get(key, &node.kind);
    let target = Arc::new(Target { key: key.clone(), node: node.clone(), server });
    let mut tasks = JoinSet::new();
    tasks.spawn(probe(edge.clone(), target.clone(), dead_turn.clone()));
    let (worker, edge, watched) = (edge.workers.by_turn(0), edge.clone(), target.clone());
    let watch = async move {
        if let Some(server) = watched.server_probe(&edge) {
            tokio::join!(
                Box::pin(server.keep_observing()),
                Box::pin(server.keep_testing()),
                Box::pin(server.keep_proving()),
                Box::pin(server.keep_identifying()),
            );
        }
    };
    tasks.spawn_on(watch, worker);
    Probe { target, _tasks: tasks }
}

/// Nodes that have been dead for a while take turns by `dead_turn`, so that thousands of them cost no more than a few.
async fn probe(edge: Arc<Edge>, target: Arc<Target>, dead_turn: Arc<Mutex<()>>) {
    let (mut took, mut alive_at) = (Duration::ZERO, Instant::now());
    // Each worker has its own connections. Probes take turns between workers, so that requests find a connection open.
    for turn in 0.. {
        let asked = Instant::now();
        // Other servers may use a thread for each connection, so they are not made to hold several idle ones.
        let turn = if target.server.is_none() { turn } else { 0 };
        let answered = ask(&edge, edge.workers.by_turn(turn), &target, miss_timeout(took)).await;
        if answered.is_some() {
            (took, alive_at) = (asked.elapsed(), asked);
        } else if alive_at.elapsed() > DEAD_AFTER {
            let turn = async {
                let _turn = dead_turn.lock().await;
                tokio::time::sleep(DEAD_TURN).await;
            };
            // Replicas on standby take turns too.
            tokio::select! {
                () = turn => {}
                () = until_awaited(&edge, &target.key) => {}
            }
        }
        let serves = answered.is_some_and(|frames| frames.iter().any(|(_, frame)| frame.replicas > 0));
        pause(&edge, &target.key, asked, interval(&target.node.kind, serves, in_flight(&edge, &target)))
            .await;
    }
}

/// A node that requests wait for is probed again almost immediately.
async fn pause(edge: &Edge, node: &NodeKey, asked: Instant, interval: Duration) {
    if tokio::time::timeout_at(asked + interval, until_awaited(edge, node)).await.is_ok() {
        edge.held.slot_freed.notify_waiters();
        tokio::time::sleep_until(asked + INTERVAL_WHILE_AWAITED).await;
    }
}

async fn until_awaited(edge: &Edge, node: &NodeKey) {
    loop {
        let awaits_more = edge.wakes.awaits_more.notified();
        if edge.wakes.is_awaited(node) {
            return;
        }
        awaits_more.await;
    }
}

fn in_flight(edge: &Edge, target: &Target) -> u32 {
    edge.health().node(&target.key).map_or(0, |node| node.in_flight)
}

fn interval(kind: &NodeKind, serves: bool, in_flight: u32) -> Duration {
    match (kind, serves, in_flight) {
        (NodeKind::OpenAi(_), ..) | (NodeKind::Agent(_), true, 0) => INTERVAL,
        (NodeKind::Agent(_), false, _) => INTERVAL_UNTIL_SERVING,
        (NodeKind::Agent(_), true, _) => INTERVAL_IN_USE,
    }
}

/// Sends one probe. Each time that `miss_timeout` passes without a response, the node counts as having missed a probe,
/// so that a silent node is found quickly. The probe itself continues, because a late response still shows that the
/// node is up.
async fn ask(edge: &Arc<Edge>, on: &Handle, target: &Arc<Target>, miss_timeout: Duration) -> Option<Frames> {
    let asked = Instant::now();
    let mut load = {
        let (edge, target) = (edge.clone(), target.clone());
        AbortOnDropHandle::new(on.spawn(async move { stopwatch::timed(load(&edge, &target)).await }))
    };
    // It ends before the probe's own timeout does, so that a late response is never taken for an error.
    while asked.elapsed() + miss_timeout < RESPONSE_TIMEOUT {
        let Ok(answered) = tokio::time::timeout(miss_timeout, &mut load).await else {
            record_late(edge, target, asked.elapsed());
            continue;
        };
        let ended = |_| (Err(down("the probe ended unexpectedly".to_owned())), Duration::ZERO);
        let (answered, round_trip) = answered.unwrap_or_else(ended);
        if let Some(server) = &target.server {
            let mut facts = server.facts();
            (facts.probe_fault, facts.is_probe_late) = (answered.as_ref().err().cloned(), false);
        }
        record(edge, target, answered.as_ref(), round_trip);
        return answered.ok();
    }
    None
}

fn record_late(edge: &Edge, target: &Target, waited: Duration) {
    if let Some(server) = &target.server {
        server.facts().is_probe_late = true;
        // Many servers cannot answer while they compute. Whether its requests advance decides then.
        if in_flight(edge, target) > 0 && !is_agent_down(edge, target) {
            return;
        }
    }
    record(edge, target, Err(&down(format!("no response within {} ms", waited.as_millis()))), waited);
}

/// An agent answers however busy its engines are, so its silence is theirs too.
fn is_agent_down(edge: &Edge, Target { key, node, .. }: &Target) -> bool {
    let NodeKind::OpenAi(server) = &node.kind else { return false };
    let agent = server.hosted().map(|it| NodeKey { region: key.region.clone(), node: it.agent.clone() });
    agent.is_some_and(|agent| edge.health().node(&agent).is_some_and(NodeHealth::is_down))
}

/// Updates the node's health with the response to a probe, or with the lack of one.
fn record(edge: &Edge, target: &Target, answered: Result<&Frames, &Fault>, took: Duration) {
    let key = &target.key;
    let now = edge.clock.now();
    let (was_down, is_down) = {
        let mut health = edge.health();
        let is_down = |health: &Health| health.node(key).is_some_and(NodeHealth::is_down);
        let was_down = is_down(&health);
        match answered {
            Ok(frames) => health.probe_answered(key, frames, took, now),
            // It takes no new requests, but is alive: those that it has must not be given up.
            Err(Fault { condition: Condition::Draining, .. }) => health.probe_answered(key, &[], took, now),
            // Its agent answers, and it is expected to be stopped for much of its life.
            Err(Fault { condition: Condition::Loading | Condition::Stopped, .. })
                if target.node.is_planned =>
            {
                health.probe_answered(key, &[], took, now);
            }
            Err(_) => health.probe_missed(key, now),
        }
        (was_down, is_down(&health))
    };
    if target.server.is_none() {
        match answered {
            Err(fault) if is_down => drop(edge.unreachable.lock().insert(key.clone(), fault.detail.clone())),
            _ => drop(edge.unreachable.lock().remove(key)),
        }
    }
    if is_down != was_down {
        match answered {
            Err(fault) if is_down => {
                tracing::warn!(node = %key, reason = fault.detail, "node does not respond to probes");
            }
            _ => tracing::info!(node = %key, "node responds to probes again"),
        }
        edge.node_changed.notify_waiters();
    }
}

/// How long to wait for a response: twice as long as the last one took, within bounds.
fn miss_timeout(took: Duration) -> Duration {
    (2 * took).clamp(MISS_TIMEOUT, MISS_TIMEOUT_MAX)
}

async fn load(edge: &Edge, target: &Target) -> Result<Frames, Fault> {
    match target.server_probe(edge) {
        Some(server) => server.frames().await,
        None => agent_load(edge, &target.node).await.map_err(down),
    }
}

fn down(detail: String) -> Fault {
    Fault { condition: Condition::Down, detail }
}

async fn agent_load(edge: &Edge, node: &Node) -> Result<Frames, String> {
    let headers = [(types::header::PROTOCOL, types::header::PROTOCOL_VERSION)];
    let sent = edge.upstreams.send(node, "GET", "/rhumb/v1/load", &headers, &[], RESPONSE_TIMEOUT);
    let mut response = sent.await.map_err(|error| chain(&error))?;
    if response.status() != 200 {
        return Err(format!("status {}", response.status()));
    }
    let body =
        response.read_all(RESPONSE_BYTES_MAX, RESPONSE_TIMEOUT).await.map_err(|error| chain(&error))?;
    let body = body.ok_or("its response is too long")?;
    response.release();
    let text = String::from_utf8(body).map_err(|_| "its response is not text")?;
    // A newer agent may write lines that this edge cannot parse. The others are still valid.
    let frames = text.lines().filter_map(|line| {
        let (version, frame) = line.split_once(' ')?;
        Some((version.parse().ok()?, frame.parse().ok()?))
    });
    Ok(frames.collect())
}

const INTERVAL: Duration = Duration::from_secs(1);
/// Requests on the node wait until its failure is detected.
const INTERVAL_IN_USE: Duration = Duration::from_millis(500);
/// Requests are refused until a probe finds a replica, so a starting node is probed more often.
const INTERVAL_UNTIL_SERVING: Duration = Duration::from_millis(250);
const INTERVAL_WHILE_AWAITED: Duration = Duration::from_millis(40);
/// A node is down after three missed probes: 1.2 s, in which a lost packet is sent again twice. This is twice the
/// longest round trip on earth.
const MISS_TIMEOUT: Duration = Duration::from_millis(400);
const MISS_TIMEOUT_MAX: Duration = Duration::from_secs(2);
/// Enough for three round trips on the slowest link and a connection attempt whose first packet is lost.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Enough for about two hundred model versions on one node.
const RESPONSE_BYTES_MAX: usize = 64 << 10;
/// A node that only missed a few probes does not wait behind the dead ones.
const DEAD_AFTER: Duration = Duration::from_secs(5);
/// Two hundred probes a second for all dead nodes together. Fifty of them are probed as often as one.
const DEAD_TURN: Duration = Duration::from_millis(5);

#[cfg(test)]
mod tests {
    use super::*;
    use types::intent::{Agent, OpenAiServer};

    #[test]
    fn only_agents_are_probed_more_than_once_a_second() {
        let agent = Agent::at(([127, 0, 0, 1], 7443).into(), "n".to_owned());
        let server = OpenAiServer::new("http://vllm:8000/v1".parse().unwrap(), vec!["m".parse().unwrap()]);
        let intervals = |kind: &NodeKind| {
            [(false, 0), (true, 0), (true, 1)].map(|(serves, in_flight)| interval(kind, serves, in_flight))
        };
        let (agent, server) = (NodeKind::Agent(agent), NodeKind::OpenAi(server));
        assert_eq!(intervals(&agent), [INTERVAL_UNTIL_SERVING, INTERVAL, INTERVAL_IN_USE]);
        assert_eq!(intervals(&server), [INTERVAL; 3]);
    }
}
