//! Worlds that are planned in Rust, and those of drill files.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod drills;
mod routing;
