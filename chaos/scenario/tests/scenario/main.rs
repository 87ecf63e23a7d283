//! Drill files, their targets, and the verdicts on invented runs.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod built_in;
mod files;
mod shuffle;
mod targets;
mod verdicts;
mod world;
