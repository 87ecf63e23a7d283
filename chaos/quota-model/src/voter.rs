//! A voter: its own allocator for edges, the central one while it leads, and its session with the leader.
//!
//! `specs` gives a limit as this voter knows it, and `None` if the limit was deleted.

use crate::{Message, Process, Session};
use quota::contact::WITHHELD_AFTER;
use quota::{Allocator, Ask, ClientId, Credit, Grant, Issuer, LimitId, LimitSpec, Receipt};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

pub struct Voter {
    /// Whether edges are served: from the first message of a leader until it has been lost for a while.
    pub is_open: bool,
    pub up: Option<Session>,
    number: usize,
    members: u32,
    /// The edges to which it assigns shares.
    home: Range<usize>,
    own: Source,
    central: Option<Source>,
    sent: Vec<(Process, Message)>,
}

/// An allocator, and its clients by their sessions.
struct Source {
    allocator: Allocator,
    opened: Duration,
    clients: BTreeMap<u64, Client>,
}

struct Client {
    process: Process,
    heard_at: Duration,
    share_millionths: u32,
}

impl Voter {
    pub fn new(number: usize, members: usize, home: Range<usize>, now: Duration) -> Self {
        let members = members as u32;
        let mut own = Source::new(Allocator::new(Issuer::Voter { of: members }), now);
        own.allocator.lost_parent(Duration::ZERO);
        Self { is_open: false, up: None, number, members, home, own, central: None, sent: Vec::new() }
    }

    pub fn take_sent(&mut self) -> Vec<(Process, Message)> {
        std::mem::take(&mut self.sent)
    }

    pub fn lead(&mut self, now: Duration) {
        self.central =
            Some(Source::new(Allocator::new(Issuer::Central).with_members(self.members as usize), now));
    }

    /// It lives, but leads no more.
    pub fn depose(&mut self, specs: impl Fn(&LimitId) -> Option<LimitSpec>, now: Duration) {
        let Some(Source { allocator, opened, clients }) = self.central.take() else { return };
        let at = now - self.own.opened;
        self.own.allocator.central_closed(&allocator, now - opened, at);
        self.own.allocator.take_drawn(allocator, |limit| Some(specs(limit)?.kind), at);
        self.sent
            .extend(clients.into_iter().map(|(session, client)| (client.process, Message::End { session })));
    }

    /// Its process ends. Returns its session with the leader.
    pub fn die(&mut self) -> Option<Session> {
        self.central = None;
        self.up.take()
    }

    /// It notices that the connection of a client is gone.
    pub fn disconnect(&mut self, session: Session, now: Duration) {
        for source in self.central.iter_mut().chain([&mut self.own]) {
            source.remove(now, |id, _| id == session.id);
        }
    }

    /// Returns true if it should [`ask`](Self::ask) before its next tick.
    pub fn receive(
        &mut self,
        from: Process,
        message: Message,
        specs: impl Fn(&LimitId) -> Option<LimitSpec>,
        now: Duration,
    ) -> bool {
        match message {
            Message::Asks { session, asks, receipt } => {
                self.asked(from, session, &asks, &receipt, specs, now);
                self.is_open && matches!(from, Process::Edge(_))
            }
            Message::Grants { session, .. } | Message::End { session }
                if self.up.is_none_or(|up| up.id != session) =>
            {
                false
            }
            Message::Grants { message, .. } => {
                // The leader waits for the receipt of new levels.
                let is_witness = self.granted(&message, specs, now);
                if is_witness {
                    self.ask(true, now);
                }
                !is_witness
            }
            Message::End { .. } => {
                self.lose_leader(now);
                false
            }
        }
    }

    /// The ledger has given more than a limit now allows, of which `unused` is left.
    pub fn overdrawn(&mut self, limit: &LimitId, spec: LimitSpec, unused: Credit, now: Duration) {
        if let Some(Source { allocator, opened, .. }) = &mut self.central {
            allocator.overdrawn(limit, spec, unused, now - *opened);
        }
    }

    /// `leader` is as for [`Self::follow`]. `draw` is the ledger, which only limits of days and months need.
    pub fn tick(
        &mut self,
        leader: Option<Session>,
        draw: impl FnMut(Ask) -> Option<(Grant, LimitSpec)>,
        now: Duration,
    ) {
        let at = now - self.own.opened;
        if self.is_open && !self.own.allocator.serves_clients(at) {
            self.is_open = false;
            self.own.remove(now, |_, _| true);
        }
        if now.as_secs().is_multiple_of(60) {
            self.central
                .iter_mut()
                .chain([&mut self.own])
                .for_each(|it| it.allocator.forget(now - it.opened));
        }
        // What silent edges issue themselves is not issued here. Shares are of the whole limit.
        let silent = self
            .own
            .clients
            .values()
            .filter(|client| now - client.heard_at + UNACKNOWLEDGED > WITHHELD_AFTER);
        let withheld: u32 = silent.map(|client| client.share_millionths).sum();
        self.own.allocator.withhold(withheld * 2 * self.members, at);
        if let Some(central) = &mut self.central {
            let (asks, mut grants) = central.allocator.tick(now - central.opened);
            for (grant, spec) in asks.into_iter().filter_map(draw) {
                grants.extend(central.allocator.granted(&grant, spec, now - central.opened));
            }
            self.sent.extend(central.messages(grants, None, now));
        }
        self.follow(leader, now);
        self.ask(true, now);
    }

    /// Leaves a leader that is silent or replaced. `leader` is a new session with the one that it knows and reaches,
    /// which it opens if it has none.
    pub fn follow(&mut self, leader: Option<Session>, now: Duration) {
        let is_over =
            |up: Session| now - up.received_at > SILENCE_MAX || leader.is_some_and(|it| it.voter != up.voter);
        if self.up.is_some_and(is_over) {
            self.lose_leader(now);
        }
        let Some(session) = leader.filter(|_| self.up.is_none()) else { return };
        self.up = Some(session);
        let (asks, report) = self.own.allocator.report(now - self.own.opened);
        let receipt = Receipt { round_trip: None, levels_seen: Some(0), report: Some(report) };
        self.sent.push((Process::Voter(session.voter), Message::Asks { session, asks, receipt }));
    }

    pub fn lose_leader(&mut self, now: Duration) {
        self.up = None;
        let grants = self.own.allocator.lost_parent(now - self.own.opened);
        self.sent.extend(self.own.messages(grants, None, now));
    }

    /// Asks the leader for what its edges need; with `also_idle` also if that is nothing.
    pub fn ask(&mut self, also_idle: bool, now: Duration) {
        let (asks, grants) = self.own.allocator.tick(now - self.own.opened);
        if let Some(up) =
            self.up.filter(|_| !self.own.allocator.is_orphan() && (also_idle || !asks.is_empty()))
        {
            self.sent.push((Process::Voter(up.voter), up.asks(asks)));
        }
        self.sent.extend(self.own.messages(grants, None, now));
    }

    fn asked(
        &mut self,
        process: Process,
        session: Session,
        asks: &[Ask],
        receipt: &Receipt,
        specs: impl Fn(&LimitId) -> Option<LimitSpec>,
        now: Duration,
    ) {
        let (source, share_millionths) = match (process, &mut self.central) {
            (Process::Edge(edge), _) if self.is_open && self.home.contains(&edge) => {
                (&mut self.own, 1_000_000 / (2 * self.members * self.home.len() as u32))
            }
            (Process::Edge(_), _) if self.is_open => (&mut self.own, 0),
            (Process::Voter(_), Some(central)) => (central, 0),
            _ => return,
        };
        let (id, at) = (ClientId(session.id), now - source.opened);
        // A new session of a client ends the one before.
        if source.clients.insert(session.id, Client { process, heard_at: now, share_millionths }).is_none() {
            source.remove(now, |other, client| other != session.id && client.process == process);
        }
        if process == Process::Voter(self.number) && self.members > 1 {
            source.allocator.set_own_client(Some(id));
        }
        let mut grants = Vec::new();
        for ask in asks {
            match specs(&ask.limit) {
                Some(spec) => grants.extend(source.allocator.ask(id, session.grants_seen, ask, spec, at)),
                None => grants.push(source.allocator.unknown_limit(id, &ask.limit, at)),
            }
        }
        grants.extend(source.allocator.received(id, receipt, at));
        self.sent.extend(source.messages(grants, Some(id), now));
    }

    /// Returns whether the leader has sent new levels.
    fn granted(
        &mut self,
        message: &quota::Message,
        specs: impl Fn(&LimitId) -> Option<LimitSpec>,
        now: Duration,
    ) -> bool {
        let Some(up) = &mut self.up else { return false };
        let levels = message.levels.as_ref().expect("each message of a leader has levels");
        let (allocator, at, mut grants) = (&mut self.own.allocator, now - self.own.opened, Vec::new());
        self.is_open = true;
        up.count(&message.grants, now);
        allocator.parent_told(message.round_trip, Some(levels), at);
        if allocator.is_orphan() {
            allocator.found_parent(at);
        }
        for (grant, spec) in message.grants.iter().filter_map(|grant| Some((grant, specs(&grant.limit)?))) {
            grants.extend(allocator.granted(grant, spec, at));
        }
        self.sent.extend(self.own.messages(grants, None, now));
        std::mem::replace(&mut up.levels_seen, levels.number) != levels.number
    }
}

impl Source {
    fn new(allocator: Allocator, opened: Duration) -> Self {
        Self { allocator, opened, clients: BTreeMap::new() }
    }

    fn remove(&mut self, now: Duration, is_meant: impl Fn(u64, &Client) -> bool) {
        for (session, _) in self.clients.extract_if(.., |session, client| is_meant(*session, client)) {
            self.allocator.client_gone(ClientId(session), now - self.opened);
        }
    }

    fn messages(
        &mut self,
        grants: Vec<(ClientId, Grant)>,
        asked: Option<ClientId>,
        now: Duration,
    ) -> impl Iterator<Item = (Process, Message)> {
        let messages = self.allocator.messages(grants, asked, now - self.opened);
        messages.into_iter().filter_map(|(ClientId(session), message)| {
            let &Client { process, share_millionths, .. } = self.clients.get(&session)?;
            Some((process, Message::Grants { session, message, share_millionths }))
        })
    }
}

const SILENCE_MAX: Duration = Duration::from_millis(1_500);
/// A message of an edge acknowledges one that was sent up to this much earlier.
const UNACKNOWLEDGED: Duration = Duration::from_millis(250);
