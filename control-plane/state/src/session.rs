//! Makes retried writes safe: each client's last write is remembered, so that a repetition returns the first reply and
//! changes nothing.
//!
//! A client sends one write at a time, so remembering the last one is enough. The number of clients is bounded. The one
//! with the oldest last write is forgotten first, by its index in the log and not by a clock.

use std::collections::BTreeMap;
use types::intent::{ClientId, Revision};

/// The last write of one client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Session {
    pub client: ClientId,
    pub sequence: u64,
    pub revision: Revision,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Sessions {
    by_client: BTreeMap<ClientId, (u64, Revision)>,
    /// Two writes never have the same revision.
    by_age: BTreeMap<Revision, ClientId>,
}

/// Whether a write of a client was applied before.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteStatus {
    New,
    /// It was, and this is its revision.
    Done(Revision),
    /// A later write of the same client was applied.
    Old {
        last: u64,
    },
}

impl Sessions {
    pub fn look_up(&self, client: ClientId, sequence: u64) -> WriteStatus {
        match self.by_client.get(&client) {
            Some((last, revision)) if *last == sequence => WriteStatus::Done(*revision),
            Some((last, _)) if *last > sequence => WriteStatus::Old { last: *last },
            Some(_) | None => WriteStatus::New,
        }
    }

    /// Remembers a write that was applied. Returns the client that was forgotten to make room.
    pub fn remember(&mut self, session: Session) -> Option<ClientId> {
        if let Some((_, before)) = self.by_client.insert(session.client, (session.sequence, session.revision))
        {
            self.by_age.remove(&before);
        }
        self.by_age.insert(session.revision, session.client);
        if self.by_client.len() <= SESSIONS_MAX {
            return None;
        }
        let (_, oldest) = self.by_age.pop_first()?;
        self.by_client.remove(&oldest);
        Some(oldest)
    }

    pub fn iter(&self) -> impl Iterator<Item = Session> {
        self.by_client.iter().map(|(client, (sequence, revision))| Session {
            client: *client,
            sequence: *sequence,
            revision: *revision,
        })
    }
}

/// Clients retry within seconds, and Raft cannot handle writes of this many clients in a few seconds.
pub const SESSIONS_MAX: usize = 4096;

#[cfg(test)]
mod tests {
    use super::*;

    fn session(client: u16, sequence: u64, revision: u64) -> Session {
        let mut id = [0; 16];
        id[..2].copy_from_slice(&client.to_be_bytes());
        Session { client: ClientId(id), sequence, revision: Revision(revision) }
    }

    #[test]
    fn repetition_is_recognised() {
        let mut sessions = Sessions::default();
        let write = session(1, 5, 10);
        assert_eq!(sessions.look_up(write.client, 5), WriteStatus::New);
        sessions.remember(write);
        assert_eq!(sessions.look_up(write.client, 5), WriteStatus::Done(Revision(10)));
        assert_eq!(sessions.look_up(write.client, 4), WriteStatus::Old { last: 5 });
        assert_eq!(sessions.look_up(write.client, 6), WriteStatus::New);
    }

    #[test]
    fn client_with_the_oldest_write_is_forgotten_first() {
        let mut sessions = Sessions::default();
        for client in 0..SESSIONS_MAX as u16 {
            assert_eq!(sessions.remember(session(client, 1, u64::from(client) + 1)), None);
        }
        // The first client writes again, so the second is the oldest.
        assert_eq!(sessions.remember(session(0, 2, 10_000)), None);
        let newcomer = session(u16::MAX, 1, 10_001);
        assert_eq!(sessions.remember(newcomer), Some(session(1, 0, 0).client));
        assert_eq!(sessions.iter().count(), SESSIONS_MAX);
        assert_eq!(sessions.by_age.len(), SESSIONS_MAX);
    }
}
