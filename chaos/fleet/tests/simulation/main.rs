//! The real planner, judge and routing against simulated fleets.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod costs;
mod lies;
