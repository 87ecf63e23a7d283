//! The state that a group of voters replicates, as the rest of this package sees it.
//!
//! There are two: intent ([`crate::intent`]) and the usage ledger ([`crate::ledger`]). Usage has a group of its own
//! because every edge reports it every second. In the group of intent, each report would advance the revision that all
//! subscribers follow.

use crate::commands::Commands;
use crate::tables::Tables;

/// A state that the voters of a group keep identical.
pub trait Replicated: Commands {
    /// The group's name in calls between voters.
    const GROUP: &'static str;
    /// The directory of its files within the data directory. Empty for the data directory itself.
    const DIRECTORY: &'static str;
    /// After a snapshot, the next one waits this many times as long as it took. The log grows meanwhile.
    const SNAPSHOT_PAUSES: u32 = 0;

    /// A longer log is purged down to half of this, however few entries it has.
    const LOG_BYTES_MAX: u64;

    /// Recent changes, for subscribers.
    type Recent: Feed<Self>;

    /// How many entries before a snapshot the log keeps. They must last until a voter that is away, or still receives a
    /// snapshot, can go on from the log.
    fn log_kept(snapshot_every: u64) -> u64 {
        snapshot_every / 2
    }
}

/// Keeps the recent changes of a state.
pub trait Feed<S: Tables>: Default + Send + Sync + 'static {
    /// Adds the changes of one command. Called in log order, after the state holds them.
    fn add(&self, changes: S::Changes);
    /// Forgets all changes, because those that led to `state` are unknown.
    fn restart_at(&self, state: &S);
}

/// For a state without subscribers.
impl<S: Tables> Feed<S> for () {
    fn add(&self, _changes: S::Changes) {}
    fn restart_at(&self, _state: &S) {}
}
