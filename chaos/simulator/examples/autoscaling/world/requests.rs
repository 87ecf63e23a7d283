//! The way of a request: it may wait at its edge, is routed, may wait at its replica, and then holds a slot.

use super::World;
use crate::load::{Arrival, prefill_ms};
use crate::regions::{clock, region_of};
use fastrand::Rng;
use routing::{Family, InFlight, NoRoute, Outcome, Prefix, Purpose, RouteRequest, route};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::time::Duration;
use types::fleet::Phase;
use types::{ModelVersion, NodeKey, Priority};

/// The open requests, by their number.
pub(super) struct Requests {
    pub(super) version: ModelVersion,
    all: Vec<Request>,
    free: Vec<usize>,
    /// The requests that wait for a slot, by replica.
    queues: BTreeMap<NodeKey, VecDeque<usize>>,
    events: BinaryHeap<Reverse<(u32, Event, usize)>>,
    rng: Rng,
}

struct Request {
    arrival: Arrival,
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
    pub(super) fn new(version: ModelVersion) -> Self {
        let (all, free, queues, events) = Default::default();
        Self { version, all, free, queues, events, rng: Rng::with_seed(0) }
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
        let (request, at) = (Request { arrival, attempt: None, began_ms: 0 }, usize::from(arrival.region));
        let number = self.requests.free.pop().unwrap_or(self.requests.all.len());
        match self.requests.all.get_mut(number) {
            Some(place) => *place = request,
            None => self.requests.all.push(request),
        }
        let edge = &mut self.edges[at];
        (edge.flow.arrived, edge.flow.open) = (edge.flow.arrived + 1, edge.flow.open + 1);
        edge.held.push_back(number);
        if edge.held.len() == 1 {
            self.release(at);
        }
    }

    /// Routes the requests that wait at an edge, until one has to wait on.
    pub(super) fn release(&mut self, at: usize) {
        while let Some(&number) = self.edges[at].held.front() {
            let (edge, arrival, now) =
                (&mut self.edges[at], self.requests.all[number].arrival, clock(self.now_ms));
            let request = RouteRequest {
                version: self.requests.version,
                regions: None,
                priority: Priority::Standard,
                prompt_tokens: arrival.prompt_tokens.into(),
                prefix: &Prefix::default(),
                tried: &[],
                purpose: Purpose::First,
                family: Family::Agents,
            };
            let routed = route(
                &self.table,
                &mut edge.health,
                &edge.key.region,
                request,
                now,
                self.requests.rng.u64(..),
            );
            let replica = routed.as_ref().ok().and_then(|choice| self.fleet.replica_mut(&choice.node));
            let may_wait = self.now_ms - arrival.at_ms < self.settings.scaling.hold_seconds * 1000;
            // An attempt at a replica that is down fails, and is repeated.
            match (routed, replica.filter(|replica| replica.phase == Phase::Serving)) {
                (Ok(choice), Some(replica)) => {
                    let in_flight = edge.health.begin(&choice.node, choice.cost, now);
                    self.requests.all[number].attempt = Some((choice.node, in_flight));
                    if replica.load.running < self.settings.slots {
                        replica.load.running += 1;
                        self.begin(number);
                    } else {
                        replica.load.queued += 1;
                        self.requests.queues.entry(replica.key.clone()).or_default().push_back(number);
                    }
                }
                (Err(NoRoute::Shed { .. }), _) => self.close(number, None),
                _ if may_wait => return,
                _ => self.close(number, None),
            }
            self.edges[at].held.pop_front();
        }
    }

    /// The requests at its replicas begin again elsewhere, and so are late.
    pub(super) fn lose(&mut self, region: usize) {
        for (number, request) in self.requests.all.iter_mut().enumerate() {
            let attempt = request.attempt.take_if(|(key, _)| region_of(key) == region);
            let Some((key, in_flight)) = attempt else { continue };
            let edge = &mut self.edges[usize::from(request.arrival.region)];
            edge.health.end(&key, in_flight, Outcome::Failed, clock(self.now_ms));
            edge.held.push_front(number);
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
        let Request { arrival, attempt: Some((key, in_flight)), began_ms } = &mut self.requests.all[number]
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
        self.edges[at].flow.served += 1;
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
        let Request { arrival, began_ms, .. } = &self.requests.all[number];
        self.tally.request(arrival, served_in, began_ms.saturating_sub(arrival.at_ms));
        self.edges[usize::from(arrival.region)].flow.open -= 1;
        self.requests.free.push(number);
    }
}
