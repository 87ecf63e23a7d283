//! The attempts of one request that have ended as they would if their engine had crashed.

use crate::base::network::upstream::UpstreamError;
use crate::base::servers::Server;
use openai::reply::ServerError;
use parking_lot::{Mutex, MutexGuard};
use routing::{Node, fatal};
use std::sync::{Arc, OnceLock};
use std::time::Instant;
use types::NodeKey;
use types::crashes::{CrashWitness, RequestSource};

/// Attempts bound their number.
#[derive(Default)]
pub(crate) struct Losses {
    own: Mutex<Vec<Loss>>,
    /// The crashes that the same request has caused when it was sent before.
    pub(crate) earlier: OnceLock<usize>,
}

#[derive(Clone)]
pub(crate) struct Loss {
    pub(crate) source: RequestSource,
    pub(crate) key: NodeKey,
    pub(crate) node: Node,
    pub(crate) server: Arc<Server>,
    pub(crate) sent: Instant,
    pub(crate) at: Instant,
    pub(crate) had_begun: bool,
    pub(crate) is_line_of_batch: bool,
    pub(crate) sign: Sign,
    /// Set when the engine is known to have crashed.
    pub(crate) crash: Option<Crash>,
}

#[derive(Clone, Copy)]
pub(crate) struct Crash {
    /// Its number at its agent.
    pub(crate) exit: Option<u64>,
    pub(crate) was_bystander: bool,
    /// No other request has arrived at that engine after it.
    pub(crate) was_last: bool,
    /// It is blamed on another tenant.
    pub(crate) is_of_others: bool,
}

/// What suggests a crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sign {
    /// The connection has ended, as it also does after a kill.
    Broke,
    /// The engine has said that it is dead.
    Said,
}

impl Loss {
    pub(crate) fn witness(&self, Crash { exit, was_last, .. }: Crash) -> CrashWitness {
        CrashWitness {
            node: self.key.clone(),
            exit,
            source: self.source.clone(),
            was_last,
            has_served: false,
        }
    }
}

impl Sign {
    pub(crate) fn from_upstream(error: &UpstreamError) -> Option<Self> {
        matches!(error, UpstreamError::Broken(_) | UpstreamError::EndedEarly).then_some(Self::Broke)
    }

    /// An agent responds with 502 if the engine closes the connection.
    pub(crate) fn from_server(error: &ServerError) -> Option<Self> {
        // An error of the client's may quote its prompt.
        let has_said = error.status >= 500 && stock::condition::tells_of_death(&error.body);
        has_said.then_some(Self::Said).or((error.status == 502).then_some(Self::Broke))
    }
}

impl Losses {
    pub(crate) fn all(&self) -> MutexGuard<'_, Vec<Loss>> {
        self.own.lock()
    }

    /// Whether the request is fatal if all of them that are not settled were its doing.
    pub(crate) fn may_be_fatal(&self) -> bool {
        fatal::is_fatal(
            self.all()
                .iter()
                .filter(|loss| !loss.crash.is_some_and(|crash| crash.is_of_others))
                .map(|loss| loss.crash.is_some_and(|crash| crash.was_bystander))
                .chain(self.earlier()),
        )
    }

    /// Whether a second attempt beside its current one could take it to an engine too many.
    pub(crate) fn forbid_second(&self) -> bool {
        fatal::is_fatal(self.all().iter().map(|loss| loss.had_begun).chain(self.earlier()).chain([false]))
    }

    fn earlier(&self) -> impl Iterator<Item = bool> {
        std::iter::repeat_n(false, self.earlier.get().copied().unwrap_or(0))
    }
}
