//! The gRPC contracts: their generated code, and their conversion to `types`.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[cfg(feature = "generate")]
mod generated;
mod roll_up;
mod wire;
