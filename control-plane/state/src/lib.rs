//! Intent, which is what operators want, as a replicated state: every voter applies the same commands and gets the same
//! tables.
//!
//! This package is pure. The time is part of the command, maps are ordered, numbers are integers, and nothing waits,
//! reads or fails half-way. In reading order:
//!
//! - [`command`] defines what the log holds
//! - [`state`] has the tables and `apply`
//! - [`check`] decides which writes are valid, by the [`references`] between resources among other things, and
//!   [`admission`] which new ones may enter the log
//! - [`session`] recognises writes that are retried
//! - [`losses`] counts deletions that add up, and [`removals`] remembers what they took away
//! - [`access`] says who belongs to the cluster, and keeps the audit log
//! - [`plan`] has the writes that the leader makes by itself

pub mod access;
pub mod admission;
pub mod check;
pub mod command;
pub mod losses;
pub mod plan;
pub mod references;
pub mod removals;
pub mod session;
pub mod state;

pub use command::{Command, Stamped};
pub use losses::{Loss, Losses};
pub use session::Session;
pub use state::{Head, Record, State, WriteReply, Written};
