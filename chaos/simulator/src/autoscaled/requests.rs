//! The way of a request: it may wait at its edge, is routed, may wait at its replica, and then holds a slot.

use super::engine::Engine;
use super::tally::Served;
use super::{Arrival, World, clock};
use fastrand::Rng;
use fleet_model::{FlowIndex, SimulatedRequest, name};
use routing::results::{RequestResult, Times};
use routing::round::Round;
use routing::{Choice, InFlight, Outcome, Prefix};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use types::attainment::TimedRequest;
use types::fleet::{Demand, Flow, Occupancy, Phase};
use types::intent::Deployment;
use types::{ModelVersion, NodeKey, Priority, RegionName, TenantName};

/// The open requests, by their number.
pub(super) struct Requests {
    pub(super) version: ModelVersion,
    /// What all of them count as in reports to the planner.
    kind: Flow,
    tenant: TenantName,
    /// Only with targets or kinds of hardware does the planner need their times.
    are_timed: bool,
    all: Vec<Request>,
    free: Vec<usize>,
    /// The requests that wait at each edge, the oldest first.
    held: Vec<VecDeque<usize>>,
    engines: BTreeMap<NodeKey, Engine>,
    events: BinaryHeap<Reverse<(u32, Event, usize)>>,
    rng: Rng,
}

struct Request {
    arrival: Arrival,
    flow: FlowIndex,
    round: Round,
    attempt: Option<(NodeKey, InFlight)>,
    /// When it was last sent, got a slot, and got its first token.
    sent_ms: u32,
    began_ms: u32,
    first_token_ms: u32,
    /// What its edge knew of its replica's load at the first token.
    running: f64,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    FirstToken,
    /// It is void if the load of the engine has changed since.
    End,
}

impl Requests {
    pub(super) fn new(deployment: &Deployment, edges: usize) -> Self {
        Self {
            version: deployment.served_version(),
            kind: fleet_model::flow(deployment.model.clone(), None, Priority::Standard),
            tenant: name("all"),
            are_timed: deployment.scaling.is_some_and(|it| it.targets.is_some())
                || !deployment.hardware.is_empty(),
            all: Vec::new(),
            free: Vec::new(),
            held: vec![VecDeque::new(); edges],
            engines: BTreeMap::new(),
            events: BinaryHeap::new(),
            rng: Rng::with_seed(0),
        }
    }

    pub(super) fn forget(&mut self, replica: &NodeKey) {
        self.engines.remove(replica);
    }
}

impl World {
    /// The nodes of a region die. The requests at its replicas begin again elsewhere, and so are late.
    pub fn lose(&mut self, region: &RegionName) {
        for (number, request) in self.requests.all.iter_mut().enumerate() {
            let attempt = request.attempt.take_if(|(key, _)| key.region == *region);
            let Some((key, in_flight)) = attempt else { continue };
            let at = usize::from(request.arrival.edge);
            let edge = &mut self.edges[at];
            edge.health.end(&key, in_flight, Outcome::Failed, clock(self.now_ms));
            request.round = edge.admit(request.arrival.prompt_tokens.into(), clock(self.now_ms));
            self.requests.held[at].push_front(number);
        }
        self.requests.events.retain(|Reverse((.., number))| self.requests.all[*number].attempt.is_some());
        self.requests.engines.retain(|key, _| key.region != *region);
        for (_, agent) in self.scene.fleet.agents.iter_mut().filter(|(key, _)| key.region == *region) {
            agent.is_down = true;
        }
    }

    pub(super) fn run_until(&mut self, end_ms: u32) {
        while self.requests.events.peek().is_some_and(|Reverse(next)| next.0 <= end_ms) {
            let Some(Reverse((at_ms, event, number))) = self.requests.events.pop() else { break };
            self.now_ms = at_ms;
            match event {
                Event::FirstToken => self.first_token(number),
                Event::End => self.end(number),
            }
        }
        self.now_ms = end_ms;
    }

    pub(super) fn arrive(&mut self, arrival: Arrival) {
        let at = usize::from(arrival.edge);
        let edge = &mut self.edges[at];
        let flow = edge.demand.flow(&self.requests.kind);
        edge.demand.arrive(flow);
        let round = edge.admit(arrival.prompt_tokens.into(), clock(self.now_ms));
        let request = Request {
            arrival,
            flow,
            round,
            attempt: None,
            sent_ms: 0,
            began_ms: 0,
            first_token_ms: 0,
            running: 0.0,
        };
        let number = self.requests.free.pop().unwrap_or(self.requests.all.len());
        match self.requests.all.get_mut(number) {
            Some(place) => *place = request,
            None => self.requests.all.push(request),
        }
        self.requests.held[at].push_back(number);
        if self.requests.held[at].len() == 1 {
            self.release(at);
        }
    }

    pub(super) fn report(&mut self, at: usize) -> (NodeKey, Arc<Demand>) {
        let edge = &mut self.edges[at];
        let held = self.requests.held[at].iter().map(|number| self.requests.all[*number].flow);
        let mut demand = edge.demand.report(held, self.now_ms.into());
        demand.results = edge.health.results(clock(self.now_ms));
        (edge.key.clone(), Arc::new(demand))
    }

    /// Routes the requests that wait at an edge, until one has to wait on.
    pub(super) fn release(&mut self, at: usize) {
        let hold_seconds = self.scene.deployment.scaling.map_or(0, |scaling| scaling.hold_seconds);
        while let Some(&number) = self.requests.held[at].front() {
            let Request { arrival, round, .. } = &self.requests.all[number];
            let request = SimulatedRequest {
                table: &self.table,
                version: self.requests.version,
                regions: None,
                priority: Priority::Standard,
                prefix: &Prefix::default(),
                hold: Some(Duration::from_secs(hold_seconds.into())),
            };
            let routed = self.edges[at].choose(request, round, clock(self.now_ms), self.requests.rng.u64(..));
            let hold = match &routed {
                // An attempt at a replica that is down fails, and is repeated.
                Ok(_) => request.hold,
                Err(refused) => request.hold_after(refused, round),
            };
            let waited = Duration::from_millis((self.now_ms - arrival.at_ms).into());
            let serves = |key| self.scene.fleet.replica(key).is_some_and(|it| it.phase == Phase::Serving);
            match routed {
                Ok(ref choice) if serves(&choice.node) => self.send(number, choice),
                _ if hold.is_some_and(|hold| waited < hold) => return,
                _ => self.close(number, None),
            }
            self.requests.held[at].pop_front();
        }
    }

    fn send(&mut self, number: usize, choice: &Choice) {
        let key = &choice.node;
        let request = &mut self.requests.all[number];
        let edge = &mut self.edges[usize::from(request.arrival.edge)];
        request.attempt = Some((key.clone(), edge.send(&mut request.round, choice, clock(self.now_ms))));
        request.sent_ms = self.now_ms;
        if !self.requests.engines.contains_key(key) {
            self.requests.engines.insert(key.clone(), self.new_engine(key));
        }
        self.requests.engines.entry(key.clone()).and_modify(|engine| engine.queue.push_back(number));
        self.schedule(key);
    }

    fn new_engine(&self, key: &NodeKey) -> Engine {
        let found =
            self.scene.store.pools().find_map(|pool| Some((pool, pool.spec(pool.replica_named(key)?)?)));
        let (pool, spec) = found.expect("a replica that serves is in a pool");
        let speed = pool.hardware.as_ref().and_then(|kind| self.scene.speeds.get(kind));
        Engine::new(*speed.unwrap_or(&self.scene.speed), spec.engine.slots)
    }

    /// Fills the free slots of an engine whose load has changed, and finds its next end.
    fn schedule(&mut self, key: &NodeKey) {
        let Requests { engines, all, events, .. } = &mut self.requests;
        let Some(engine) = engines.get_mut(key) else { return };
        while engine.running < engine.slots
            && let Some(number) = engine.queue.pop_front()
        {
            all[number].began_ms = self.now_ms;
            let first_ms = engine.begin(all[number].arrival.prompt_tokens, self.now_ms);
            events.push(Reverse((first_ms, Event::FirstToken, number)));
        }
        events.extend(next_end(engine));
        if let Some(replica) = self.scene.fleet.replica_mut(key) {
            replica.load = Occupancy { running: engine.running, queued: engine.queue.len() as u32 };
        }
    }

    fn first_token(&mut self, number: usize) {
        let now = clock(self.now_ms);
        let request = &mut self.requests.all[number];
        let Some((key, in_flight)) = &mut request.attempt else { return };
        let health = &mut self.edges[usize::from(request.arrival.edge)].health;
        let after = Duration::from_millis((self.now_ms - request.arrival.at_ms).into());
        health.response_begun(key, in_flight, after, now);
        request.first_token_ms = self.now_ms;
        request.running = health.node(key).map_or(0, |node| node.running(self.requests.version, now)) as f64;
        let Some(engine) = self.requests.engines.get_mut(key) else { return };
        engine.generate(number, request.arrival.output_tokens, self.now_ms);
        self.requests.events.extend(next_end(engine));
    }

    fn end(&mut self, number: usize) {
        let Requests { all, engines, .. } = &mut self.requests;
        let is_due = |(key, _): &mut (NodeKey, InFlight)| {
            engines.get(key).and_then(Engine::next_end) == Some((self.now_ms, number))
        };
        let Some((key, in_flight)) = all[number].attempt.take_if(is_due) else { return };
        engines.entry(key.clone()).and_modify(|engine| engine.end(self.now_ms));
        let Request { arrival, began_ms, first_token_ms, .. } = all[number];
        let at = usize::from(arrival.edge);
        let each_token =
            Duration::from_millis((self.now_ms - first_token_ms).into()) / arrival.output_tokens.max(1);
        let each_token = (arrival.output_tokens >= TIMED_TOKENS_MIN).then_some(each_token);
        if self.requests.are_timed {
            self.report_times(number, &key, each_token);
        }
        self.edges[at].health.end(&key, in_flight, Outcome::Served, clock(self.now_ms));
        self.schedule(&key);
        let served = Served {
            is_remote: key.region != self.edges[at].key.region,
            waited_ms: began_ms - arrival.at_ms,
            first_token_ms: first_token_ms - arrival.at_ms,
            each_token,
        };
        self.close(number, Some(served));
        self.release(at);
    }

    /// As `edge/src/steps/attempts/lease.rs` does.
    fn report_times(&mut self, number: usize, key: &NodeKey, each_token: Option<Duration>) {
        let now = clock(self.now_ms);
        let Requests { version, tenant, all, .. } = &self.requests;
        let Request { arrival, sent_ms, first_token_ms, running, .. } = all[number];
        let health = &mut self.edges[usize::from(arrival.edge)].health;
        let running = running.midpoint(health.node(key).map_or(0, |node| node.running(*version, now)) as f64);
        let first_token = Duration::from_millis((first_token_ms - sent_ms).into());
        health.note_result(
            key,
            RequestResult::Completed(Times { running, first_token: Some(first_token), each_token }),
            now,
        );
        let request =
            TimedRequest { tenant, prompt_tokens: arrival.prompt_tokens, running, first_token, each_token };
        health.note_attainment(key, *version, request, now);
    }

    fn close(&mut self, number: usize, served: Option<Served>) {
        let Request { arrival, flow, .. } = self.requests.all[number];
        let work_ms = self.scene.speed.alone_ms(arrival.prompt_tokens, arrival.output_tokens);
        self.tally.minute(arrival.at_ms).count(work_ms, served, self.scene.targets);
        self.edges[usize::from(arrival.edge)].demand.end(flow, served.is_some());
        self.requests.free.push(number);
    }
}

fn next_end(engine: &Engine) -> Option<Reverse<(u32, Event, usize)>> {
    engine.next_end().map(|(at_ms, number)| Reverse((at_ms, Event::End, number)))
}

/// Edges do not time the tokens of a shorter response.
const TIMED_TOKENS_MIN: u32 = 8;
