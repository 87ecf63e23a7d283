//! Tests of the replicated state through its public API.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod admission;
mod api_tokens;
mod faults;
mod guards;
mod invariants;
mod kinds;
mod limits;
mod models;
mod rotations;
mod tenants;
mod versions;
mod world;
mod writes;
