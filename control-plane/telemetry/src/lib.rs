//! What clients get, now and in the past. Pure.
//!
//! An edge counts each request in its [`tally`], and sends a [`report`] each second. Voters pass the reports on to each
//! other, so each of them has all, and needs neither Raft nor a leader for the rest:
//! - [`watch`] notices the models and tenants that are in trouble
//! - [`abuse`] notices keys whose [`activity`] is suddenly far above their own peak
//! - [`recorder`] sums the reports up to a [`frame`] for each 10 s, with a [`histogram`] for each kind of latency
//! - [`series`] makes the points of a plot from stored frames
//! - [`journal`] remembers when each [`finding`] began and ended
//!
//! A report can be lost, so none of this is exact. The usage ledger is.

pub mod abuse;
pub mod activity;
pub mod finding;
pub mod frame;
pub mod histogram;
pub mod journal;
pub mod recorder;
pub mod report;
pub mod series;
pub mod tally;
pub mod watch;

pub use finding::Finding;
