//! The commands in the log of intent.

use types::intent::{Incarnation, Write};
use types::{ClusterVersion, UnixMs};

/// A command with the time at which the leader proposed it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stamped {
    pub at: UnixMs,
    pub command: Command,
}

#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "nearly all commands are writes")]
pub enum Command {
    /// The first command of a cluster. If there is another one, it has no effect.
    Found {
        cluster: String,
        incarnation: Incarnation,
    },
    Write(Write),
    /// The cluster uses this version from now on, if it is newer.
    RaiseVersion(ClusterVersion),
    /// Subscribers follow from now on, if the cluster was restored.
    ConfirmRestore,
}
