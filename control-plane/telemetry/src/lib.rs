//! What clients get, now and in the past. Pure.
//!
//! An edge counts each request in its [`tally`], and sends a [`report`] each second. Voters pass the reports on to each
//! other, so each of them has all, and needs neither Raft nor a leader for the rest:
//! - [`watch`] notices the models and tenants that are in trouble
//! - [`health`] notices each [`dependency`] that fails, also where requests survive that
//! - [`abuse`] notices keys whose [`activity`] is suddenly far above their own peak
//! - [`recorder`] sums the reports up to a [`frame`] for each 10 s, with a [`histogram`] for each kind of latency
//! - [`series`] makes the points of a plot from stored frames
//! - [`journal`] remembers when each [`finding`] began and ended
//!
//! Requests, findings and changes name the same [`entity`], and the [`graph`] says which needs which.
//!
//! A report can be lost, so none of this is exact. The usage ledger is.

pub mod abuse;
pub mod activity;
pub mod budget;
pub mod cause;
pub mod dependency;
pub mod entity;
pub mod finding;
pub mod finding_kind;
pub mod frame;
pub mod graph;
pub mod health;
pub mod histogram;
pub mod journal;
pub mod recorder;
pub mod report;
pub mod series;
mod span;
pub mod tally;
pub mod watch;

pub use entity::{Entity, EntityKind};
pub use finding::Finding;
pub use finding_kind::FindingKind;
