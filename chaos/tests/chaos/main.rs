//! The emulated network and the simulator.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod network;
mod simulate;
