//! Probes each watched node once a second for its load. Agents that should serve and do not yet, or that have requests of
//! this edge, are probed more often. Servers are not, because they may belong to others and count every request.

mod host;
pub(crate) mod server;

use crate::Edge;
use crate::base::network::stopwatch;
use crate::base::servers::{Fault, Server};
use host::{Host, Told};
use routing::{Health, Node, NodeHealth};
use server::ServerProbe;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::task::AbortOnDropHandle;
use types::error::chain;
use types::intent::NodeKind;
use types::{Condition, LoadFrame, ModelVersion, NodeKey, header};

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
    /// The worker that has its connection.
    worker: Handle,
    /// Only an agent sends here.
    told: host::Sender,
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

/// Probes the nodes that routing wants watched, and follows their changes. Probes of unchanged nodes continue.
pub(crate) async fn probe_all(edge: Arc<Edge>) {
    let (mut probes, mut hosts) =
        (BTreeMap::<NodeKey, Probe>::new(), BTreeMap::<NodeKey, host::Sender>::new());
    let (dead_turn, mut second) = (Arc::new(Mutex::new(())), tokio::time::interval(INTERVAL));
    second.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = second.tick() => {
                edge.health().tend(edge.clock.now());
                edge.upstreams.close_idle();
            }
            () = edge.watch_changed.notified() => {}
        }
        let (watched, table) = {
            // The table only changes under this lock.
            let mut health = edge.health();
            (health.take_watched(), edge.routing_table.load_full())
        };
        let Some((watched, table)) = watched.map(BTreeSet::from_iter).zip(table) else { continue };
        probes.retain(|key, Probe { target, .. }| {
            watched.contains(key) && table.nodes.get(key).is_some_and(|node| target.is_current(&edge, node))
        });
        edge.unreachable.lock().retain(|key, _| watched.contains(key));
        hosts.retain(|key, told| watched.contains(key) || told.receiver_count() > 0);
        for (key, node) in watched.iter().filter_map(|key| table.nodes.get_key_value(key)) {
            probes.entry(key.clone()).or_insert_with(|| start(&edge, key, node, &mut hosts, &dead_turn));
        }
    }
}

fn start(
    edge: &Arc<Edge>,
    key: &NodeKey,
    node: &Node,
    hosts: &mut BTreeMap<NodeKey, host::Sender>,
    dead_turn: &Arc<Mutex<()>>,
) -> Probe {
    let (server, agent) = (edge.servers.get(key, &node.kind), node.host(key));
    let worker = edge.workers.for_name(agent.as_ref().unwrap_or(key)).clone();
    let told = match node.kind {
        NodeKind::Agent(_) => hosts.entry(key.clone()).or_default().clone(),
        NodeKind::OpenAi(_) => host::Sender::default(),
    };
    let host = agent
        .map(|agent| Host { told: hosts.entry(agent).or_default().subscribe(), server: key.node.clone() });
    let target = Arc::new(Target { key: key.clone(), node: node.clone(), server, worker, told });
    let mut tasks = JoinSet::new();
    let (probed, has_probed) = tokio::sync::oneshot::channel();
    tasks.spawn(probe(edge.clone(), target.clone(), host.clone(), dead_turn.clone(), probed));
    let (edge, watched) = (edge.clone(), target.clone());
    let watch = async move {
        if let Some(server) = watched.server_probe(&edge) {
            // They would find nothing to do before, and sleep for a second.
            let _ = tokio::time::timeout(INTERVAL, has_probed).await;
            tokio::join!(
                Box::pin(server.keep_observing(host)),
                Box::pin(server.keep_testing()),
                Box::pin(server.keep_probing_abilities()),
                Box::pin(server.keep_proving()),
                Box::pin(server.keep_identifying()),
            );
        }
    };
    tasks.spawn_on(watch, &target.worker);
    Probe { target, _tasks: tasks }
}

/// Nodes that have been dead for a while take turns by `dead_turn`, so that thousands of them cost no more than a few.
/// `first` is dropped after the first probe.
async fn probe(
    edge: Arc<Edge>,
    target: Arc<Target>,
    mut host: Option<Host>,
    dead_turn: Arc<Mutex<()>>,
    first: tokio::sync::oneshot::Sender<()>,
) {
    let (mut took, mut alive_at, mut first) = (Duration::ZERO, Instant::now(), Some(first));
    loop {
        let asked = Instant::now();
        let word = host.as_ref().filter(|_| !edge.wakes.is_awaited(&target.key)).and_then(Host::word);
        let server = target.server_probe(&edge);
        let hearsay = server
            .zip(word.as_ref())
            .and_then(|(it, word)| Some((it.hearsay(&word.hosted)?, word.round_trip)));
        let answered = match hearsay {
            Some((frames, round_trip)) => {
                alive_at = asked;
                conclude(&edge, &target, frames, round_trip)
            }
            None => {
                // The probes that the agent has waited for would have been this edge's own.
                let waited = Duration::from_millis(word.as_ref().map_or(0, |it| it.hosted.waiting_ms.into()));
                let misses = waited.div_duration_f32(MISS_TIMEOUT).min(2.0) as usize;
                (0..misses).for_each(|_| record_late(&edge, &target, waited));
                let answered = ask(&edge, &target, miss_timeout(took)).await;
                let listing = word.filter(|_| answered.is_some()).and_then(|it| it.hosted.listing);
                target.server.iter().for_each(|server| server.facts().listing_number = listing);
                answered
            }
        };
        first.take();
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
        let was_told = host.as_ref().is_some_and(|host| !host.is_silent());
        let interval = edge.health().probe_interval(&target.key, edge.clock.now());
        if was_told {
            pause(&edge, &target.key, asked, host::next_turn(host.as_mut(), asked)).await;
        } else {
            pause(&edge, &target.key, asked, tokio::time::sleep_until(asked + interval)).await;
        }
        // The probe that its agent has just missed was for this server too.
        if was_told && host.as_ref().is_some_and(Host::is_silent) {
            record_late(&edge, &target, MISS_TIMEOUT);
        }
    }
}

/// A node that requests wait for is probed again almost immediately.
async fn pause(edge: &Edge, node: &NodeKey, asked: Instant, usual: impl Future<Output = ()>) {
    tokio::select! {
        biased;
        () = until_awaited(edge, node) => {
            edge.held.slot_freed.notify_waiters();
            tokio::time::sleep_until(asked + INTERVAL_WHILE_AWAITED).await;
        }
        () = usual => {}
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

/// Sends one probe. Each time that `miss_timeout` passes without a response, the node counts as having missed a probe,
/// so that a silent node is found quickly. The probe itself continues, because a late response still shows that the
/// node is up.
async fn ask(edge: &Arc<Edge>, target: &Arc<Target>, miss_timeout: Duration) -> Option<Frames> {
    let asked = Instant::now();
    let mut load = {
        let (on, edge, target) = (&target.worker, edge.clone(), target.clone());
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
        return conclude(edge, target, answered, round_trip);
    }
    None
}

fn conclude(edge: &Edge, target: &Target, answered: Result<Frames, Fault>, took: Duration) -> Option<Frames> {
    if let Some(server) = &target.server {
        let mut facts = server.facts();
        (facts.probe_fault, facts.is_probe_late) = (answered.as_ref().err().cloned(), false);
    }
    record(edge, target, answered.as_ref(), took);
    answered.ok()
}

fn record_late(edge: &Edge, target: &Target, waited: Duration) {
    if let Some(server) = &target.server {
        server.facts().is_probe_late = true;
        // Many servers cannot answer while they compute. Whether its requests advance decides then.
        let may_compute =
            edge.health().node(&target.key).is_some_and(|it| it.in_flight > 0 && !it.is_unseen());
        if may_compute && !is_agent_down(edge, target) {
            return;
        }
    }
    record(edge, target, Err(&down(format!("no response within {} ms", waited.as_millis()))), waited);
}

/// An agent answers however busy its engines are, so its silence is theirs too.
fn is_agent_down(edge: &Edge, Target { key, node, .. }: &Target) -> bool {
    node.host(key).is_some_and(|agent| edge.health().node(&agent).is_some_and(NodeHealth::is_down))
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
        target.told.send_if_modified(|told| answered.is_err() && told.take().is_some());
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
        None => agent_load(edge, target).await.map_err(down),
    }
}

fn down(detail: String) -> Fault {
    Fault { condition: Condition::Down, detail }
}

async fn agent_load(edge: &Edge, Target { key, node, told, .. }: &Target) -> Result<Frames, String> {
    let headers = [(header::PROTOCOL, header::PROTOCOL_VERSION), (header::SERVERS, "1")];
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
    let servers =
        text.lines().find_map(|line| serde_json::from_str(line.strip_prefix(header::SERVERS)?).ok());
    let round_trip = edge.health().node(key).map(NodeHealth::rtt).unwrap_or_default();
    told.send_replace(servers.map(|servers| Arc::new(Told { servers, round_trip, at: Instant::now() })));
    // A newer agent may write lines that this edge cannot parse. The others are still valid.
    let frames = text.lines().filter_map(|line| {
        let (version, frame) = line.split_once(' ')?;
        Some((version.parse().ok()?, frame.parse().ok()?))
    });
    Ok(frames.collect())
}

const INTERVAL: Duration = Duration::from_secs(1);
const INTERVAL_WHILE_AWAITED: Duration = Duration::from_millis(40);
/// A node is down after three missed probes: 1.2 s, in which a lost packet is sent again twice. This is twice the
/// longest round trip on earth.
const MISS_TIMEOUT: Duration = Duration::from_millis(400);
const MISS_TIMEOUT_MAX: Duration = Duration::from_secs(2);
/// Enough for three round trips on the slowest link and a connection attempt whose first packet is lost.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Enough for about two hundred model versions and a thousand servers on one node.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// A node that only missed a few probes does not wait behind the dead ones.
const DEAD_AFTER: Duration = Duration::from_secs(5);
/// Two hundred probes a second for all dead nodes together. Fifty of them are probed as often as one.
const DEAD_TURN: Duration = Duration::from_millis(5);
