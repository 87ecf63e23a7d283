//! Tests of the real binary: regions on loopback, real processes, the CPU engine with the built-in model.
//!
//! A sandbox takes seconds to start, so each test starts one and checks several claims in it, each in its own function.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod drills;
mod embeddings;
mod failures;
mod hosts;
mod http2;
mod intent;
mod kept_responses;
mod limits;
mod load;
mod node_add;
mod refusals;
mod resume;
mod sandbox;
mod serving;
#[path = "../world.rs"]
mod world;
