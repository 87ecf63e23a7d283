//! Worlds that are planned in Rust, those of drill files, and those whose parts lie.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod drills;
mod jobs;
mod lies;
mod routing;
mod targets;
