//! The usage log on real disks, in processes that are killed, and its export.

#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "a test fails by panicking, and says what it skips"
)]

#[cfg(feature = "export")]
mod export;
mod full_disk;
mod killed;
mod records;
