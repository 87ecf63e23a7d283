//! A limit over many edges holds under faults, and all of it can be used.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
#![allow(clippy::print_stdout, reason = "figures for those who ask with --no-capture")]

mod allocator;
mod faults;
mod quiet;
mod small;
mod usable;
mod world;

/// One in five of `count` seeds, or all with `RHUMB_LONG`.
fn seeds(count: u64) -> std::ops::Range<u64> {
    0..if is_long() { count } else { count / 5 }
}

fn is_long() -> bool {
    std::env::var_os("RHUMB_LONG").is_some()
}
