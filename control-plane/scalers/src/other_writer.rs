//! Notices that something else sets a platform's number, so that two scalers do not fight over it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// What one driver knows about the number.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// How long after a write the platform may still show an older number.
    lag: Duration,
    number: Option<u32>,
    /// A write without a response, which may still take effect.
    unconfirmed: Option<u32>,
    /// The numbers that our writes have replaced within `lag`, and when.
    replaced: BTreeMap<u32, Instant>,
    other_wrote_at: Option<Instant>,
}

/// The number that counts for a platform, and whether something else writes it too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PlatformNumber {
    /// The number that we wrote last, if the platform shows an older one.
    pub number: u32,
    /// The driver must not write.
    pub has_other_writer: bool,
}

impl Ledger {
    pub fn new(lag: Duration) -> Self {
        Self { lag, ..Self::default() }
    }

    pub fn see(&mut self, shown: u32, wanted: Option<u32>, now: Instant) -> PlatformNumber {
        self.replaced.retain(|_, at| now.duration_since(*at) < self.lag);
        if self.unconfirmed == Some(shown) {
            self.confirm(now);
        }
        let mut number = *self.number.get_or_insert(shown);
        if shown != number && !self.replaced.contains_key(&shown) {
            (number, self.number, self.other_wrote_at) = (shown, Some(shown), Some(now));
        }
        let is_disputed = wanted.is_some_and(|wanted| wanted != number);
        self.other_wrote_at.take_if(|at| !is_disputed || now.duration_since(*at) >= QUIET);
        PlatformNumber { number, has_other_writer: self.other_wrote_at.is_some() }
    }

    /// Call it before `see`, if the platform may have moved its number in this direction by itself.
    #[cfg(any(feature = "aws", feature = "rest"))]
    pub fn excuse(&mut self, direction: std::cmp::Ordering, shown: u32, now: Instant) {
        let is_old = self.replaced.get(&shown).is_some_and(|at| now.duration_since(*at) < self.lag);
        if self.number.is_some_and(|number| shown.cmp(&number) == direction)
            && !is_old
            && self.unconfirmed != Some(shown)
        {
            self.replaced.extend(self.number.replace(shown).map(|old| (old, now)));
        }
    }

    /// The last write has failed, and has left this number.
    #[cfg(feature = "rest")]
    pub fn reset(&mut self, number: u32) {
        (self.number, self.unconfirmed) = (Some(number), None);
    }

    /// Call it before the request, which may take effect even if it fails or is cancelled.
    pub fn announce(&mut self, number: u32) {
        self.unconfirmed = Some(number);
    }

    /// The announced write has taken effect.
    pub fn confirm(&mut self, now: Instant) {
        if let Some(old) = self.unconfirmed.take().and_then(|new| self.number.replace(new)) {
            self.replaced.insert(old, now);
        }
    }
}

/// How long another writer must leave the number alone. Argo CD syncs every 3 minutes, and autoscalers more often.
const QUIET: Duration = Duration::from_secs(300);

#[cfg(test)]
mod tests {
    use super::*;

    /// A ledger that has seen 2 and announced 3, and a clock in seconds.
    fn growing(lag_seconds: u64) -> (Ledger, impl Fn(u64) -> Instant) {
        let (mut ledger, start) = (Ledger::new(Duration::from_secs(lag_seconds)), Instant::now());
        assert!(!ledger.see(2, Some(3), start).has_other_writer);
        ledger.announce(3);
        (ledger, move |seconds| start + Duration::from_secs(seconds))
    }

    #[test]
    fn another_writer_counts_until_it_has_been_quiet_for_five_minutes() {
        let (mut ledger, at) = growing(0);
        ledger.confirm(at(0));
        let seen = [(2, 0), (7, 200), (7, 499), (7, 500)]
            .map(|(n, s)| ledger.see(n, Some(3), at(s)).has_other_writer);
        assert_eq!(seen, [true, true, true, false]);
    }

    #[test]
    fn there_is_no_other_writer_without_a_dispute() {
        let (mut ledger, at) = growing(0);
        let steps = [(5, Some(3)), (5, Some(5)), (5, Some(6)), (8, None), (8, Some(6))];
        let seen = steps.map(|(shown, wanted)| ledger.see(shown, wanted, at(1)).has_other_writer);
        assert_eq!(seen, [true, false, false, false, false]);
    }

    #[test]
    fn a_cancelled_write_may_take_effect_later() {
        let (mut ledger, at) = growing(0);
        for shown in [2, 3] {
            assert_eq!(
                ledger.see(shown, Some(9), at(1)),
                PlatformNumber { number: shown, has_other_writer: false }
            );
        }
    }

    #[test]
    fn an_old_number_implies_another_writer_only_after_the_lag() {
        let (mut ledger, at) = growing(30);
        ledger.confirm(at(0));
        for (shown, seconds) in [(2, 1), (3, 2), (2, 29)] {
            assert_eq!(
                ledger.see(shown, Some(3), at(seconds)),
                PlatformNumber { number: 3, has_other_writer: false }
            );
        }
        assert_eq!(ledger.see(2, Some(3), at(30)), PlatformNumber { number: 2, has_other_writer: true });
    }
}
