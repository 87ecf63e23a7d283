//! Faults and their ends.

use super::allocators::Voter;
use super::limits::Credit;
use super::{ENGINE_START, Event, World};
use crate::plan::{Fault, Life, Process};
use routing::NodeHealth;
use scenario::observation::End;
use std::time::Duration;
use types::fleet::Occupancy;

/// What a fault can hit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Part {
    Process(Process),
    /// The engines of a node.
    Engine(usize),
    Link(usize, usize),
    /// The cloud of a region.
    Cloud(usize),
    /// A flood of requests from one tenant.
    Flood(usize),
}

impl World<'_> {
    pub(crate) fn apply(&mut self, fault: Fault) {
        match fault {
            Fault::Becomes(process, life) => self.becomes(process, life),
            Fault::EngineDies(node) => self.kill_engines(node),
            Fault::EngineHangs(node) => self.nodes[node].hangs = true,
            Fault::Speed { node, percent } => self.nodes[node].speed_percent = percent,
            Fault::Misbehaves { node, how } => self.nodes[node].misbehaves = how,
            Fault::Link { from, to, state } => self.set_link(from, to, state),
            Fault::SignalsStop => self.signals_stopped = true,
            Fault::Drained { region, is_drained } => self.drain(region, is_drained),
            Fault::NoCapacity { region, is_exhausted } => {
                self.scaling.exhaust(&self.plan.regions[region].name, is_exhausted);
            }
            Fault::Flood(flood) => self.floods(flood),
        }
    }

    pub(super) fn harmed(&mut self, part: Part) {
        *self.harm.entry(part).or_default() += 1;
    }

    /// A process that has drained is down.
    pub(crate) fn life(&self, process: Process) -> Life {
        let (life, is_done) = match process {
            Process::Voter(voter) => (self.voters[voter].life, true),
            Process::Node(node) => (self.nodes[node].life, self.nodes[node].load() == Occupancy::default()),
            Process::Edge(edge) => {
                (self.edges[edge].life, self.edges[edge].open.is_empty() && !self.accepts(edge))
            }
        };
        if life == Life::Draining && is_done { Life::Down } else { life }
    }

    /// There is a leader, all engines have started, and no edge finds a node down.
    pub(crate) fn is_healthy(&self) -> bool {
        let sees_all = |edge: &super::Edge| {
            !self.nodes.iter().any(|node| edge.model.health.node(&node.key).is_some_and(NodeHealth::is_down))
        };
        self.leader.is_some()
            && self.nodes.iter().all(|node| node.ready_at <= self.now)
            && self.edges.iter().all(sees_all)
    }

    fn becomes(&mut self, process: Process, life: Life) {
        let life =
            if life == Life::Draining && !self.plan.settings.graceful_stop { Life::Down } else { life };
        let starts = life == Life::Up && matches!(self.life(process), Life::Down | Life::Powerless);
        match process {
            Process::Edge(edge) => self.edge_becomes(edge, life, starts),
            Process::Node(node) => self.node_becomes(node, life, starts),
            Process::Voter(voter) if starts => self.voters[voter] = Voter::new(self.plan, voter, self.now),
            Process::Voter(voter) => {
                self.voters[voter].life = life;
                if self.life(process) == Life::Down {
                    self.voter_died(voter);
                }
            }
        }
        if life == Life::Paused {
            self.deferred.entry(process).or_default();
        } else if let Some(mut deferred) = self.deferred.remove(&process) {
            // A process that continues reads what has arrived before it looks at its timers.
            deferred
                .sort_by_key(|event| !matches!(event, Event::Delivered { .. } | Event::ProbeAnswered { .. }));
            deferred.into_iter().for_each(|event| self.happen(event));
        }
    }

    fn edge_becomes(&mut self, at: usize, life: Life, starts: bool) {
        if life != Life::Up {
            *self.harm.entry(Part::Process(Process::Edge(at))).or_default() +=
                self.edges[at].open.len() as u64;
        }
        if matches!(life, Life::Down | Life::Powerless) {
            self.edges[at].credit = Credit::new(Some(&self.edges[at].credit));
            for request in self.edges[at].open.clone() {
                self.end(request, End::Lost("connection reset".to_owned()));
            }
        }
        if starts {
            self.edges[at] = self.start_edge(at, self.edges[at].region);
        }
        let (edge, now) = (&mut self.edges[at], self.now);
        (edge.life, edge.since) = (life, now);
        if life == Life::Up {
            edge.withdrawn.end = now + ANNOUNCED_AFTER;
        } else {
            let from = if edge.withdrawn.contains(&now) { now } else { now + WITHDRAWN_AFTER };
            edge.withdrawn = from..Duration::MAX;
        }
    }

    fn node_becomes(&mut self, at: usize, life: Life, starts: bool) {
        let before = std::mem::replace(&mut self.nodes[at].life, life);
        match life {
            Life::Down => self.kill_engines(at),
            Life::Powerless => drop(self.nodes[at].lose_work()),
            _ if starts => {
                (self.nodes[at].boot, self.nodes[at].ready_at) =
                    (self.nodes[at].boot + 1, self.now + ENGINE_START);
            }
            _ => {}
        }
        // The host has forgotten its connections.
        if before == Life::Powerless {
            (0..self.edges.len()).for_each(|edge| self.reset_all(edge, at));
        }
    }
}

/// How long the anycast of a sandbox takes to notice a change of `/readyz`.
const WITHDRAWN_AFTER: Duration = Duration::from_millis(200);
const ANNOUNCED_AFTER: Duration = Duration::from_secs(1);
