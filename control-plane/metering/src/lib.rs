//! The usage ledger as a replicated state: sums of all usage, in which each record of each edge counts exactly once.
//!
//! This package is pure. The time is part of the command, maps are ordered, numbers are integers, and nothing waits,
//! reads or fails half-way. In reading order:
//!
//! - [`command`] defines what the log holds, the replies, and the changes to the tables
//! - [`ledger`] has the whole state and `apply`
//! - [`logs`] remembers which records were counted already
//! - [`rows`] hold the usage of one tenant, by [`series`] and in more or less [`detail`]
//! - [`users`] repeat a part of it by the `user` of requests
//! - [`usage`] answers queries
//! - [`stocks`] hold the credit of limits per day and per month
//! - [`spending`] is what the fleet has cost

pub mod command;
pub mod detail;
pub mod ledger;
pub mod logs;
pub mod rows;
pub mod series;
pub mod spending;
pub mod stocks;
pub mod usage;
pub mod users;

pub use command::{Changes, Command, Reply, Stamped};
pub use detail::{Detail, Grain};
pub use ledger::{Head, Ledger};
pub use logs::Log;
pub use rows::RowId;
pub use series::Series;
pub use stocks::{StockId, Stocks};
pub use types::usage::{Group, Question, Usage};
pub use usage::TooManyGroups;

/// One row of one table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Record {
    Log(Log),
    Row(RowId, types::roll_up::Sums),
    /// A stock, and how much was drawn from it.
    Stock(StockId, u64),
    Spent(Box<types::spending::SpentLine>),
}
