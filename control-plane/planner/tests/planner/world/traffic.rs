//! A load that is known exactly, and the reports of edges about it.
//!
//! Requests go to the emptiest server, without the real routing. So these tests can say how many replicas the planner must
//! start, and no change of routing alters that. The simulator tests both together.

use super::{CHAT, World, name};
use fleet_model::{DemandCounter, FlowIndex};
use std::collections::BTreeMap;
use std::sync::Arc;
use types::fleet::{Demand, Flow, Occupancy, Phase, ServerView};
use types::intent::{Pool, Replica, ReplicaState, Resource};
use types::{ModelName, NodeKey, Priority, RegionName};

const SLOTS: usize = 8;
const REQUEST_SECONDS: u32 = 8;
const HOLD_SECONDS: u64 = 55;
const ROOM_FOUND_MS: u64 = 10_000;

#[derive(Default)]
pub struct Traffic {
    pub edges: BTreeMap<RegionName, Edge>,
    /// Requests whose engine ended under them.
    pub broken: u32,
    pub rejected: u32,
    /// The model of each of those.
    pub rejected_models: Vec<ModelName>,
    /// A request that finds all queues full waits at its edge, as real ones do. Otherwise overload shows at once.
    pub holds_when_full: bool,
    /// How long new requests take; 8 s if absent.
    pub request_seconds: Option<u32>,
    streams: Vec<Stream>,
    /// By server. The first run, and the others wait.
    requests: BTreeMap<NodeKey, (usize, Vec<Request>)>,
}

#[derive(Default)]
pub struct Edge {
    /// It still serves.
    pub is_silent: bool,
    pub tamper: Option<fn(&mut Demand)>,
    demand: DemandCounter,
}

struct Stream {
    origin: RegionName,
    per_second: u32,
    /// Its model, version, regions and class.
    flow: Flow,
    /// When each request arrived that waits at the edge.
    held: Vec<u64>,
}

struct Request {
    stream: usize,
    seconds_left: u32,
}

/// What edges can send requests to.
pub(super) struct Server {
    pub(super) key: NodeKey,
    pub(super) model: ModelName,
    pub(super) is_prefill: bool,
    phase: Phase,
    is_drained: bool,
    has_agent: bool,
    /// Of all its engines together.
    slots: usize,
}

impl Server {
    pub(super) fn is_ready(&self) -> bool {
        self.phase == Phase::Serving && !self.is_drained
    }
}

impl World {
    /// Requests for `chat` that may go anywhere.
    pub fn load(&mut self, origin: &str, per_second: u32) {
        self.load_of(CHAT, origin, &[], Priority::Standard, per_second);
    }

    /// Long prompts for decode replicas in this region. They do not wait for a prefill replica.
    pub fn load_prefill(&mut self, region: &str, per_second: u32) {
        self.load_of(CHAT, region, &[region], Priority::Interactive, per_second);
        let version = self.deployment(CHAT).unwrap().served_version().for_prefill();
        let streams = self.traffic.streams.iter_mut();
        streams
            .filter(|it| it.flow.priority == Priority::Interactive)
            .for_each(|it| it.flow.version = Some(version));
    }

    /// No `regions` stands for all.
    pub fn load_of(
        &mut self,
        model: &str,
        origin: &str,
        regions: &[&str],
        priority: Priority,
        per_second: u32,
    ) {
        let regions = (!regions.is_empty()).then(|| regions.iter().copied().map(name).collect());
        let (model, origin) = (name(model), name(origin));
        let mut streams = self.traffic.streams.iter_mut();
        let key = (&origin, &model, &regions, priority);
        match streams.find(|it| (&it.origin, &it.flow.model, &it.flow.regions, it.flow.priority) == key) {
            Some(stream) => stream.per_second = per_second,
            None if per_second == 0 => {}
            None => {
                let flow = fleet_model::flow(model, regions, priority);
                self.traffic.streams.push(Stream { origin, per_second, flow, held: Vec::new() });
            }
        }
    }
}

impl Traffic {
    pub(super) fn add_edge(&mut self, region: &str) {
        self.edges.insert(name(region), Edge::default());
    }

    pub fn edge(&mut self, region: &str) -> &mut Edge {
        self.edges.get_mut(region).unwrap()
    }

    /// The requests for a model that wait at edges.
    pub fn held(&self, model: &str) -> usize {
        self.streams.iter().filter(|it| it.flow.model.as_str() == model).map(|it| it.held.len()).sum()
    }

    pub(super) fn has_requests(&self, server: &NodeKey) -> bool {
        self.requests.get(server).is_some_and(|(_, requests)| !requests.is_empty())
    }

    pub(super) fn load(&self, server: &NodeKey) -> Occupancy {
        let (slots, all) = self.requests.get(server).map_or((0, 0), |(slots, it)| (*slots, it.len()));
        Occupancy { running: all.min(slots) as u32, queued: all.saturating_sub(slots) as u32 }
    }

    /// The counter of a stream's edge, and the stream's flow in it.
    fn counter(&mut self, stream: usize) -> (&mut DemandCounter, FlowIndex) {
        let Stream { origin, flow, .. } = &self.streams[stream];
        let counter = &mut self.edges.get_mut(origin).unwrap().demand;
        let index = counter.flow(flow);
        (counter, index)
    }

    fn arrive(&mut self, stream: usize, second: u64) {
        let (counter, flow) = self.counter(stream);
        counter.arrive(flow);
        self.streams[stream].held.push(second);
    }

    fn end(&mut self, stream: usize, is_served: bool) {
        let (counter, flow) = self.counter(stream);
        counter.end(flow, is_served);
    }

    fn reject(&mut self, stream: usize) {
        self.rejected += 1;
        self.rejected_models.push(self.streams[stream].flow.model.clone());
        self.end(stream, false);
    }

    fn compute(&mut self, servers: &[Server]) {
        let mut before = std::mem::take(&mut self.requests);
        for server in servers.iter().filter(|it| matches!(it.phase, Phase::Serving | Phase::Draining)) {
            let (_, mut requests) = before.remove(&server.key).unwrap_or_default();
            let slots = server.slots;
            requests.iter_mut().take(slots).for_each(|request| request.seconds_left -= 1);
            for ended in requests.extract_if(.., |request| request.seconds_left == 0) {
                self.end(ended.stream, true);
            }
            self.requests.insert(server.key.clone(), (slots, requests));
        }
        for request in before.into_values().flat_map(|(_, requests)| requests) {
            self.broken += 1;
            self.end(request.stream, false);
        }
    }

    /// To the emptiest server that has room in its queue. Returns false if none is ready.
    fn send(&mut self, at: usize, servers: &[Server]) -> bool {
        let stream = &mut self.streams[at];
        let ready: Vec<&NodeKey> = servers
            .iter()
            .filter(|it| it.is_ready() && stream.may_use(&it.model, &it.key.region))
            .filter(|it| it.is_prefill == stream.flow.version.is_some())
            .map(|it| &it.key)
            .collect();
        if ready.is_empty() {
            return false;
        }
        for since in std::mem::take(&mut stream.held) {
            let fill = |(slots, requests): &(usize, Vec<Request>)| (requests.len() << 20) / slots.max(&1);
            let emptiest = ready.iter().min_by_key(|key| fill(&self.requests[**key])).unwrap();
            let seconds_left = self.request_seconds.unwrap_or(REQUEST_SECONDS);
            match self.requests.get_mut(*emptiest).unwrap() {
                (slots, requests) if requests.len() >= 2 * *slots && self.holds_when_full => {
                    self.streams[at].held.push(since);
                }
                (slots, requests) if requests.len() >= 2 * *slots => self.reject(at),
                (_, requests) => requests.push(Request { stream: at, seconds_left }),
            }
        }
        true
    }

    /// The requests that an edge has at a server.
    fn in_flight(&self, edge: &RegionName, server: &NodeKey) -> u32 {
        let requests = self.requests.get(server).into_iter().flat_map(|(_, requests)| requests);
        requests.filter(|request| self.streams[request.stream].origin == *edge).count() as u32
    }

    fn report(&mut self, region: &RegionName, servers: &[Server], second: u64) -> Demand {
        let counter = &mut self.edges.get_mut(region).unwrap().demand;
        let mut held = Vec::new();
        for stream in self.streams.iter().filter(|it| it.origin == *region) {
            held.extend(std::iter::repeat_n(counter.flow(&stream.flow), stream.held.len()));
        }
        let counted = counter.report(held, second * 1_000);
        let view = |server: &Server| ServerView {
            completed: 0,
            node: server.key.clone(),
            is_serving: server.phase == Phase::Serving,
            is_drained: server.is_drained,
            problem: None,
            verdict: None,
            is_remembered: false,
            is_on_probation: false,
            hangs: false,
            in_flight: self.in_flight(region, &server.key),
            queued: Some(self.load(&server.key).queued),
        };
        Demand { servers: servers.iter().filter(|server| !server.has_agent).map(view).collect(), ..counted }
    }
}

impl Stream {
    fn may_use(&self, model: &ModelName, region: &RegionName) -> bool {
        self.flow.model == *model && self.flow.regions.as_ref().is_none_or(|regions| regions.contains(region))
    }
}

/// Returns the reports of the edges.
pub(super) fn step(world: &mut World) -> BTreeMap<NodeKey, Arc<Demand>> {
    let (servers, second) = (servers(world), world.second);
    world.traffic.compute(&servers);
    for at in 0..world.traffic.streams.len() {
        for _ in 0..world.traffic.streams[at].per_second {
            world.traffic.arrive(at, second);
        }
        let is_worth_waiting =
            world.traffic.streams[at].held.is_empty() || world.traffic.send(at, &servers) || wake(world, at);
        let held = &mut world.traffic.streams[at].held;
        let given_up =
            held.extract_if(.., |since| !is_worth_waiting || second - *since > HOLD_SECONDS).count();
        for _ in 0..given_up {
            world.traffic.reject(at);
        }
    }
    let mut reports = BTreeMap::new();
    for region in Vec::from_iter(world.traffic.edges.keys().cloned()) {
        // A silent edge makes its reports too, but they are lost.
        let mut demand = world.traffic.report(&region, &servers, second);
        let edge = &world.traffic.edges[&region];
        if let Some(tamper) = edge.tamper {
            tamper(&mut demand);
        }
        if !edge.is_silent {
            reports.insert(NodeKey { region, node: name("edge") }, Arc::new(demand));
        }
    }
    reports
}

/// Wakes a standby unless a replica starts. Returns false if no replica can be expected.
fn wake(world: &mut World, at: usize) -> bool {
    let (stream, store) = (&world.traffic.streams[at], &world.store);
    if stream.flow.version.is_some() {
        return false;
    }
    let mut pools: Vec<&Pool> = store
        .pools()
        .filter(|it| !it.key.is_prefill() && stream.may_use(&it.key.model, &it.key.region))
        .collect();
    pools.sort_by_key(|pool| pool.key.region != stream.origin);
    let is_up = |node: NodeKey| {
        !store.is_drained(&node) && world.fleet.agents.get(&node).is_some_and(|it| !it.is_down)
    };
    let replicas = pools.iter().flat_map(|pool| pool.replicas.iter().map(move |replica| (*pool, replica)));
    let usable: Vec<(&Pool, &Replica)> = replicas
        .filter(|(pool, it)| !it.state.is_leaving() && it.nodes.iter().all(|node| is_up(pool.node(node))))
        .collect();
    let Some((pool, first)) = usable.first() else { return pools.iter().any(|pool| !pool.is_blocked) };
    // Its agent says that no GPU is in sight.
    let process =
        world.fleet.replica(&pool.node(&first.name)).filter(|it| it.waits() && first.gpus_from.is_empty());
    if usable.len() == 1 && process.is_some_and(|it| world.second * 1_000 - it.since_ms > ROOM_FOUND_MS) {
        return false;
    }
    if usable.iter().all(|(_, replica)| replica.state == ReplicaState::Standby) {
        for node in &first.nodes {
            let process =
                world.fleet.agents.get_mut(&pool.node(node)).unwrap().processes.get_mut(&first.name);
            process.into_iter().for_each(|process| process.is_woken = true);
        }
    }
    true
}

pub(super) fn servers(world: &World) -> Vec<Server> {
    let (store, mut servers) = (&world.store, Vec::new());
    let pools = Vec::from_iter(store.pools());
    let mut add = |key: NodeKey, model: &ModelName, phase, agent: Option<&NodeKey>, engines: usize| {
        let mut own = pools.iter().filter(|pool| pool.key.model == *model && pool.key.region == key.region);
        let found = own.find_map(|pool| Some((pool, pool.replicas.iter().find(|it| it.name == key.node)?)));
        let replica = found.map(|(_, replica)| replica);
        let is_prefill = found.is_some_and(|(pool, _)| pool.key.is_prefill());
        // Otherwise engines have the same slots whatever their deployment claims, for the planner to find out.
        let spec =
            found.filter(|(pool, _)| pool.hardware.is_some()).and_then(|(pool, replica)| pool.spec(replica));
        let slots = engines * spec.map_or(SLOTS, |spec| spec.engine.slots as usize);
        let is_worker = replica.zip(agent).is_some_and(|(replica, agent)| replica.nodes[0] != agent.node);
        let is_drained = replica.is_some_and(|replica| replica.state.is_leaving())
            || store.is_drained(&key)
            || agent.is_some_and(|agent| store.is_drained(agent));
        let server = Server {
            key,
            model: model.clone(),
            is_prefill,
            phase,
            is_drained,
            has_agent: agent.is_some(),
            slots,
        };
        servers.extend((!is_worker).then_some(server));
    };
    let phase = |is_up| if is_up { Phase::Serving } else { Phase::Starting };
    for (host, agent) in &world.fleet.agents {
        for process in agent.processes.values() {
            add(process.key.clone(), &process.order.model, process.phase, Some(host), 1);
        }
    }
    for (pool, cloud) in world.clouds.iter().filter_map(|(key, cloud)| Some((store.pool(key)?, cloud))) {
        for pod in
            pool.replicas.iter().filter(|replica| replica.nodes.is_empty() && pool.server(replica).is_some())
        {
            let is_up = cloud.is_up(&pod.external.as_ref().unwrap().id, world.second);
            add(pool.node(&pod.name), &pool.key.model, phase(is_up), None, 1);
        }
    }
    for resource in store.all() {
        let Resource::Node(node) = resource else { continue };
        let Some(server) = node.server().filter(|server| server.hosted().is_none()) else { continue };
        let cloud = world.clouds.iter().find(|(key, _)| key.region == node.key.region);
        let engines = cloud.and_then(|(_, cloud)| cloud.behind_node(world.second)).unwrap_or(1);
        add(node.key.clone(), &server.models[0], phase(engines > 0), None, engines);
    }
    servers
}
