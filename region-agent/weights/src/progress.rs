//! How far a fetch is, in numbers and in words.

use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use types::NodeName;

/// The progress of one file: written by its job, read by those who wait for it.
#[derive(Default)]
pub(crate) struct Meter {
    bytes: AtomicU64,
    activity: AtomicU64,
    /// The agent that gets it first, and how much that has.
    pub(crate) awaited: Mutex<Option<(NodeName, u64)>>,
}

/// Bytes per second, over the last second or so.
pub(crate) struct Speed {
    since: (Instant, u64),
    last: u64,
}

impl Meter {
    pub(crate) fn add(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Relaxed);
        self.tick();
    }

    /// Progress that brings no bytes, such as hashing.
    pub(crate) fn tick(&self) {
        self.activity.fetch_add(1, Relaxed);
    }

    pub(crate) fn reset(&self) {
        self.bytes.store(0, Relaxed);
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    pub(crate) fn activity(&self) -> u64 {
        self.activity.load(Relaxed)
    }
}

impl Speed {
    pub(crate) fn new(done: u64) -> Self {
        Self { since: (Instant::now(), done), last: 0 }
    }

    pub(crate) fn at(&mut self, done: u64) -> u64 {
        let (elapsed, before) = (self.since.0.elapsed(), self.since.1);
        if elapsed >= Duration::from_secs(1) {
            let last = (done.saturating_sub(before) as f64 / elapsed.as_secs_f64()) as u64;
            *self = Self { last, ..Self::new(done) };
        }
        self.last
    }
}

/// Such as `45 % of 2.0 GB`.
pub(crate) fn share(done: u64, total: u64) -> String {
    format!("{} % of {}", u128::from(done.min(total)) * 100 / u128::from(total.max(1)), size(total))
}

/// In the decimal units of disks and networks.
pub fn size(bytes: u64) -> String {
    match bytes {
        0..1_000 => format!("{bytes} bytes"),
        1_000..1_000_000 => format!("{} kB", bytes / 1_000),
        1_000_000..1_000_000_000 => format!("{} MB", bytes / 1_000_000),
        _ => format!("{:.1} GB", bytes as f64 / 1e9),
    }
}
