//! Hosted tools: the [`table`] of those that exist, the [`offer`] that a request gets, and its [`calls`], each with its
//! [`bill`]. Vector stores use one to [`convert`] files.
//!
//! The package `tools` decides what follows a round. `answer/rounds.rs` runs the rounds of a client that waits, and the job
//! of a background response runs its own.

pub(crate) mod bill;
pub(crate) mod calls;
pub(crate) mod convert;
pub(crate) mod offer;
pub(crate) mod table;
