//! Faults of processes and of the links between them.

use super::{Edge, Event, Process, Voter, World};

impl World {
    /// Ends a process. It comes back with [`Self::start`], an edge with an empty bucket.
    pub fn kill(&mut self, process: Process) {
        match process {
            Process::Voter(voter) => {
                self.voters[voter].alive = false;
                // The leader notices that the connection is gone.
                if let Some(up) = self.voters[voter].quota.die() {
                    self.voters[up.voter].quota.disconnect(up, self.now);
                }
                if self.leader == Some(voter) {
                    self.leader = None;
                }
            }
            Process::Edge(edge) => self.edges[edge].alive = false,
        }
    }

    /// `rhumb cluster voter lead`: the leader tells its successor, which asks for votes and then tells everyone.
    pub fn lead(&mut self, to: usize) {
        let is_changing = self.voters.iter().any(|voter| voter.is_behind);
        let Some(from) = self.leader.filter(|leader| *leader != to && !is_changing) else { return };
        let delays: Vec<_> = (0..self.voters.len())
            .map(|voter| self.delay(Process::Voter(to), Process::Voter(voter)))
            .collect();
        let mut nearest = delays.clone();
        nearest.sort();
        let leads_in = delays[from] + nearest[nearest.len() / 2] * 2;
        self.push(delays[from] * 2, Event::StepsDown(from));
        self.push(leads_in, Event::Leads(to));
        for (voter, delay) in delays.into_iter().enumerate() {
            self.voters[voter].is_behind = true;
            self.push(leads_in + delay, Event::Learns(voter));
        }
    }

    /// A leader lives, but leads no more.
    pub fn depose(&mut self, leader: usize) {
        self.leader.take_if(|current| *current == leader);
        let spec = self.spec_of(Process::Voter(leader));
        self.voters[leader].quota.depose(|_| Some(spec), self.now);
        self.deliver(leader);
    }

    pub fn start(&mut self, process: Process) {
        self.quorums.remove(&process);
        match process {
            Process::Voter(voter) if !self.voters[voter].alive => {
                self.voters[voter] = Voter::new(voter, self.voters.len(), self.edges_per_region, self.now);
            }
            Process::Edge(edge) if !self.edges[edge].alive => {
                let spec = self.spec_of(process);
                let share = self.edges[edge].contact.share();
                let Edge { was_alone, started, .. } = self.edges[edge];
                self.edges[edge] = Edge { was_alone, started: started + 1, ..Edge::new(spec, share) };
            }
            _ => {}
        }
    }

    pub fn is_cut(&self, a: Process, b: Process) -> bool {
        self.cut.contains(&(a, b)) || self.cut.contains(&(b, a))
    }

    pub fn cut_region(&mut self, region: usize) {
        let inside: Vec<Process> = self.inside(region);
        for other in 0..self.voters.len() {
            if other == region {
                continue;
            }
            for a in &inside {
                for b in self.inside(other) {
                    self.cut.insert((*a, b));
                }
            }
        }
    }

    pub fn inside(&self, region: usize) -> Vec<Process> {
        let edges = region * self.edges_per_region..(region + 1) * self.edges_per_region;
        std::iter::once(Process::Voter(region)).chain(edges.map(Process::Edge)).collect()
    }

    /// An edge's connection breaks, which its voter notices, and the edge connects to `voter`.
    pub fn reconnect(&mut self, edge: usize, voter: usize) {
        let Some(up) = self.edges[edge].up else { return };
        self.voters[up.voter].quota.disconnect(up, self.now);
        self.connect(edge, voter);
    }
}
