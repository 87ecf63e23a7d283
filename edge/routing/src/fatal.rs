//! Stops a request that crashes engines, for example by running them out of memory. Retries would take it to all.
//! Requests with new texts get past that, so [`blame`] looks at what they have in common.

pub mod blame;
pub mod rivals;

use blame::CrashLog;
use std::collections::VecDeque;
use std::time::Duration;
use types::Monotonic;
use types::crashes::{RequestSource, Suspension, SuspensionFilter, SuspensionKind};

/// Whether a request has been at too many crashes.
pub fn is_fatal(was_bystander: impl Iterator<Item = bool>) -> bool {
    points(was_bystander) >= FATAL_POINTS
}

/// Weighs the crashes of a request. Each item tells whether it was a bystander there: its stream had begun, and it was
/// not the last to arrive.
///
/// That counts half. Such a stream is resumed just when the culprit is retried, often at the same engine, and goes on
/// after that crash too.
pub fn points(was_bystander: impl Iterator<Item = bool>) -> u32 {
    was_bystander.map(|was| if was { 1 } else { 2 }).sum()
}

/// The crashes that requests have lately caused, by a hash of each request and its tenant, so that repeats do not start
/// from nothing.
#[derive(Debug, Default)]
pub struct Quarantine {
    requests: VecDeque<Entry>,
    pub log: CrashLog,
}

#[derive(Debug)]
struct Entry {
    hash: u64,
    source: RequestSource,
    crashes: u32,
    since: Monotonic,
}

impl Quarantine {
    pub const TIME: Duration = Duration::from_secs(300);

    /// Records a request that has been found fatal.
    pub fn ban(&mut self, hash: u64, source: RequestSource, now: Monotonic) {
        self.acquit(hash);
        self.add(Entry { hash, source, crashes: CRASHES_MAX, since: now });
    }

    /// Records a request that has failed after one crash, since no other engine could take it.
    pub fn suspect(&mut self, hash: u64, source: RequestSource, now: Monotonic) {
        self.add(Entry { hash, source, crashes: 1, since: now });
    }

    pub fn acquit(&mut self, hash: u64) {
        self.requests.retain(|entry| entry.hash != hash);
    }

    /// Whether no body needs to be hashed and looked up.
    pub fn is_empty(&mut self, now: Monotonic) -> bool {
        while self.requests.pop_front_if(|entry| now.since(entry.since) >= Self::TIME).is_some() {}
        self.requests.is_empty()
    }

    pub fn crashes(&self, hash: u64, now: Monotonic) -> usize {
        let own = self.requests.iter().filter(|it| it.hash == hash && now.since(it.since) < Self::TIME);
        own.map(|entry| entry.crashes as usize).sum()
    }

    pub fn suspensions(&self, now: Monotonic) -> Vec<Suspension> {
        let banned =
            self.requests.iter().filter(|it| it.crashes >= CRASHES_MAX && now.since(it.since) < Self::TIME);
        self.log.suspensions(now).chain(banned.map(|entry| entry.suspension(now))).collect()
    }

    /// Forgets the crashes behind these suspensions. Returns what has ended.
    pub fn lift(&mut self, filter: &SuspensionFilter, now: Monotonic) -> Vec<Suspension> {
        let mut lifted = self.suspensions(now);
        lifted.retain(|it| filter.matches(it));
        self.requests.retain(|entry| !filter.matches(&entry.suspension(now)));
        self.log.lift(filter, now);
        lifted
    }

    fn add(&mut self, entry: Entry) {
        if self.requests.len() == REQUESTS_MAX {
            self.requests.pop_front();
        }
        self.requests.push_back(entry);
    }
}

impl Entry {
    fn suspension(&self, now: Monotonic) -> Suspension {
        let RequestSource { tenant, model, adapter, .. } = self.source.clone();
        Suspension {
            kind: SuspensionKind::Request,
            tenant,
            model: adapter.unwrap_or(model),
            version: None,
            crashes: self.crashes,
            seconds_left: (self.since + Quarantine::TIME).since(now).as_secs(),
        }
    }
}

/// One crash may have had any of the engine's requests as its cause.
const CRASHES_MAX: u32 = 2;
const FATAL_POINTS: u32 = 2 * CRASHES_MAX;
/// More than two engines hold.
const REQUESTS_MAX: usize = 1_024;

#[cfg(test)]
mod tests {
    use super::blame::tests::source;
    use super::*;
    use crate::clock::at_ms;

    #[test]
    fn a_stream_that_was_running_survives_both_crashes_of_a_fatal_prompt() {
        let is_fatal = |was_bystander: &[bool]| is_fatal(was_bystander.iter().copied());
        assert!(is_fatal(&[false, false]) && is_fatal(&[true, false, false]) && is_fatal(&[true; 4]));
        assert!(!is_fatal(&[false]) && !is_fatal(&[true, false]) && !is_fatal(&[true; 3]));
    }

    #[test]
    fn repeats_are_kept_out_for_five_minutes() {
        let mut quarantine = Quarantine::default();
        (0..=REQUESTS_MAX as u64).for_each(|request| quarantine.ban(request, source("a"), at_ms(0)));
        quarantine.suspect(2, source("a"), at_ms(1));
        let crashes = |request, ms| quarantine.crashes(request, at_ms(ms));
        assert_eq!(
            [crashes(0, 1), crashes(3, 299_999), crashes(3, 300_000), crashes(2, 300_000)],
            [0, 2, 0, 1]
        );
    }
}
