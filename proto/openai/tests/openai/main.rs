//! The translations and parsers, through their public functions.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod conversations;
mod foreign_bytes;
