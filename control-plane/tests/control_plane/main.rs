//! Voters under real mutual TLS, as operators, subscribers, agents and unauthenticated peers use them.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod access;
mod guards;
mod intent;
mod members;
mod quota;
mod renewal;
mod restore;
mod roles;
mod sight;
mod signals;
mod size;
mod subscriber;
mod usage;
mod watch;
mod world;
