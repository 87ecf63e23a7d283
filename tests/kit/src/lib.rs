//! What the tests of several packages share. Each package sets up its own `World` from these parts.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod admin;
pub mod ca;
pub mod grpc;
pub mod intent;
mod ports;
pub mod voter;
mod wait;

pub use admin::{get, metric};
pub use ports::free_addresses;
pub use wait::{blocking, eventually, eventually_within, soon};

/// The memory of this process, without its code.
pub fn resident_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
    1_024 * line.trim().trim_end_matches(" kB").parse::<u64>().unwrap()
}
