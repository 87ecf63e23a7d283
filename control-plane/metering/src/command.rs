//! The commands in the log of the usage ledger, the replies to them, and the changes that they make.

use crate::Record;
use crate::rows::RowId;
use crate::spending::SpentId;
use crate::stocks::StockId;
use types::roll_up::{LogId, RollUp, RolledUp};
use types::spending::Spending;
use types::{ClusterVersion, Draw, TenantName, UnixMs};

/// A command with the time at which the leader proposed it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stamped {
    pub at: UnixMs,
    pub command: Command,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    RollUp(RollUp),
    /// Deletes some of a tenant's usage. The caller repeats this until nothing is left. Usage
    /// that edges report later is counted again.
    Erase {
        tenant: TenantName,
    },
    /// The central quota allocator draws credit from limits per day or month.
    Draw(Vec<Draw>),
    /// Counts what the fleet has cost in a time, unless a part of that time is counted already.
    Spend(Spending),
    /// The cluster uses this version from now on, if it is newer.
    RaiseVersion(ClusterVersion),
}

#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub enum Reply {
    RolledUp(RolledUp),
    Erased {
        rows: u64,
    },
    /// One for each draw, in the same order.
    Drawn {
        amounts: Vec<u64>,
    },
    VersionRaised,
    Spent {
        is_counted: bool,
    },
}

/// The rows that a command has changed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Changes {
    /// If a row is in it twice, the later one counts.
    pub put: Vec<Record>,
    /// Deletions come after all puts.
    pub deleted_rows: Vec<RowId>,
    pub deleted_logs: Vec<LogId>,
    pub deleted_stocks: Vec<StockId>,
    pub deleted_spent: Vec<SpentId>,
}
