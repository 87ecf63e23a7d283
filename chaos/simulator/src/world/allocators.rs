//! Limits at voters: the real allocators of each voter and of the leader, and the sessions of their clients.

use super::World;
use super::limits::{Asks, Session, position};
use super::network::Message;
use crate::plan::{Life, Plan, Process};
use quota::contact::WITHHELD_AFTER;
use quota::{Allocator, ClientId, Grant, Issuer};
use std::collections::BTreeMap;
use std::time::Duration;

pub(super) struct Voter {
    pub(super) life: Life,
    /// Whether edges are served: from the first message of a leader until it has been lost for a while.
    pub(super) is_open: bool,
    pub(super) up: Option<Session>,
    own: Source,
    /// Only at the leader.
    central: Option<Source>,
}

/// An allocator and its clients.
struct Source {
    allocator: Allocator,
    opened: Duration,
    clients: BTreeMap<Process, Client>,
    /// The client of each session.
    sessions: BTreeMap<u64, Process>,
}

struct Client {
    session: u64,
    heard_at: Duration,
    share_millionths: u32,
}

type Grants = Vec<(ClientId, Grant)>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Level {
    Own,
    Central,
}

impl Voter {
    pub(super) fn new(plan: &Plan, now: Duration) -> Self {
        let mut allocator = Allocator::new(Issuer::Voter { of: plan.voters() as u32 });
        allocator.lost_parent(Duration::ZERO);
        Self { life: Life::Up, is_open: false, up: None, own: Source::new(allocator, now), central: None }
    }

    fn source(&mut self, level: Level) -> Option<&mut Source> {
        match level {
            Level::Own => Some(&mut self.own),
            Level::Central => self.central.as_mut(),
        }
    }
}

impl Source {
    fn new(allocator: Allocator, opened: Duration) -> Self {
        Self { allocator, opened, clients: BTreeMap::new(), sessions: BTreeMap::new() }
    }

    fn remove(&mut self, process: Process, now: Duration) {
        if let Some(Client { session, .. }) = self.clients.remove(&process) {
            self.sessions.remove(&session);
            self.allocator.client_gone(ClientId(session), now - self.opened);
        }
    }
}

impl World<'_> {
    pub(super) fn open_central(&mut self, leader: usize) {
        let central = Allocator::new(Issuer::Central).with_members(self.voters.len());
        self.voters[leader].central = Some(Source::new(central, self.now));
        self.scaling.planner = planner::Planner::default();
    }

    pub(super) fn depose(&mut self, leader: usize) {
        self.leader = None;
        let Voter { own, central, .. } = &mut self.voters[leader];
        if let Some(central) = central.take() {
            own.allocator.central_closed(
                &central.allocator,
                self.now - central.opened,
                self.now - own.opened,
            );
        }
    }

    /// The kernel closes the connections of a voter that has died.
    pub(super) fn voter_died(&mut self, voter: usize) {
        self.voters[voter].up = None;
        match self.leader {
            Some(leader) if leader == voter => self.depose(voter),
            Some(leader) if self.connects(voter, leader) => {
                self.voters[leader]
                    .central
                    .iter_mut()
                    .for_each(|it| it.remove(Process::Voter(voter), self.now));
            }
            _ => {}
        }
        for region in 0..self.plan.regions.len() {
            if self.connects(region, voter) {
                self.end_sessions(region, voter);
            }
        }
    }

    pub(super) fn asked(&mut self, from: Process, voter: usize, Asks { session, asks, receipt }: &Asks) {
        let (id, now, members) = (ClientId(session.id), self.now, self.voters.len());
        let level = if matches!(from, Process::Edge(_)) { Level::Own } else { Level::Central };
        let is_home = level == Level::Own && self.region_of(from) == voter;
        let share_millionths =
            u32::from(is_home) * 1_000_000 / (2 * members * self.plan.regions[voter].edges) as u32;
        let Voter { life: Life::Up, is_open, .. } = self.voters[voter] else { return };
        let Some(source) = self.voters[voter].source(level).filter(|_| is_open || level == Level::Central)
        else {
            return;
        };
        // A new session of a client ends the one before.
        if source.sessions.insert(session.id, from).is_none() {
            source.remove(from, now);
        }
        source.clients.insert(from, Client { session: session.id, heard_at: now, share_millionths });
        if from == Process::Voter(voter) && members > 1 {
            source.allocator.set_own_client(Some(id));
        }
        let (at, mut grants) = (now - source.opened, Vec::new());
        for ask in asks {
            let spec = self.limits[position(&self.limits, &ask.limit)].spec;
            grants.extend(source.allocator.ask(id, session.grants_seen, ask, spec, at));
        }
        grants.extend(source.allocator.received(id, receipt, at));
        self.grant(voter, level, grants, Some(id));
        if level == Level::Own && !asks.is_empty() {
            self.ask_soon(Process::Voter(voter));
        }
    }

    pub(super) fn voter_granted(&mut self, voter: usize, session: u64, message: quota::Message) {
        let Voter { own, up: Some(up), is_open, .. } = &mut self.voters[voter] else { return };
        if up.id != session {
            return;
        }
        (up.received_at, *is_open) = (self.now, true);
        let (allocator, at, mut grants) = (&mut own.allocator, self.now - own.opened, Vec::new());
        allocator.parent_told(message.round_trip, message.levels.as_ref(), at);
        let levels = message.levels.map_or(up.levels_seen, |levels| levels.number);
        let is_witness = std::mem::replace(&mut up.levels_seen, levels) != levels;
        if allocator.is_orphan() {
            allocator.found_parent(at);
        }
        for grant in message.grants {
            up.grants_seen += u64::from(grant.recall.is_none());
            grants.extend(allocator.granted(
                &grant,
                self.limits[position(&self.limits, &grant.limit)].spec,
                at,
            ));
        }
        self.grant(voter, Level::Own, grants, None);
        match is_witness {
            true => self.voter_asks(voter, true),
            false => self.ask_soon(Process::Voter(voter)),
        }
    }

    pub(super) fn tick_voter(&mut self, voter: usize) {
        let (now, members) = (self.now, self.voters.len() as u32);
        let Voter { own, central, is_open, .. } = &mut self.voters[voter];
        if *is_open && !own.allocator.serves_clients(now - own.opened) {
            *is_open = false;
            Vec::from_iter(own.clients.keys().copied()).into_iter().for_each(|edge| own.remove(edge, now));
        }
        // What silent edges issue themselves is not issued here. Shares are of the whole limit.
        let silent =
            own.clients.values().filter(|client| now - client.heard_at + UNACKNOWLEDGED > WITHHELD_AFTER);
        let withheld: u32 = silent.map(|client| client.share_millionths).sum();
        own.allocator.withhold(withheld * 2 * members, now - own.opened);
        if let Some(central) = central {
            // It asks the ledger only for limits of days and months.
            let (_, grants) = central.allocator.tick(now - central.opened);
            self.grant(voter, Level::Central, grants, None);
        }
        self.follow_leader(voter);
        self.voter_asks(voter, true);
    }

    /// Connects a voter to the leader, or notices that the leader is silent.
    fn follow_leader(&mut self, voter: usize) {
        let leader = self.leader.filter(|leader| self.connects(voter, *leader));
        let is_over =
            |up: Session| self.now - up.received_at > SILENCE_MAX || leader.is_some_and(|it| it != up.voter);
        if self.voters[voter].up.is_some_and(is_over) {
            self.lose_leader(voter);
        }
        let Some(leader) = leader.filter(|_| self.voters[voter].up.is_none()) else { return };
        let session = self.open_session(leader);
        let Voter { own, up, .. } = &mut self.voters[voter];
        *up = Some(session);
        let (asks, report) = own.allocator.report(self.now - own.opened);
        self.send_asks(Process::Voter(voter), session, asks, Some(report));
    }

    pub(super) fn lose_leader(&mut self, voter: usize) {
        let Voter { own, up, .. } = &mut self.voters[voter];
        *up = None;
        let grants = own.allocator.lost_parent(self.now - own.opened);
        self.grant(voter, Level::Own, grants, None);
    }

    pub(super) fn voter_asks(&mut self, voter: usize, also_idle: bool) {
        let Voter { own, up, .. } = &mut self.voters[voter];
        let (asks, grants) = own.allocator.tick(self.now - own.opened);
        if let Some(up) = up.filter(|_| !own.allocator.is_orphan() && (also_idle || !asks.is_empty())) {
            self.send_asks(Process::Voter(voter), up, asks, None);
        }
        self.grant(voter, Level::Own, grants, None);
    }

    fn grant(&mut self, voter: usize, level: Level, grants: Grants, asked: Option<ClientId>) {
        let Some(source) = self.voters[voter].source(level) else { return };
        let messages = source.allocator.messages(grants, asked, self.now - source.opened).into_iter();
        let addressed = messages.filter_map(|(ClientId(session), message)| {
            let to = *source.sessions.get(&session)?;
            let (message, share_millionths) = (Box::new(message), source.clients[&to].share_millionths);
            Some((to, Message::Grants { session, message, share_millionths }))
        });
        for (to, message) in Vec::from_iter(addressed) {
            self.tally.work.quota_messages += 1;
            self.send(Process::Voter(voter), to, message);
        }
    }
}

const SILENCE_MAX: Duration = Duration::from_millis(1_500);
/// A message of an edge acknowledges one that was sent up to this much earlier.
const UNACKNOWLEDGED: Duration = Duration::from_millis(250);
