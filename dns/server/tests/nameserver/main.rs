//! Queries are written byte by byte, and hickory decodes and verifies the responses.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod answers;
mod dnssec;
mod malformed;
mod sockets;
mod world;
mod zones;
