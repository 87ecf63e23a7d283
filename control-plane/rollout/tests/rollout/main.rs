//! Rollouts under simulated traffic, with the tally of edges and the judge of voters.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod hardware;
mod rates;
mod steps;
mod world;
