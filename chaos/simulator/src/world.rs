//! The state of a simulation, and its events.
//!
//! | Module | Subject |
//! |---|---|
//! | [`network`] | messages between processes |
//! | [`clients`] | requests arrive and end |
//! | [`limits`], [`allocators`] | credit at edges, and at voters |
//! | [`attempts`], [`streams`] | an edge finds a node, and another one if the stream breaks |
//! | [`serving`] | what nodes do with attempts |
//! | [`signals`] | probes and load reports |
//! | [`control`], [`scaling`] | elections, the intent, and the planner |
//! | [`faults`] | their begins and ends |

mod allocators;
mod attempts;
mod clients;
mod control;
mod faults;
mod limits;
mod network;
mod scaling;
mod serving;
mod signals;
mod streams;

pub(crate) use clients::Request;
pub(crate) use faults::Part;
pub(crate) use serving::ENGINE_START;

use crate::arrivals::Arrival;
use crate::node::Node;
use crate::plan::{Fault, Flood, Life, Plan, Process};
use crate::tally::Tally;
use fastrand::Rng;
use fleet_model::{SimulatedEdge, agent_key};
use network::{Link, Message};
use routing::round::PaidBy;
use routing::{Health, RoutingTable};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, Instant};
use types::fleet::Flow;
use types::{LoadFrame, ModelVersion, Monotonic, NodeKey};

pub(crate) struct World<'p> {
    pub(crate) plan: &'p Plan,
    pub(crate) now: Duration,
    pub(crate) tally: Tally,
    pub(crate) requests: Vec<Request>,
    /// The regions that got attempts of each tenant.
    pub(crate) used: BTreeSet<(usize, usize)>,
    /// How often a fault of each part has had an effect.
    pub(crate) harm: BTreeMap<Part, u64>,
    /// New requests that edges sent to a region although they knew of its drain.
    pub(crate) sent_to_drained: u64,
    pub(crate) leader: Option<usize>,
    rng: Rng,
    /// Only for arrivals, so that a seed has the same load whatever the faults are.
    load_rng: Rng,
    load_ends: Duration,
    /// By time, then by the order in which they were scheduled.
    events: BTreeMap<(Duration, u64), Event>,
    scheduled: u64,
    /// What waits for a paused process.
    deferred: BTreeMap<Process, Vec<Event>>,
    /// From each region to each.
    links: Vec<Vec<Link>>,
    edges: Vec<Edge>,
    nodes: Vec<Node>,
    numbers: BTreeMap<NodeKey, usize>,
    voters: Vec<allocators::Voter>,
    attempts: Vec<attempts::Attempt>,
    /// The latest of each node.
    reports: Vec<Option<signals::Report>>,
    briefings: planner::Briefings,
    /// Edge and node of each probe that is scheduled.
    probing: BTreeSet<(usize, usize)>,
    signals_stopped: bool,
    limits: Vec<limits::Limit>,
    /// When each process last asked for credit between its ticks, or will.
    urged: BTreeMap<Process, Duration>,
    control: control::Control,
    scaling: scaling::Scaling,
    /// For each tenant, the kind of its requests in reports to the planner.
    flows: Vec<Flow>,
}

/// An edge's process. `model` makes its decisions.
struct Edge {
    model: SimulatedEdge,
    region: usize,
    life: Life,
    /// When its life last changed.
    since: Duration,
    /// When anycast does not lead to it.
    withdrawn: Range<Duration>,
    /// False for those that [`Plan::sample`] leaves out.
    routes: bool,
    /// The numbers of its requests that have not ended.
    open: BTreeSet<usize>,
    /// Node and number of each attempt that it waits for.
    attempts: BTreeSet<(usize, usize)>,
    table: Rc<RoutingTable>,
    /// The numbers of the nodes that it probes.
    watched: BTreeSet<usize>,
    credit: limits::Credit,
}

enum Event {
    Arrives(Arrival),
    Floods(Rc<Flood>),
    /// The edge reads a request.
    Received(usize),
    Delivered {
        from: Process,
        to: Process,
        message: Message,
    },
    Prefilled(usize),
    /// An attempt's node has computed this many more tokens.
    Computed {
        attempt: usize,
        tokens: u64,
    },
    /// An attempt has not begun to answer in time for a second one beside it.
    Late {
        attempt: usize,
        paid_by: PaidBy,
    },
    /// A request that waits for credit, a replica or its turn to be resumed asks again.
    AsksForCredit(usize),
    AsksForReplica(usize),
    AsksForTurn(usize),
    /// The time of a round is over.
    Deadline(usize),
    /// A stream may have been silent for too long.
    Watches(usize),
    Probes {
        edge: usize,
        node: usize,
    },
    ProbeAnswered {
        edge: usize,
        node: usize,
        frame: LoadFrame,
        rtt: Duration,
    },
    ProbeMissed {
        edge: usize,
        node: usize,
    },
    Reports(usize),
    /// An edge tends its watch, and gets reports from its voter.
    Snapshot(usize),
    /// Only if a tenant has a limit.
    Tick(Process),
    /// It asks for credit before its next tick.
    Urges(Process),
    Elects,
    Second,
    Fault(Fault),
}

impl<'p> World<'p> {
    pub(crate) fn new(plan: &'p Plan) -> Self {
        let mut rng = Rng::with_seed(plan.seed);
        let mut nodes = Vec::new();
        for (region, planned) in plan.regions.iter().enumerate() {
            let replicas = u32::from(planned.serves && plan.scaling.is_none());
            let node = |number| Node::new(agent_key(&planned.name, number), region, replicas, plan.node);
            nodes.extend((0..planned.nodes).map(node));
        }
        let mut world = Self {
            plan,
            now: Duration::ZERO,
            tally: Tally::new(plan.regions.len()),
            requests: Vec::new(),
            used: BTreeSet::new(),
            harm: BTreeMap::new(),
            sent_to_drained: 0,
            leader: None,
            load_rng: rng.fork(),
            load_ends: plan.lasts,
            rng,
            events: BTreeMap::new(),
            scheduled: 0,
            deferred: BTreeMap::new(),
            links: network::links(plan),
            edges: Vec::new(),
            numbers: nodes.iter().enumerate().map(|(at, node)| (node.key.clone(), at)).collect(),
            reports: vec![None; nodes.len()],
            scaling: scaling::Scaling::new(&nodes),
            nodes,
            voters: (0..plan.voters()).map(|at| allocators::Voter::new(plan, at, Duration::ZERO)).collect(),
            attempts: Vec::new(),
            briefings: Default::default(),
            probing: BTreeSet::new(),
            signals_stopped: false,
            limits: limits::from_plan(plan),
            urged: BTreeMap::new(),
            control: control::Control::new(plan),
            flows: scaling::flows(plan),
        };
        for region in 0..plan.regions.len() {
            for edge in plan.edges_of(region) {
                let started = world.start_edge(edge, region);
                world.edges.push(started);
            }
        }
        world.schedule_first_events();
        world
    }

    /// A process that knows nothing but the routing table.
    fn start_edge(&mut self, edge: usize, region: usize) -> Edge {
        let table = self.edges.get(edge).map_or(&self.control.table, |before| &before.table).clone();
        let routes = self.plan.sample.is_none_or(|nth| edge.is_multiple_of(nth));
        let key = NodeKey {
            region: self.plan.regions[region].name.clone(),
            node: crate::name(&format!("e{edge}")),
        };
        let mut health = Health::new(key.clone(), self.rng.u64(..));
        if routes {
            health.follow(&table);
        }
        Edge {
            model: SimulatedEdge::new(key, health, self.now.as_millis() as u64),
            watched: self.edges.get(edge).map(|before| before.watched.clone()).unwrap_or_default(),
            region,
            life: Life::Up,
            since: self.now,
            withdrawn: self.edges.get(edge).map(|before| before.withdrawn.clone()).unwrap_or_default(),
            routes,
            open: BTreeSet::new(),
            attempts: BTreeSet::new(),
            table,
            credit: limits::Credit::new(self.edges.get(edge).map(|before| &before.credit)),
        }
    }

    fn schedule_first_events(&mut self) {
        let mut regular = Vec::from_iter((0..self.nodes.len()).map(Event::Reports));
        for edge in Vec::from_iter((0..self.edges.len()).filter(|edge| self.edges[*edge].routes)) {
            regular.push(Event::Snapshot(edge));
            self.follow_watch(edge, SECOND);
        }
        if !self.limits.is_empty() {
            regular.extend((0..self.edges.len()).map(|edge| Event::Tick(Process::Edge(edge))));
            regular.extend((0..self.voters.len()).map(|voter| Event::Tick(Process::Voter(voter))));
        }
        for event in regular {
            let first = Duration::from_millis(self.rng.u64(0..1000));
            self.after(first, event);
        }
        for (at, fault) in &self.plan.faults {
            self.after(*at, Event::Fault(fault.clone()));
        }
        self.after(Duration::ZERO, Event::Elects);
        self.after(Duration::ZERO, Event::Second);
        self.schedule_next_arrival();
    }

    pub(crate) fn run_until(&mut self, end: Duration) {
        while let Some(next) = self.events.first_entry().filter(|next| next.key().0 <= end) {
            let ((at, _), event) = next.remove_entry();
            self.now = at;
            self.happen(event);
        }
        self.now = self.now.max(end);
    }

    /// Runs until the load ends, and then until its last request has.
    pub(crate) fn finish(&mut self, load_ends: Duration) {
        self.load_ends = load_ends;
        self.run_until(load_ends);
        while self.edges.iter().any(|edge| edge.life != Life::Paused && !edge.open.is_empty()) {
            self.run_until(self.now + SECOND);
        }
    }

    fn happen(&mut self, event: Event) {
        // Only a process that is paused has an entry.
        if !self.deferred.is_empty()
            && let Some(owner) = self.owner(&event)
            && let Some(deferred) = self.deferred.get_mut(&owner)
        {
            deferred.push(event);
            return self.harmed(Part::Process(owner));
        }
        match event {
            Event::Arrives(arrival) => self.arrives(arrival),
            Event::Floods(flood) => self.floods(flood),
            Event::Received(request) => self.received(request),
            Event::Delivered { from, to, message } => self.delivered(from, to, message),
            Event::Prefilled(attempt) => self.prefilled(attempt),
            Event::Computed { attempt, tokens } => self.computed(attempt, tokens),
            Event::Late { attempt, paid_by } => self.late(attempt, paid_by),
            Event::AsksForCredit(request) => self.wait_for_credit(request),
            Event::AsksForReplica(request) => self.ask_for_replica(request),
            Event::AsksForTurn(request) => self.ask_for_turn(request),
            Event::Deadline(request) => self.deadline(request),
            Event::Watches(request) => self.watch(request),
            Event::Probes { edge, node } => self.probe(edge, node),
            Event::ProbeAnswered { edge, node, frame, rtt } => self.probe_answered(edge, node, frame, rtt),
            Event::ProbeMissed { edge, node } => self.probe_missed(edge, node),
            Event::Reports(node) => self.report(node),
            Event::Snapshot(edge) => self.snapshot(edge),
            Event::Tick(process) => self.tick(process),
            Event::Urges(process) => self.urge(process),
            Event::Elects => self.elect(),
            Event::Second => self.second(),
            Event::Fault(fault) => self.apply(fault),
        }
    }

    /// The process that must run for an event to happen.
    fn owner(&self, event: &Event) -> Option<Process> {
        Some(match *event {
            Event::Delivered { to: process, .. } | Event::Tick(process) | Event::Urges(process) => process,
            Event::Prefilled(attempt) | Event::Computed { attempt, .. } => {
                Process::Node(self.attempts[attempt].node)
            }
            Event::Reports(node) => Process::Node(node),
            Event::Late { attempt, .. } => Process::Edge(self.attempts[attempt].edge),
            Event::Received(request)
            | Event::AsksForCredit(request)
            | Event::AsksForReplica(request)
            | Event::AsksForTurn(request)
            | Event::Deadline(request)
            | Event::Watches(request) => Process::Edge(self.requests[request].edge),
            Event::Probes { edge, .. }
            | Event::ProbeAnswered { edge, .. }
            | Event::ProbeMissed { edge, .. }
            | Event::Snapshot(edge) => Process::Edge(edge),
            Event::Arrives(_) | Event::Floods(_) | Event::Elects | Event::Second | Event::Fault(_) => {
                return None;
            }
        })
    }

    fn after(&mut self, wait: Duration, event: Event) {
        self.scheduled += 1;
        self.events.insert((self.now + wait, self.scheduled), event);
    }

    fn second(&mut self) {
        self.after(SECOND, Event::Second);
        let longest = &mut self.tally.second(self.now).queued_max;
        for node in &self.nodes {
            longest[node.region] = longest[node.region].max(node.load().queued);
        }
        if self.plan.scaling.is_some() {
            self.scale();
        }
        self.publish();
        self.brief();
    }

    fn clock(&self) -> Monotonic {
        Monotonic::default() + self.now
    }

    fn stopwatch(&self) -> Option<Instant> {
        self.plan.sample.map(|_| Instant::now())
    }
}

fn version() -> ModelVersion {
    ModelVersion::from_digest([7; 32])
}

const SECOND: Duration = Duration::from_secs(1);
