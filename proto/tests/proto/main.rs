//! The gRPC contracts: their generated code, and their conversion to `types`.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod generated;
mod roll_up;
mod wire;
