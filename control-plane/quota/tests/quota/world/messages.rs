//! What processes do when a message arrives.

use super::{Client, Edge, MS, Message, Process, Voter, World};
use quota::{Ask, ClientId, Grant, Receipt, Share};

impl World {
    pub(super) fn arrive(&mut self, from: Process, to: Process, message: Message) {
        let now = self.now;
        match (from, to, message) {
            (Process::Edge(_), Process::Voter(voter), Message::Asks { session, seen, asks, receipt }) => {
                if self.voters[voter].alive && self.voters[voter].is_open {
                    self.edge_asked(voter, from, session, seen, asks, &receipt);
                }
            }
            (Process::Voter(_), Process::Voter(leader), Message::Asks { session, seen, asks, receipt }) => {
                self.voter_asked(leader, from, session, seen, asks, &receipt);
            }
            (_, Process::Edge(edge), Message::Grants { session, message, share }) => {
                let Edge { bucket, spec, contact, up, alive, .. } = &mut self.edges[edge];
                if !*alive || up.session != session {
                    return;
                }
                up.received_at = now;
                contact.received((share > 0).then_some(Share { millionths: share, voters: 0 }), now);
                contact.set_round_trip(message.round_trip, now);
                for grant in message.grants {
                    up.seen += u64::from(grant.recall.is_none());
                    bucket.granted(&grant, spec, now);
                }
                self.serve(edge);
                self.edge_asks(edge, false);
            }
            (_, Process::Voter(voter), Message::Grants { session, message, .. }) => {
                let spec = self.spec_of(to);
                let Voter { allocator, opened, up, is_open, alive, .. } = &mut self.voters[voter];
                if !*alive || up.session != session {
                    return;
                }
                (up.received_at, *is_open) = (now, true);
                allocator.parent_told(message.round_trip, message.levels.as_ref(), now - *opened);
                let levels_seen = std::mem::replace(&mut up.levels_seen, message.levels.unwrap().number);
                let is_witness = levels_seen != up.levels_seen;
                if allocator.is_orphan() {
                    allocator.found_parent(now - *opened);
                }
                let mut replies = Vec::new();
                for grant in message.grants {
                    up.seen += u64::from(grant.recall.is_none());
                    replies.extend(allocator.granted(&grant, spec, now - *opened));
                }
                self.send_to_edges(voter, replies, None);
                self.voter_asks(voter, is_witness);
            }
            (_, Process::Voter(voter), Message::End { session }) => {
                if self.voters[voter].alive && self.voters[voter].up.session == session {
                    self.lose_leader(voter);
                }
            }
            (_, Process::Edge(_), Message::Asks { .. } | Message::End { .. }) => unreachable!(),
        }
    }

    fn edge_asked(
        &mut self,
        voter: usize,
        from: Process,
        session: u64,
        seen: u64,
        asks: Vec<Ask>,
        receipt: &Receipt,
    ) {
        let (now, spec) = (self.now, self.spec_of(Process::Voter(voter)));
        let Process::Edge(edge) = from else { unreachable!() };
        let is_home = self.region_of(edge) == voter;
        let parts = u32::try_from(2 * self.voters.len() * self.edges_per_region).unwrap();
        let Voter { allocator, opened, clients, .. } = &mut self.voters[voter];
        if !clients.contains_key(&session) {
            // A new session of an edge ends its former one.
            let former: Vec<u64> = clients
                .iter()
                .filter(|(_, client)| client.process == from)
                .map(|(session, _)| *session)
                .collect();
            for session in former {
                clients.remove(&session);
                allocator.client_gone(ClientId(session), now - *opened);
            }
        }
        let share = if is_home { 1_000_000 / parts } else { 0 };
        let client = clients.entry(session).or_insert(Client { process: from, acked: now, share });
        // The edge has received the last message when it sends this one, at least a tick ago in this world.
        client.acked = now.saturating_sub(MS * 250);
        let mut replies = Vec::new();
        for ask in &asks {
            replies.extend(allocator.ask(ClientId(session), seen, ask, spec, now - *opened));
        }
        replies.extend(allocator.received(ClientId(session), receipt, now - *opened));
        self.send_to_edges(voter, replies, Some(ClientId(session)));
        self.voter_asks(voter, false);
    }

    fn voter_asked(
        &mut self,
        leader: usize,
        from: Process,
        session: u64,
        seen: u64,
        asks: Vec<Ask>,
        receipt: &Receipt,
    ) {
        let (now, spec) = (self.now, self.spec_of(Process::Voter(leader)));
        let (has_witnesses, unused) = (self.voters.len() > 1, self.unused_if_overdrawn(spec));
        let Voter { central, central_clients, .. } = &mut self.voters[leader];
        let Some((allocator, opened)) = central else { return };
        let at = now - *opened;
        let former: Vec<u64> = central_clients
            .iter()
            .filter(|(other, process)| **process == from && **other != session)
            .map(|(session, _)| *session)
            .collect();
        for session in former {
            central_clients.remove(&session);
            allocator.client_gone(ClientId(session), at);
        }
        central_clients.insert(session, from);
        if from == Process::Voter(leader) && has_witnesses {
            allocator.set_own_client(Some(ClientId(session)));
        }
        let mut replies = Vec::new();
        for ask in &asks {
            if let Some(unused) = unused {
                allocator.overdrawn(&ask.limit, spec, unused, at);
            }
            replies.extend(allocator.ask(ClientId(session), seen, ask, spec, at));
        }
        replies.extend(allocator.received(ClientId(session), receipt, at));
        self.send_to_voters(leader, replies, Some(ClientId(session)));
    }

    pub(super) fn send_asks(&mut self, from: Process, voter: usize, asks: Vec<Ask>) {
        let to = Process::Voter(voter);
        let round_trip = Some(self.delay(from, to) + self.delay(to, from));
        let up = match from {
            Process::Voter(voter) => &self.voters[voter].up,
            Process::Edge(edge) => &self.edges[edge].up,
        };
        let receipt = Receipt { round_trip, levels_seen: Some(up.levels_seen), report: None };
        self.send(from, to, Message::Asks { session: up.session, seen: up.seen, asks, receipt });
    }

    pub(super) fn send_to_edges(
        &mut self,
        voter: usize,
        grants: Vec<(ClientId, Grant)>,
        asked: Option<ClientId>,
    ) {
        let Voter { allocator, opened, .. } = &mut self.voters[voter];
        for (ClientId(session), message) in allocator.messages(grants, asked, self.now - *opened) {
            let Some(&Client { process, share, .. }) = self.voters[voter].clients.get(&session) else {
                continue;
            };
            self.send(Process::Voter(voter), process, Message::Grants { session, message, share });
        }
    }

    pub(super) fn send_to_voters(
        &mut self,
        leader: usize,
        grants: Vec<(ClientId, Grant)>,
        asked: Option<ClientId>,
    ) {
        let Some((allocator, opened)) = &mut self.voters[leader].central else { return };
        for (ClientId(session), message) in allocator.messages(grants, asked, self.now - *opened) {
            let Some(&process) = self.voters[leader].central_clients.get(&session) else { continue };
            self.send(Process::Voter(leader), process, Message::Grants { session, message, share: 0 });
        }
    }
}
