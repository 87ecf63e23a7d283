//! Runs a real edge against mock nodes and a mock voter, over real mutual TLS.
//!
//! The mocks stand in for region agents and the control plane, since they have to fail in ways that real ones cannot be
//! made to.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod access;
mod alone;
mod attacks;
mod attempts;
mod balancer;
mod blame;
mod changes;
mod crowd;
#[cfg(feature = "export")]
mod export;
mod https;
mod identity;
mod intent;
mod keep_alive;
mod large_bodies;
mod link;
mod links;
mod node;
mod other_edges;
mod pass_through;
mod paused_clock;
mod raw;
mod refusals;
mod responses;
mod resume;
mod server;
mod servers;
mod takeover;
mod tenants;
mod usage;
mod waits;
mod without_client;
mod world;

/// The allocator of the binary, so that measurements of memory apply to it.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
