//! The simulated events: what nodes do here, and beside it [`requests`] at the edges, [`signals`] and [`faults`].

mod faults;
mod requests;
mod signals;

use super::arrivals::{self, Arrival};
use super::edge::Edge;
use super::node::{Node, Work};
use super::plan::{Fault, Plan};
use super::tally::Tally;
use crate::network::distance::round_trip;
use fastrand::Rng;
use routing::round::{PaidBy, Round, Stage};
use routing::{InFlight, Region, RoutingTable, Ticket};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;
use types::intent::{Agent, NodeKind};
use types::{LoadFrame, ModelVersion, Monotonic, NodeKey, Priority};

pub(super) struct World<'p> {
    plan: &'p Plan,
    rng: Rng,
    now: Duration,
    /// By time, then by the order in which they were scheduled.
    events: BTreeMap<(Duration, u64), Event>,
    scheduled: u64,
    table: RoutingTable,
    edges: Vec<Edge>,
    nodes: Vec<Node>,
    numbers: BTreeMap<NodeKey, usize>,
    /// The attempts that each node works on and whose edge still waits.
    in_hand: Vec<BTreeSet<usize>>,
    requests: Vec<Request>,
    open: usize,
    attempts: Vec<Attempt>,
    arrivals_over: bool,
    signals_stopped: bool,
    powerless: BTreeSet<usize>,
    /// Edge and region, where the edge receives nothing from the region.
    silent: BTreeSet<(usize, usize)>,
    tally: Tally,
}

struct Request {
    edge: usize,
    class: Priority,
    prompt_tokens: u64,
    output_tokens: u64,
    blocks: Rc<[u64]>,
    prefix: routing::Prefix,
    arrived: Duration,
    has_begun: bool,
    is_over: bool,
    /// Tokens of the answer that the client has received.
    produced: u64,
    broken_at: Option<Duration>,
    resumes: u32,
    round: Round,
    /// Attempts that run now: two while a second one races the first.
    running: Vec<usize>,
    ticket: Option<Ticket>,
}

struct Attempt {
    request: usize,
    node: usize,
    sent: Duration,
    /// `None` once the edge has ended it.
    held: Option<InFlight>,
    has_begun: bool,
    produced: u64,
}

enum Event {
    Arrives(Arrival),
    /// A request arrives at its node.
    Reaches(usize),
    Prefilled {
        node: usize,
        boot: u64,
        attempt: usize,
    },
    Finished {
        node: usize,
        boot: u64,
        attempt: usize,
    },
    /// The first token reaches the edge.
    Began {
        attempt: usize,
        frame: LoadFrame,
    },
    Ended {
        attempt: usize,
        frame: LoadFrame,
    },
    Refused {
        attempt: usize,
        frame: LoadFrame,
    },
    Lost {
        attempt: usize,
        stage: Stage,
    },
    /// An attempt has not begun to answer in time for a second one beside it.
    Late {
        attempt: usize,
        paid_by: PaidBy,
    },
    /// A broken stream asks whether it is its turn to be resumed.
    Asks(usize),
    /// The time of a round is over.
    Deadline(usize),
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
    Reported {
        edge: usize,
        node: usize,
        frame: LoadFrame,
        age: Duration,
    },
    Fault(Fault),
    Second,
}

impl<'p> World<'p> {
    pub(super) fn new(plan: &'p Plan) -> Self {
        let mut table = RoutingTable::default();
        let mut nodes = Vec::new();
        for (region, planned) in plan.regions.iter().enumerate() {
            table.regions.insert(planned.name.clone(), Region { place: planned.place, drained: false });
            for number in 0..planned.nodes {
                let node = format!("n{number}").parse().expect("a node's name");
                let key = NodeKey { region: planned.name.clone(), node };
                let entry = routing::Node::new(
                    "a".parse().expect("a zone's name"),
                    NodeKind::Agent(Agent::at(([127, 0, 0, 1], 7443).into(), "node".to_owned())),
                );
                table.nodes.insert(key.clone(), entry);
                nodes.push(Node::new(key, region, plan.node));
            }
        }
        let edges = plan.regions.iter().map(|region| Edge::new(region.name.clone(), &table)).collect();
        let seconds = plan.lasts.as_secs() as usize + 1;
        let mut world = Self {
            plan,
            rng: Rng::with_seed(plan.seed),
            now: Duration::ZERO,
            events: BTreeMap::new(),
            scheduled: 0,
            table,
            edges,
            in_hand: vec![BTreeSet::new(); nodes.len()],
            numbers: nodes.iter().enumerate().map(|(at, node)| (node.key.clone(), at)).collect(),
            nodes,
            requests: Vec::new(),
            open: 0,
            attempts: Vec::new(),
            arrivals_over: false,
            signals_stopped: false,
            powerless: BTreeSet::new(),
            silent: BTreeSet::new(),
            tally: Tally::new(plan.seed, seconds, plan.regions.len()),
        };
        world.schedule_first_events();
        world
    }

    fn schedule_first_events(&mut self) {
        for node in 0..self.nodes.len() {
            for edge in 0..self.edges.len() {
                let first = Duration::from_millis(self.rng.u64(0..1000));
                self.after(first, Event::Probes { edge, node });
            }
            let first = Duration::from_millis(self.rng.u64(0..1000));
            self.after(first, Event::Reports(node));
        }
        for (at, fault) in &self.plan.faults {
            self.after(*at, Event::Fault(*fault));
        }
        self.after(Duration::ZERO, Event::Second);
        self.schedule_next_arrival();
    }

    pub(super) fn run(mut self) -> Tally {
        while let Some(((at, _), event)) = self.events.pop_first() {
            self.now = at;
            self.happen(event);
        }
        self.tally
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Arrives(arrival) => self.arrives(arrival),
            Event::Reaches(attempt) => self.reaches(attempt),
            Event::Prefilled { node, boot, attempt } => self.prefilled(node, boot, attempt),
            Event::Finished { node, boot, attempt } => self.finished(node, boot, attempt),
            Event::Began { attempt, frame } => self.began(attempt, frame),
            Event::Ended { attempt, frame } => self.ended(attempt, frame),
            Event::Refused { attempt, frame } => self.refused(attempt, frame),
            Event::Lost { attempt, stage } => self.lost(attempt, stage),
            Event::Late { attempt, paid_by } => self.late(attempt, paid_by),
            Event::Asks(request) => self.asks(request),
            Event::Deadline(request) => self.deadline(request),
            Event::Probes { edge, node } => self.probes(edge, node),
            Event::ProbeAnswered { edge, node, frame, rtt } => {
                let key = &self.nodes[node].key;
                let frames = [(version(), frame)];
                self.edges[edge].health.probe_answered(key, &frames, rtt, clock(self.now));
            }
            Event::ProbeMissed { edge, node } => {
                self.edges[edge].health.probe_missed(&self.nodes[node].key, clock(self.now));
            }
            Event::Reports(node) => self.reports(node),
            Event::Reported { edge, node, frame, age } => {
                let key = &self.nodes[node].key;
                let frames = [(version(), frame)];
                self.edges[edge].health.reported(key, &frames, age, clock(self.now));
            }
            Event::Fault(fault) => self.fault(fault),
            Event::Second => self.second(),
        }
    }

    fn after(&mut self, wait: Duration, event: Event) {
        self.scheduled += 1;
        self.events.insert((self.now + wait, self.scheduled), event);
    }

    /// Regular events repeat until the last request is over.
    fn goes_on(&self) -> bool {
        !self.arrivals_over || self.open > 0
    }

    fn one_way(&self, edge: usize, node: usize) -> Duration {
        let (here, there) = (&self.plan.regions[edge], &self.plan.regions[self.nodes[node].region]);
        if here.name == there.name {
            return Duration::from_micros(250);
        }
        round_trip((&here.name, here.place), (&there.name, there.place)) / 2
    }

    fn schedule_next_arrival(&mut self) {
        match arrivals::next(self.plan, self.requests.len(), self.now, &mut self.rng) {
            Some((wait, arrival)) => self.after(wait, Event::Arrives(arrival)),
            None => self.arrivals_over = true,
        }
    }

    fn reaches(&mut self, attempt: usize) {
        let Attempt { request: number, node, ref held, .. } = self.attempts[attempt];
        if held.is_none() {
            return;
        }
        let edge = self.requests[number].edge;
        let way = self.one_way(edge, node);
        let region = self.nodes[node].region;
        if self.powerless.contains(&region) {
            return self.after(CONNECT_TIMEOUT, Event::Lost { attempt, stage: Stage::NotReached });
        }
        if !self.nodes[node].alive {
            return self.after(way, Event::Lost { attempt, stage: Stage::NotReached });
        }
        if self.silent.contains(&(edge, region)) {
            self.after(SILENCE_SEEN, Event::Lost { attempt, stage: Stage::NotReached });
        }
        if self.nodes[node].sick {
            return self.after(way, Event::Lost { attempt, stage: Stage::Head });
        }
        self.in_hand[node].insert(attempt);
        let request = &self.requests[number];
        let work = Work {
            attempt,
            class: request.class,
            is_resume: request.has_begun,
            prefill_tokens: request.prompt_tokens + request.produced,
            output_tokens: request.output_tokens - request.produced,
            blocks: request.blocks.clone(),
        };
        if let Some(refused) = self.nodes[node].accept(work) {
            let frame = self.nodes[node].frame();
            let edge = self.requests[self.attempts[refused].request].edge;
            let way = self.one_way(edge, node);
            self.after(way, Event::Refused { attempt: refused, frame });
        }
        self.begin_next(node);
    }

    fn begin_next(&mut self, node: usize) {
        let Some(prefill) = self.nodes[node].prefill() else { return };
        self.tally.blocks += prefill.blocks as u64;
        self.tally.blocks_hit += prefill.blocks_hit as u64;
        let boot = self.nodes[node].boot;
        self.after(prefill.takes, Event::Prefilled { node, boot, attempt: prefill.attempt });
    }

    fn prefilled(&mut self, node: usize, boot: u64, attempt: usize) {
        if self.nodes[node].boot != boot {
            return;
        }
        if let Some(takes) = self.nodes[node].prefilled(attempt, self.now) {
            if self.attempts[attempt].held.is_none() {
                self.nodes[node].cancel(attempt);
            } else {
                self.after(takes, Event::Finished { node, boot, attempt });
                let way = self.one_way(self.requests[self.attempts[attempt].request].edge, node);
                let frame = self.nodes[node].frame();
                self.after(way, Event::Began { attempt, frame });
            }
        }
        self.begin_next(node);
    }

    fn finished(&mut self, node: usize, boot: u64, attempt: usize) {
        if self.nodes[node].boot != boot || !self.nodes[node].finished(attempt) {
            return;
        }
        let way = self.one_way(self.requests[self.attempts[attempt].request].edge, node);
        let frame = self.nodes[node].frame();
        self.after(way, Event::Ended { attempt, frame });
        self.begin_next(node);
    }
}

fn clock(now: Duration) -> Monotonic {
    Monotonic::default() + now
}

fn version() -> ModelVersion {
    ModelVersion::from_digest([7; 32])
}

/// How long an edge takes to notice that a stream or connection is dead.
const SILENCE_SEEN: Duration = Duration::from_secs(1);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
