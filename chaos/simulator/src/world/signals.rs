//! What edges learn about nodes beside the responses to requests. As in `edge/src/probe.rs`, each edge probes each node.
//! As in `control-plane/src/signal.rs`, each edge also gets the report of each node from its voter, once a second.

use super::{Event, Part, SECOND, World, version};
use crate::plan::{Life, Process};
use routing::NodeHealth;
use std::time::Duration;
use types::LoadFrame;

#[derive(Clone, Copy)]
pub(super) struct Report {
    frame: LoadFrame,
    made: Duration,
    voter: usize,
}

impl World<'_> {
    pub(super) fn probe(&mut self, edge: usize, node: usize) {
        let next = match self.life(Process::Edge(edge)) {
            Life::Down | Life::Powerless => SECOND,
            _ => self.send_probe(edge, node),
        };
        self.after(next, Event::Probes { edge, node });
    }

    /// Returns the time until the next one.
    fn send_probe(&mut self, edge: usize, node: usize) -> Duration {
        self.tally.work.probes += 1;
        let (here, there) = (self.edges[edge].region, self.nodes[node].region);
        let life = self.life(Process::Node(node));
        if self.nodes[node].life != Life::Up {
            self.harmed(Part::Process(Process::Node(node)));
        }
        if self.now < self.nodes[node].ready_at || matches!(life, Life::Down | Life::Powerless) {
            self.harmed(Part::Engine(node));
        }
        if !self.connects(here, there) {
            self.harmed(Part::Link(here, there));
            self.harmed(Part::Link(there, here));
        }
        if self.signals_stopped || self.is_cut(here, there) || matches!(life, Life::Paused | Life::Powerless)
        {
            self.after(MISS_TIMEOUT, Event::ProbeMissed { edge, node });
            return MISS_TIMEOUT;
        }
        let rtt = self.travel(here, there, 1) + self.travel(there, here, 1);
        if life == Life::Down || self.resets(here, there) {
            self.after(rtt, Event::ProbeMissed { edge, node });
            return rtt.max(INTERVAL_UNTIL_SERVING);
        }
        // The edge has learned what is usual on this link. A probe counts as missed each time that twice that passes.
        let one_way =
            |from: usize, to: usize| self.links[from][to].latency + self.links[from][to].state.delay;
        let miss_timeout =
            (2 * (one_way(here, there) + one_way(there, here))).clamp(MISS_TIMEOUT, MISS_TIMEOUT_MAX);
        for late in (1..).map(|times| miss_timeout * times).take_while(|late| *late < rtt) {
            self.after(late, Event::ProbeMissed { edge, node });
        }
        let frame = self.nodes[node].frame(self.now);
        self.after(rtt, Event::ProbeAnswered { edge, node, frame, rtt });
        let is_in_use = self.edges[edge].attempts.range((node, 0)..(node + 1, 0)).next().is_some();
        rtt.max(match (frame.replicas, is_in_use) {
            (0, _) => INTERVAL_UNTIL_SERVING,
            (_, true) => INTERVAL_IN_USE,
            (_, false) => SECOND,
        })
    }

    pub(super) fn probe_answered(&mut self, edge: usize, node: usize, frame: LoadFrame, rtt: Duration) {
        let now = self.clock();
        self.edges[edge].health.probe_answered(&self.nodes[node].key, &[(version(), frame)], rtt, now);
    }

    pub(super) fn probe_missed(&mut self, edge: usize, node: usize) {
        let (now, health, key) = (self.clock(), &mut self.edges[edge].health, &self.nodes[node].key);
        health.probe_missed(key, now);
        if health.node(key).is_some_and(NodeHealth::is_down) {
            self.leave(edge, node);
        }
    }

    pub(super) fn report(&mut self, node: usize) {
        self.after(SECOND, Event::Reports(node));
        if matches!(self.life(Process::Node(node)), Life::Up | Life::Draining)
            && let Some(voter) = self.voter_for(self.nodes[node].region)
        {
            self.reports[node] =
                Some(Report { frame: self.nodes[node].frame(self.now), made: self.now, voter });
        }
    }

    pub(super) fn snapshot(&mut self, edge: usize) {
        self.after(SECOND, Event::Snapshot(edge));
        let (region, now) = (self.edges[edge].region, self.clock());
        if self.voters.get(region).is_some_and(|voter| voter.life != Life::Up) {
            self.harmed(Part::Process(Process::Voter(region)));
        }
        let is_listening = !self.signals_stopped && self.life(Process::Edge(edge)) != Life::Down;
        let Some(own) = self.voter_for(region).filter(|_| is_listening) else { return };
        for node in 0..self.nodes.len() {
            let Some(Report { frame, made, voter }) = self.reports[node] else { continue };
            let age = self.now - made + self.links[voter][own].latency + self.links[own][region].latency;
            if age <= REPORT_AGE_MAX && self.connects(voter, own) {
                self.tally.work.reports_delivered += 1;
                self.edges[edge].health.reported(&self.nodes[node].key, &[(version(), frame)], age, now);
            }
        }
    }
}

const INTERVAL_IN_USE: Duration = Duration::from_millis(500);
const INTERVAL_UNTIL_SERVING: Duration = Duration::from_millis(250);
const MISS_TIMEOUT: Duration = Duration::from_millis(400);
const MISS_TIMEOUT_MAX: Duration = Duration::from_secs(2);
const REPORT_AGE_MAX: Duration = Duration::from_secs(5);
