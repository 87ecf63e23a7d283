//! Messages between processes. As with TCP, a connection delivers them in order, or breaks.

use super::attempts::Failure;
use super::{Event, Part, World};
use crate::plan::{LinkState, Plan, Process};
use std::collections::BTreeMap;
use std::time::Duration;
use types::LoadFrame;

/// One direction between two regions, or within one.
pub(super) struct Link {
    pub(super) latency: Duration,
    pub(super) state: LinkState,
    /// What waits for the end of a cut.
    held: Vec<Event>,
    /// When the last message of each connection arrives, if any was late.
    late: BTreeMap<(Process, Process), Duration>,
}

pub(super) enum Message {
    Attempt(usize),
    /// The response up to this position. Its first and last part have the node's load.
    Tokens {
        attempt: usize,
        position: u64,
        frame: Option<LoadFrame>,
    },
    Failed {
        attempt: usize,
        failure: Failure,
    },
    /// With its sender.
    Quota(quota_model::Process, Box<quota_model::Message>),
}

pub(super) fn links(plan: &Plan) -> Vec<Vec<Link>> {
    let link = |from: usize, to: usize| {
        let kilometres = plan.regions[from].place.kilometres_to(plan.regions[to].place);
        let latency = LATENCY_MIN + Duration::from_secs_f64(kilometres * SECONDS_PER_KILOMETRE);
        Link { latency, state: LinkState::default(), held: Vec::new(), late: BTreeMap::new() }
    };
    let regions = || 0..plan.regions.len();
    regions().map(|from| regions().map(|to| link(from, to)).collect()).collect()
}

impl World<'_> {
    pub(super) fn region_of(&self, process: Process) -> usize {
        match process {
            Process::Edge(edge) => self.edges[edge].region,
            Process::Node(node) => self.nodes[node].region,
            Process::Voter(voter) => voter,
        }
    }

    pub(super) fn send(&mut self, from: Process, to: Process, message: Message) {
        let segments = match message {
            Message::Tokens { frame: None, .. } => self.plan.node.chunk_tokens,
            _ => 1,
        };
        let (here, there) = (self.region_of(from), self.region_of(to));
        let mut takes = self.travel(here, there, segments);
        let link = &mut self.links[here][there];
        if takes > link.latency || !link.late.is_empty() {
            let last = link.late.entry((from, to)).or_default();
            *last = (*last).max(self.now + takes);
            takes = *last - self.now;
        }
        self.after(takes, Event::Delivered { from, to, message });
    }

    /// How long it takes until all of some segments have crossed a link.
    pub(super) fn travel(&mut self, from: usize, to: usize, segments: u64) -> Duration {
        let Link { latency, state: LinkState { delay, loss_percent, .. }, .. } = self.links[from][to];
        let mut losses = 0;
        for _ in (0..segments).filter(|_| loss_percent > 0) {
            let is_lost = |_: &u32| self.rng.u8(0..100) < loss_percent;
            losses = losses.max((0..RETRANSMISSIONS_MAX).take_while(is_lost).count());
        }
        if losses > 0 || !delay.is_zero() {
            self.harmed(Part::Link(from, to));
        }
        // Each retransmission waits twice as long as the one before.
        latency + delay + (2 * (latency + delay) + RETRANSMISSION_MIN) * ((1 << losses) - 1)
    }

    pub(super) fn delivered(&mut self, from: Process, to: Process, message: Message) {
        let (here, there) = (self.region_of(from), self.region_of(to));
        if self.links[here][there].state.is_cut {
            self.harmed(Part::Link(here, there));
            return self.links[here][there].held.push(Event::Delivered { from, to, message });
        }
        match message {
            Message::Attempt(attempt) if self.resets(here, there) => self.reset(attempt),
            _ if self.resets(here, there) => {}
            Message::Attempt(attempt) => self.reaches(attempt),
            Message::Tokens { attempt, position, frame } => self.tokens(attempt, position, frame),
            Message::Failed { attempt, failure } => self.attempt_failed(attempt, failure),
            Message::Quota(sender, message) => match to {
                Process::Edge(edge) => self.edge_granted(edge, *message),
                _ => self.voter_receives(sender, there, *message),
            },
        }
    }

    /// A connection needs both directions.
    pub(super) fn resets(&self, a: usize, b: usize) -> bool {
        self.links[a][b].state.resets || self.links[b][a].state.resets
    }

    pub(super) fn is_cut(&self, a: usize, b: usize) -> bool {
        self.links[a][b].state.is_cut || self.links[b][a].state.is_cut
    }

    pub(super) fn connects(&self, a: usize, b: usize) -> bool {
        !self.is_cut(a, b) && !self.resets(a, b)
    }

    pub(super) fn set_link(&mut self, from: usize, to: usize, state: LinkState) {
        let link = &mut self.links[from][to];
        let (before, held) = (std::mem::replace(&mut link.state, state), std::mem::take(&mut link.held));
        if state.resets || before.forgets {
            return self.break_connections(from, to);
        }
        held.into_iter().for_each(|event| self.happen(event));
    }

    fn break_connections(&mut self, a: usize, b: usize) {
        for (here, there) in [(a, b), (b, a)] {
            for edge in self.plan.edges_of(here) {
                self.plan.nodes_of(there).for_each(|node| self.reset_all(edge, node));
            }
            self.end_sessions(here, there);
        }
    }

    pub(super) fn reset_all(&mut self, edge: usize, node: usize) {
        self.attempts_at(edge, node).into_iter().for_each(|attempt| self.reset(attempt));
    }

    /// The edge learns that the connection of an attempt is gone.
    fn reset(&mut self, attempt: usize) {
        let (edge, failure) = (Process::Edge(self.attempts[attempt].edge), self.attempts[attempt].broken());
        self.send(edge, edge, Message::Failed { attempt, failure });
    }
}

/// Light in fibre needs 5 µs per kilometre, and cables are about half as long again as the great circle.
const SECONDS_PER_KILOMETRE: f64 = 7.5e-6;
const LATENCY_MIN: Duration = Duration::from_micros(250);
/// Linux retransmits after the round trip plus this time.
const RETRANSMISSION_MIN: Duration = Duration::from_millis(200);
/// As on the links of a sandbox.
const RETRANSMISSIONS_MAX: u32 = 6;
