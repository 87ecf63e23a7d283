//! The planner in a simulated world of agents, edges and scalers.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod faults;
mod hardware;
mod jobs;
mod placing;
mod prefill;
mod random;
mod replacing;
mod reports;
mod reservations;
mod scalers;
mod schedule;
mod sharing;
mod sizing;
mod transfers;
mod versions;
mod world;
mod zero;
