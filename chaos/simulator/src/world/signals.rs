//! What edges learn about nodes beside the responses to requests. As in `edge/src/process/probe.rs`, each edge probes the nodes that
//! routing wants watched. As in `control-plane/src/signal.rs`, it gets reports and a briefing from its voter each second.

use super::control::MODEL;
use super::{Event, Part, SECOND, World, version};
use crate::name;
use crate::plan::{Life, Process};
use planner::Briefings;
use routing::NodeHealth;
use std::sync::Arc;
use std::time::Duration;
use types::briefing::{Shared, WATCHED_WHOLE_MAX};
use types::fleet::Demand;
use types::{LoadFrame, Priority};

#[derive(Clone, Copy)]
pub(super) struct Report {
    frame: LoadFrame,
    made: Duration,
    voter: usize,
}

impl World<'_> {
    /// Begins to probe the nodes that an edge has begun to watch, each within `spread`.
    pub(super) fn follow_watch(&mut self, edge: usize, spread: Duration) {
        let Some(watched) = self.edges[edge].model.health.take_watched() else { return };
        self.edges[edge].watched = watched.iter().map(|key| self.numbers[key]).collect();
        for node in self.edges[edge].watched.clone() {
            if self.probing.insert((edge, node)) {
                let first = spread.mul_f64(self.rng.f64());
                self.after(first, Event::Probes { edge, node });
            }
        }
    }

    pub(super) fn probe(&mut self, edge: usize, node: usize) {
        if !self.edges[edge].watched.contains(&node) {
            self.probing.remove(&(edge, node));
            return;
        }
        let next = match self.life(Process::Edge(edge)) {
            Life::Down | Life::Powerless => SECOND,
            _ => self.send_probe(edge, node),
        };
        self.after(next, Event::Probes { edge, node });
    }

    /// Returns the time until the next one.
    fn send_probe(&mut self, edge: usize, node: usize) -> Duration {
        *self.tally.work.probes.entry(edge).or_default() += 1;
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
        // An edge decides that once it has the response, so here it is a probe behind.
        let interval = self.edges[edge].model.health.probe_interval(&self.nodes[node].key, self.clock());
        if life == Life::Down || self.resets(here, there) {
            self.after(rtt, Event::ProbeMissed { edge, node });
            return rtt.max(interval);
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
        rtt.max(interval)
    }

    pub(super) fn probe_answered(&mut self, edge: usize, node: usize, frame: LoadFrame, rtt: Duration) {
        let now = self.clock();
        self.edges[edge].model.health.probe_answered(&self.nodes[node].key, &[(version(), frame)], rtt, now);
    }

    pub(super) fn probe_missed(&mut self, edge: usize, node: usize) {
        let (now, health, key) = (self.clock(), &mut self.edges[edge].model.health, &self.nodes[node].key);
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
        self.edges[edge].model.health.tend(now);
        self.follow_watch(edge, Duration::ZERO);
        let is_listening = !self.signals_stopped && self.life(Process::Edge(edge)) != Life::Down;
        let Some(own) = self.voter_for(region).filter(|_| is_listening) else { return };
        let is_told = |at: &usize| *at == region || self.plan.regions[*at].nodes <= WATCHED_WHOLE_MAX;
        let told = (0..self.plan.regions.len()).filter(is_told).flat_map(|at| self.plan.nodes_of(at));
        for node in Vec::from_iter(told) {
            let Some(Report { frame, made, voter }) = self.reports[node] else { continue };
            let age = self.now - made + self.links[voter][own].latency + self.links[own][region].latency;
            if age <= REPORT_AGE_MAX && self.connects(voter, own) {
                self.tally.work.reports_delivered += 1;
                self.edges[edge].model.health.reported(
                    &self.nodes[node].key,
                    &[(version(), frame)],
                    age,
                    now,
                );
            }
        }
        let edge = &mut self.edges[edge];
        let briefing = self.briefings.for_edge(&edge.model.key);
        self.tally.work.reports_delivered += briefing.loads.len() as u64;
        edge.model.health.briefed(&briefing, &edge.table, now);
    }

    /// Voters hear from every edge that reaches one of them.
    pub(super) fn brief(&mut self) {
        let (now, mut reports) = (self.clock(), Vec::new());
        let has_voter = Vec::from_iter((0..self.plan.regions.len()).map(|at| self.voter_for(at).is_some()));
        for edge in self.edges.iter_mut().filter(|it| it.life == Life::Up && has_voter[it.region]) {
            let shared =
                Some(Shared { loads: edge.model.health.home_loads(&edge.table, now), ..Shared::default() });
            let flows = vec![fleet_model::flow(name(MODEL), None, Priority::Standard)];
            reports.push((
                edge.model.key.clone(),
                Arc::new(Demand { flows, shared, ..Demand::default() }),
                Duration::ZERO,
            ));
        }
        self.briefings = Briefings::new(reports);
    }
}

const MISS_TIMEOUT: Duration = Duration::from_millis(400);
const MISS_TIMEOUT_MAX: Duration = Duration::from_secs(2);
const REPORT_AGE_MAX: Duration = Duration::from_secs(5);
