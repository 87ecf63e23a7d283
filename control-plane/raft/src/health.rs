//! What one voter knows about the members of its group: when each last answered, and how much of the log it has.

use crate::Raft;
use crate::replicated::Replicated;
use openraft::async_runtime::watch::WatchReceiver;
use std::time::Duration;

/// What a voter knows about a member of its group, which may be itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberHealth {
    pub id: u64,
    /// Time since it last answered; if it never has, time since the voter that asks was started or learned of it.
    pub silent: Duration,
    /// The newest entry of its log. For other members, only the leader knows it, once they have received entries from
    /// it.
    pub logged: Option<u64>,
}

impl<S: Replicated> Raft<S> {
    /// One entry for each member that the log lists, in the order of their ids.
    pub fn health(&self) -> Vec<MemberHealth> {
        let (local, members) = (&self.0.local, self.members());
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        let logged = |id: u64| {
            if id == local.id {
                metrics.last_log_index
            } else {
                metrics.replication.as_ref()?.get(&id)?.as_ref().map(|last| last.index)
            }
        };
        let silent = |id: u64| if id == local.id { Duration::ZERO } else { local.contacts.silent(id) };
        members
            .all
            .keys()
            .map(|id| MemberHealth { id: *id, silent: silent(*id), logged: logged(*id) })
            .collect()
    }
}
