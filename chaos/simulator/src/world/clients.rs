//! Requests, from their arrival at an edge to their end.

use super::{Event, Part, World};
use crate::arrivals::{self, Arrival};
use crate::plan::{Flood, Life, Process};
use fleet_model::FlowIndex;
use routing::round::Round;
use routing::{Cut, Outcome, Prefix, Ticket};
use scenario::observation::End;
use std::rc::Rc;
use std::time::Duration;
use types::Priority;

pub(crate) struct Request {
    pub(crate) tenant: usize,
    /// `None` through anycast.
    pub(crate) entrance: Option<usize>,
    pub(crate) arrived: Duration,
    pub(crate) first_token: Option<Duration>,
    /// When the client last got something.
    pub(crate) last_event: Duration,
    pub(crate) pause: Duration,
    pub(crate) pause_ended: Duration,
    pub(crate) end: Option<End>,
    pub(crate) prompt_tokens: u64,
    /// Tokens of the response that the client has received.
    pub(crate) produced: u64,
    pub(super) output_tokens: u64,
    pub(super) edge: usize,
    pub(super) class: Priority,
    pub(super) blocks: Rc<[u64]>,
    pub(super) prefix: Prefix,
    /// The attempt that carries the response.
    pub(super) stream: Option<usize>,
    /// The search for a node. It can run beside a stream that is silent.
    pub(super) round: Option<Round>,
    /// The attempts of that round that run now: two while a second one races the first.
    pub(super) running: Vec<usize>,
    /// Its place in the queue for resumes.
    pub(super) ticket: Option<Ticket>,
    /// Since when it waits for a replica.
    pub(super) held_since: Option<Duration>,
    pub(super) resumes: u32,
    pub(super) false_alarms: u32,
    /// Where its edge counts it. `None` until it is admitted.
    pub(super) flow: Option<FlowIndex>,
}

impl World<'_> {
    pub(super) fn schedule_next_arrival(&mut self) {
        let next = arrivals::next(self.plan, self.requests.len(), self.now, &mut self.load_rng);
        if let Some((wait, arrival)) = next {
            self.after(wait, Event::Arrives(arrival));
        }
    }

    pub(super) fn arrives(&mut self, arrival: Arrival) {
        if self.now <= self.load_ends {
            self.connect(arrival);
            self.schedule_next_arrival();
        }
    }

    pub(super) fn floods(&mut self, flood: Rc<Flood>) {
        if self.now < flood.until {
            let edge = self.rng.choice(&flood.edges).copied();
            let arrival = arrivals::chat(edge, flood.tenant, flood.output_tokens, &mut self.rng);
            self.connect(arrival);
            self.harmed(Part::Flood(flood.tenant));
            let wait = arrivals::wait(flood.per_second.into(), &mut self.rng);
            self.after(wait, Event::Floods(flood));
        }
    }

    fn connect(&mut self, arrival: Arrival) {
        let Arrival { edge: entrance, tenant, prompt_tokens, output_tokens, blocks } = arrival;
        let (number, edge) = (self.requests.len(), entrance.unwrap_or_else(|| self.anycast()));
        let settings = self.plan.settings;
        let class = if settings.classes { self.plan.tenants[tenant].priority } else { Priority::Standard };
        self.requests.push(Request {
            tenant,
            entrance: entrance.map(|edge| self.edges[edge].region),
            arrived: self.now,
            first_token: None,
            last_event: self.now,
            pause: Duration::ZERO,
            pause_ended: Duration::ZERO,
            end: None,
            prompt_tokens,
            produced: 0,
            output_tokens,
            edge,
            class,
            prefix: prefix_of(if settings.affinity { &blocks } else { &[] }),
            blocks,
            stream: None,
            round: None,
            running: Vec::new(),
            ticket: None,
            held_since: None,
            resumes: 0,
            false_alarms: 0,
            flow: None,
        });
        self.tally.second(self.now).arrived[class as usize] += 1;
        if self.edges[edge].life != Life::Up {
            self.harmed(Part::Process(Process::Edge(edge)));
        }
        if !self.accepts(edge) {
            return self.end(number, End::Lost("connection refused".to_owned()));
        }
        self.edges[edge].open.insert(number);
        self.happen(Event::Received(number));
    }

    /// An edge that is announced, in the region that is nearest to the first.
    fn anycast(&mut self) -> usize {
        let announced = |region| {
            self.plan.edges_of(region).filter(|edge| !self.edges[*edge].withdrawn.contains(&self.now))
        };
        let regions = (0..self.plan.regions.len()).filter(|region| announced(*region).next().is_some());
        let nearest = regions.min_by_key(|region| self.links[0][*region].latency);
        let edges = Vec::from_iter(nearest.into_iter().flat_map(announced));
        self.rng.choice(edges).unwrap_or(0)
    }

    pub(super) fn accepts(&self, edge: usize) -> bool {
        match self.edges[edge].life {
            Life::Up | Life::Paused => true,
            Life::Draining => self.now < self.edges[edge].since + NOTICE,
            Life::Down | Life::Powerless => false,
        }
    }

    pub(super) fn admitted(&mut self, number: usize) {
        let (now, request) = (self.clock(), &mut self.requests[number]);
        let edge = &mut self.edges[request.edge];
        let flow = edge.model.demand.flow(&self.flows[request.tenant]);
        edge.model.demand.arrive(flow);
        request.flow = Some(flow);
        if !edge.routes {
            return self.end(number, End::Served);
        }
        request.round = Some(edge.model.admit(request.prompt_tokens, now));
        self.schedule_deadline(number);
        self.try_next(number);
    }

    pub(super) fn fail(&mut self, number: usize, why: &'static str) {
        let Request { arrived, class, .. } = self.requests[number];
        self.tally.second(arrived).failed[class as usize] += 1;
        *self.tally.causes.entry(why).or_default() += 1;
        self.end(number, End::Error(why.to_owned()));
    }

    pub(super) fn shed(&mut self, number: usize) {
        let Request { arrived, class, .. } = self.requests[number];
        self.tally.second(arrived).shed[class as usize] += 1;
        self.end(number, End::Error("no capacity".to_owned()));
    }

    pub(super) fn end(&mut self, number: usize, end: End) {
        self.end_round(number);
        if let Some(stream) = self.requests[number].stream {
            self.close(stream, if end == End::Served { Outcome::Served } else { Outcome::Unknown });
        }
        let request = &mut self.requests[number];
        let edge = &mut self.edges[request.edge];
        edge.open.remove(&number);
        if let Some(flow) = request.flow {
            edge.model.demand.end(flow, end == End::Served);
        }
        (request.end, request.last_event) = (Some(end), self.now);
    }
}

/// Traces do not show where turns end, so each prompt is cut like one text. A block of a trace is two of an edge. Its first
/// block is the system prompt, and the second tells the conversation.
fn prefix_of(blocks: &[u64]) -> Prefix {
    let halves = 2 * blocks.len();
    let cut = |half: usize| Cut {
        key: 2 * blocks[(half - 1) / 2] + half as u64 % 2,
        permille: (half * 1000 / halves) as u64,
        ends_turn: false,
    };
    let cuts = Prefix::blocks_to_cut(halves).into_iter().map(cut).collect();
    Prefix { opening: blocks.get(1).copied().unwrap_or(0), cuts, ..Prefix::default() }
}

/// The default of `notice_seconds`, for which an edge that stops still accepts connections.
const NOTICE: Duration = Duration::from_secs(5);
