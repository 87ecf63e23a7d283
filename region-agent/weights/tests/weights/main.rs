//! The stores of several nodes in one process, with real files and a hub on loopback. [`world`] sets them up.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod disk;
mod hub;
mod region;
mod world;
