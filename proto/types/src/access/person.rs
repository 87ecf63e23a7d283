//! A person who is signed in to the console, and the sessions that they have ended.

use super::Level;
use crate::{NodeName, UnixMs};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Person {
    /// As an operator, in the audit log.
    pub name: NodeName,
    /// For people.
    pub title: String,
    pub level: Level,
    /// Whether the cluster has a record of this operator, whose level then counts.
    pub is_invited: bool,
    /// A later revocation of the name ends the session.
    pub enrolled: UnixMs,
}

/// The sessions that one person has ended early. A session is known by the millisecond at which it would expire.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignOuts {
    pub name: NodeName,
    sessions: BTreeSet<UnixMs>,
}

impl SignOuts {
    /// Old logs are judged by this, so it never changes.
    const MAX: usize = 32;

    pub fn new(name: NodeName) -> Self {
        Self { name, sessions: BTreeSet::new() }
    }

    #[must_use]
    pub fn with(mut self, session: UnixMs) -> Self {
        self.sessions.insert(session);
        if self.sessions.len() > Self::MAX {
            self.sessions.pop_first();
        }
        self
    }

    /// A full list stands for all sessions that expire sooner too, so that none comes back to make room.
    pub fn includes(&self, session: UnixMs) -> bool {
        let is_pushed_out = self.sessions.len() == Self::MAX && self.sessions.first() > Some(&session);
        is_pushed_out || self.sessions.contains(&session)
    }

    /// Whether all of its sessions would have expired anyway.
    pub fn is_over(&self, now: UnixMs) -> bool {
        self.sessions.last().is_none_or(|last| *last <= now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_session_comes_back_however_many_end() {
        let ends = (1..100).map(|number| UnixMs(number * 37 % 101 * 10));
        let mut ended = SignOuts::new("ada".parse().unwrap());
        for (at, session) in ends.clone().enumerate() {
            ended = ended.with(session);
            assert!(ends.clone().take(at + 1).all(|earlier| ended.includes(earlier)));
            assert!(ended.sessions.len() <= SignOuts::MAX && !ended.includes(UnixMs(995)));
        }
    }
}
