//! The entries that this voter has lately added to the audit log. A download takes a call for each part, and must not
//! flush the log.

use parking_lot::Mutex;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

#[derive(Default)]
pub(super) struct Audited(Mutex<VecDeque<(Instant, String)>>);

impl Audited {
    pub(super) fn has(&self, entry: &str) -> bool {
        self.0.lock().iter().any(|(at, known)| known == entry && at.elapsed() < COUNTS_FOR)
    }

    pub(super) fn insert(&self, entry: String) {
        let mut entries = self.0.lock();
        entries.push_front((Instant::now(), entry));
        entries.truncate(ENTRIES_MAX);
    }
}

const COUNTS_FOR: Duration = Duration::from_mins(10);
const ENTRIES_MAX: usize = 64;
