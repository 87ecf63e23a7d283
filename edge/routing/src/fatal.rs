//! Stops a request that crashes engines, for example by running them out of memory. Retries would take it to all.

pub mod adapters;

use adapters::AdapterCrashes;
use std::collections::VecDeque;
use std::time::Duration;
use types::Monotonic;

/// Whether a request has been at too many crashes. Each item tells whether it was a bystander there: its stream had
/// begun, and it was not the last to arrive.
///
/// That counts half. Such a stream is resumed just when the culprit is retried, often at the same engine, and goes on
/// after that crash too.
pub fn is_fatal(was_bystander: impl Iterator<Item = bool>) -> bool {
    was_bystander.map(|was| if was { 1 } else { 2 }).sum::<u32>() >= 2 * CRASHES_MAX
}

/// The crashes that requests have lately caused, by a hash of each request and its tenant, so that repeats do not start
/// from nothing.
#[derive(Debug, Default)]
pub struct Quarantine {
    requests: VecDeque<(u64, usize, Monotonic)>,
    pub adapters: AdapterCrashes,
}

impl Quarantine {
    pub const TIME: Duration = Duration::from_secs(300);

    /// Records a request that has been found fatal.
    pub fn ban(&mut self, request: u64, now: Monotonic) {
        self.add(request, CRASHES_MAX as usize, now);
    }

    /// Records a request that has failed after one crash, since no other engine could take it.
    pub fn suspect(&mut self, request: u64, now: Monotonic) {
        self.add(request, 1, now);
    }

    pub fn is_empty(&mut self, now: Monotonic) -> bool {
        while self.requests.pop_front_if(|(.., since)| now.since(*since) >= Self::TIME).is_some() {}
        self.requests.is_empty()
    }

    pub fn crashes(&self, request: u64, now: Monotonic) -> usize {
        let own = self
            .requests
            .iter()
            .filter(|(known, _, since)| *known == request && now.since(*since) < Self::TIME);
        own.map(|(_, crashes, _)| crashes).sum()
    }

    fn add(&mut self, request: u64, crashes: usize, now: Monotonic) {
        if self.requests.len() == REQUESTS_MAX {
            self.requests.pop_front();
        }
        self.requests.push_back((request, crashes, now));
    }
}

/// One crash may have had any of the engine's requests as its cause.
const CRASHES_MAX: u32 = 2;
/// More than two engines hold.
const REQUESTS_MAX: usize = 1_024;

#[cfg(test)]
mod tests {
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
        (0..=REQUESTS_MAX as u64).for_each(|request| quarantine.ban(request, at_ms(0)));
        quarantine.suspect(2, at_ms(1));
        let crashes = |request, ms| quarantine.crashes(request, at_ms(ms));
        assert_eq!(
            [crashes(0, 1), crashes(3, 299_999), crashes(3, 300_000), crashes(2, 300_000)],
            [0, 2, 0, 1]
        );
    }
}
