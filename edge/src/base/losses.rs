//! The attempts of one request that have ended as they would if their engine had crashed.

use crate::base::network::upstream::UpstreamError;
use crate::base::servers::Server;
use openai::reply::ServerError;
use parking_lot::{Mutex, MutexGuard};
use routing::{Node, fatal};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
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
    /// How many crashes it had when it was last allowed to go on.
    excused: AtomicUsize,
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
            request: None,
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

    /// Whether there is a new loss, and the request is fatal if all were its doing.
    pub(crate) fn need_judging(&self) -> bool {
        let all = self.all();
        let excused = self.excused.load(Relaxed);
        (excused == 0 || excused < all.len())
            && fatal::is_fatal(all.iter().map(|_| false).chain(self.earlier()))
    }

    pub(crate) fn clear(&self) {
        self.all().clear();
        self.excused.store(0, Relaxed);
    }

    pub(crate) fn excuse(&self) {
        self.excused.store(self.all().len(), Relaxed);
    }

    /// Whether a second attempt beside its current one could take it to an engine too many.
    pub(crate) fn forbid_second(&self) -> bool {
        fatal::is_fatal(self.all().iter().map(|loss| loss.had_begun).chain(self.earlier()).chain([false]))
    }

    /// An item for each earlier crash, which says that it was no bystander there.
    pub(crate) fn earlier(&self) -> impl Iterator<Item = bool> {
        std::iter::repeat_n(false, self.earlier.get().copied().unwrap_or(0))
    }
}

/// The id under which edges know a request that has been at several crashes.
pub(crate) fn suspect_id(request_id: &str) -> u64 {
    u64::from_le_bytes(
        *blake3::hash(request_id.as_bytes()).as_bytes().first_chunk().expect("a hash has 32 bytes"),
    )
}
