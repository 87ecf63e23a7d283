//! The way of a request: it may wait at its edge, is routed, may wait at its replica, and then holds a slot.

use super::World;
use crate::load::{Arrival, prefill_ms};
use crate::regions::{REGIONS, clock, region_of};
use fastrand::Rng;
use fleet_model::{FlowIndex, SimulatedRequest};
use routing::round::Round;
use routing::{InFlight, Outcome, Prefix};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use types::fleet::{Demand, Flow, Phase};
use types::intent::Deployment;
use types::{ModelVersion, NodeKey, Priority};

/// The open requests, by their number.
pub(super) struct Requests {
    pub(super) version: ModelVersion,
    /// What all of them count as in reports to the planner.
    kind: Flow,
    all: Vec<Request>,
    free: Vec<usize>,
    /// The requests that wait at each edge, the oldest first.
    held: [VecDeque<usize>; REGIONS.len()],
    /// The requests that wait for a slot, by replica.
    queues: BTreeMap<NodeKey, VecDeque<usize>>,
    events: BinaryHeap<Reverse<(u32, Event, usize)>>,
    rng: Rng,
}

struct Request {
    arrival: Arrival,
    flow: FlowIndex,
    round: Round,
    attempt: Option<(NodeKey, InFlight)>,
    /// When it last got a slot.
    began_ms: u32,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    FirstToken,
    End,
}

impl Requests {
    pub(super) fn new(deployment: &Deployment) -> Self {
        Self {
            version: deployment.served_version(),
            kind: fleet_model::flow(deployment.model.clone(), None, Priority::Standard),
            all: Vec::new(),
            free: Vec::new(),
            held: Default::default(),
            queues: BTreeMap::new(),
            events: BinaryHeap::new(),
            rng: Rng::with_seed(0),
        }
    }
}

impl World {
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
        let at = usize::from(arrival.region);
        let edge = &mut self.edges[at];
        let flow = edge.demand.flow(&self.requests.kind);
        edge.demand.arrive(flow);
        let round = edge.admit(arrival.prompt_tokens.into(), clock(self.now_ms));
        let request = Request { arrival, flow, round, attempt: None, began_ms: 0 };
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
        (edge.key.clone(), Arc::new(edge.demand.report(held, self.now_ms.into())))
    }

    /// Routes the requests that wait at an edge, until one has to wait on.
    pub(super) fn release(&mut self, at: usize) {
        let now = clock(self.now_ms);
        while let Some(&number) = self.requests.held[at].front() {
            let edge = &mut self.edges[at];
            let Request { arrival, round, attempt, .. } = &mut self.requests.all[number];
            let request = SimulatedRequest {
                table: &self.table,
                version: self.requests.version,
                regions: None,
                priority: Priority::Standard,
                prefix: &Prefix::default(),
                hold: Some(Duration::from_secs(self.settings.scaling.hold_seconds.into())),
            };
            let routed = edge.choose(request, round, now, self.requests.rng.u64(..));
            let replica = routed.as_ref().ok().and_then(|choice| self.fleet.replica_mut(&choice.node));
            let hold = match &routed {
                // An attempt at a replica that is down fails, and is repeated.
                Ok(_) => request.hold,
                Err(refused) => request.hold_after(refused, round),
            };
            let waited = Duration::from_millis((self.now_ms - arrival.at_ms).into());
            match (routed, replica.filter(|replica| replica.phase == Phase::Serving)) {
                (Ok(choice), Some(replica)) => {
                    let in_flight = edge.send(round, &choice, now);
                    *attempt = Some((choice.node, in_flight));
                    if replica.load.running < self.settings.slots {
                        replica.load.running += 1;
                        self.begin(number);
                    } else {
                        replica.load.queued += 1;
                        self.requests.queues.entry(replica.key.clone()).or_default().push_back(number);
                    }
                }
                _ if hold.is_some_and(|hold| waited < hold) => return,
                _ => self.close(number, None),
            }
            self.requests.held[at].pop_front();
        }
    }

    /// The requests at its replicas begin again elsewhere, and so are late.
    pub(super) fn lose(&mut self, region: usize) {
        for (number, request) in self.requests.all.iter_mut().enumerate() {
            let attempt = request.attempt.take_if(|(key, _)| region_of(key) == region);
            let Some((key, in_flight)) = attempt else { continue };
            let at = usize::from(request.arrival.region);
            let edge = &mut self.edges[at];
            edge.health.end(&key, in_flight, Outcome::Failed, clock(self.now_ms));
            request.round = edge.admit(request.arrival.prompt_tokens.into(), clock(self.now_ms));
            self.requests.held[at].push_front(number);
        }
        self.requests.events.retain(|Reverse((.., number))| self.requests.all[*number].attempt.is_some());
        self.requests.queues.retain(|key, _| region_of(key) != region);
        for (_, agent) in self.fleet.agents.iter_mut().filter(|(key, _)| region_of(key) == region) {
            agent.is_down = true;
        }
    }

    fn begin(&mut self, number: usize) {
        let request = &mut self.requests.all[number];
        request.began_ms = self.now_ms;
        let first_ms = self.now_ms + prefill_ms(request.arrival.prompt_tokens);
        self.requests.events.push(Reverse((first_ms, Event::FirstToken, number)));
    }

    fn first_token(&mut self, number: usize) {
        let Request { arrival, attempt: Some((key, in_flight)), began_ms, .. } =
            &mut self.requests.all[number]
        else {
            return;
        };
        let after = Duration::from_millis((self.now_ms - arrival.at_ms).into());
        self.edges[usize::from(arrival.region)].health.response_begun(
            key,
            in_flight,
            after,
            clock(self.now_ms),
        );
        self.requests.events.push(Reverse((
            (*began_ms + arrival.work_ms).max(self.now_ms),
            Event::End,
            number,
        )));
    }

    fn end(&mut self, number: usize) {
        let request = &mut self.requests.all[number];
        let (at, Some((key, in_flight))) = (usize::from(request.arrival.region), request.attempt.take())
        else {
            return;
        };
        self.edges[at].health.end(&key, in_flight, Outcome::Served, clock(self.now_ms));
        let replica = self.fleet.replica_mut(&key).expect("a replica is removed only after it has drained");
        match self.requests.queues.get_mut(&key).and_then(VecDeque::pop_front) {
            Some(next) => {
                replica.load.queued -= 1;
                self.begin(next);
            }
            None => replica.load.running -= 1,
        }
        self.close(number, Some(region_of(&key)));
        self.release(at);
    }

    fn close(&mut self, number: usize, served_in: Option<usize>) {
        let Request { arrival, flow, began_ms, .. } = &self.requests.all[number];
        self.tally.request(arrival, served_in, began_ms.saturating_sub(arrival.at_ms));
        self.edges[usize::from(arrival.region)].demand.end(*flow, served_in.is_some());
        self.requests.free.push(number);
    }
}
