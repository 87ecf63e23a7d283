//! Limits at voters: connects [`quota_model`] to the links, the elections and the lives of this world.

use super::World;
use super::limits::spec;
use crate::plan::{Life, Plan, Process};
use quota_model::{Message, Process as Peer};
use std::time::Duration;

pub(super) struct Voter {
    pub(super) life: Life,
    pub(super) quota: quota_model::Voter,
}

impl Voter {
    pub(super) fn new(plan: &Plan, number: usize, now: Duration) -> Self {
        Self {
            life: Life::Up,
            quota: quota_model::Voter::new(number, plan.voters(), plan.edges_of(number), now),
        }
    }
}

impl World<'_> {
    pub(super) fn open_central(&mut self, leader: usize) {
        self.voters[leader].quota.lead(self.now);
        self.scaling.planner = planner::Planner::default();
    }

    pub(super) fn depose(&mut self, leader: usize) {
        self.leader = None;
        self.voters[leader].quota.depose(|id| spec(&self.limits, id), self.now);
        match self.voters[leader].life {
            Life::Up => self.deliver(leader),
            _ => drop(self.voters[leader].quota.take_sent()),
        }
    }

    /// The kernel closes the connections of a voter that has died.
    pub(super) fn voter_died(&mut self, voter: usize) {
        self.leader.take_if(|leader| *leader == voter);
        if let Some(up) = self.voters[voter].quota.die().filter(|up| self.connects(voter, up.voter)) {
            self.voters[up.voter].quota.disconnect(up, self.now);
        }
        for region in 0..self.plan.regions.len() {
            if self.connects(region, voter) {
                self.end_sessions(region, voter);
            }
        }
    }

    pub(super) fn voter_receives(&mut self, from: Peer, voter: usize, message: Message) {
        let Voter { life: Life::Up, quota } = &mut self.voters[voter] else { return };
        let is_idle = matches!(&message, Message::Asks { asks, .. } if asks.is_empty());
        let should_ask = quota.receive(from, message, |id| spec(&self.limits, id), self.now);
        self.deliver(voter);
        if should_ask && !is_idle {
            self.ask_soon(Process::Voter(voter));
        }
    }

    pub(super) fn tick_voter(&mut self, voter: usize) {
        let leader =
            self.leader.filter(|leader| self.connects(voter, *leader)).map(|it| self.open_session(it));
        self.voters[voter].quota.tick(leader, |_| None, self.now);
        self.deliver(voter);
    }

    /// Puts what a voter has sent on the links.
    pub(super) fn deliver(&mut self, voter: usize) {
        for (to, message) in self.voters[voter].quota.take_sent() {
            self.send_quota(Peer::Voter(voter), to, message);
        }
    }

    pub(super) fn send_quota(&mut self, sender: Peer, receiver: Peer, mut message: Message) {
        let [from, to] = [sender, receiver].map(|peer| match peer {
            Peer::Voter(voter) => Process::Voter(voter),
            Peer::Edge(edge) => Process::Edge(edge),
        });
        let (here, there) = (self.region_of(from), self.region_of(to));
        message.measure(|| self.travel(here, there, 1) + self.travel(there, here, 1));
        self.tally.work.quota_messages += 1;
        self.send(from, to, super::network::Message::Quota(sender, Box::new(message)));
    }
}
