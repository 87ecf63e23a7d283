//! Certificates in real TLS handshakes.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod handshake;
mod renewal;
