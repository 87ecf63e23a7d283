//! Finds the load from which requests miss one target too often.

use types::attainment::{ByLoad, Tally};

/// What the results say about that load.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Bound {
    Unknown,
    /// Requests meet the target at all loads so far, and would probably meet it at this one.
    AtLeast(f64),
    /// They meet it up to this load, and miss it above.
    At(f64),
    /// They miss it at all loads so far, and would probably meet it at this one.
    Below(f64),
    /// Less load would not help.
    Missed {
        /// That was measured at low loads.
        is_certain: bool,
    },
}

/// The results for one target.
#[derive(Clone, Copy)]
pub(super) struct Evidence<'a> {
    pub(super) results: &'a ByLoad,
    pub(super) target_seconds: f64,
    pub(super) allowed_share: f64,
    pub(super) is_first_token: bool,
}

impl Evidence<'_> {
    /// Each load has a surplus: the misses that it is allowed, less those that it has had. Misses grow with the load, so
    /// the best place to cut is where the sum of the surpluses below is greatest. That is where an isotonic regression
    /// crosses the allowed share, and it assumes no shape of the curve.
    pub(super) fn bound(self) -> Bound {
        let mut sum = 0.0;
        let mut best = (0, 0.0);
        for (load, tally) in &self.results.tallies {
            sum += self.surplus(*tally);
            if sum > best.1 {
                best = (*load, sum);
            }
        }
        let (load, surplus) = best;
        match (surplus >= SURPLUS_MIN, surplus - sum >= MISSES_MIN) {
            (true, true) => Bound::At(load.into()),
            (true, false) => Bound::AtLeast(self.above_all()),
            (false, true) => self.below_all(),
            (false, false) => Bound::Unknown,
        }
    }

    fn surplus(self, tally: Tally) -> f64 {
        self.allowed_share * tally.requests() - tally.missed()
    }

    /// The highest load that has a clear surplus, together with all above it.
    fn highest_proven(self) -> f64 {
        let mut sum = 0.0;
        let proven = self.results.tallies.iter().rev().find(|(_, tally)| {
            sum += self.surplus(**tally);
            sum >= SURPLUS_MIN
        });
        proven.map_or(0.0, |(load, _)| (*load).into())
    }

    /// The lowest load that clearly misses, together with all below it.
    fn lowest_missed(self) -> f64 {
        let mut sum = 0.0;
        let missed = self.results.tallies.iter().find(|(_, tally)| {
            sum -= self.surplus(**tally);
            sum >= MISSES_MIN
        });
        missed.map_or(self.results.times.mean_running(), |(load, _)| (*load).into())
    }

    /// The planner's margin keeps even the highest loads well below the slots, so these may be well above what is proven.
    /// The times for each token scatter little, and their line tells how far.
    fn above_all(self) -> f64 {
        let proven = self.highest_proven();
        let total = self.results.total();
        if total.missed() > FAR_WITHIN * self.allowed_share * total.requests() {
            return proven;
        }
        let most = BEYOND_PROVEN * proven + 1.0;
        if self.is_first_token {
            return most;
        }
        let times = &self.results.times;
        let room = LINE_USED * self.target_seconds - times.mean_seconds();
        (times.mean_running() + room / times.steepest_slope()).min(most).max(proven + 1.0)
    }

    /// No load has met the target. The line of mean times tells whether a lower one could.
    fn below_all(self) -> Bound {
        let lowest = self.lowest_missed();
        if lowest <= 1.0 {
            return Bound::Missed { is_certain: true };
        }
        let times = &self.results.times;
        let mean = times.mean_seconds();
        let slope =
            if times.mean_running() - lowest >= SPREAD_MIN.max(SPREAD_SHARE_MIN * times.mean_running()) {
                times.curve().map_or(times.steepest_slope(), |curve| curve.per_request_us as f64 / 1e6)
            } else {
                mean / times.mean_running()
            };
        let alone = mean - slope * (times.mean_running() - 1.0);
        let room = LINE_USED * self.target_seconds - alone;
        // From a far higher load the line says little about an idle replica, and halving that load costs little.
        let is_too_slow = room <= 0.0 && alone > ALONE_SHARE_MIN * (alone + slope * (lowest - 1.0));
        let is_scatter = mean < self.target_seconds && alone > (1.0 - LOAD_SHARE_MIN) * mean;
        // No engine is faster for one request than its share of a batch.
        let is_impossible = mean / times.mean_running() > self.target_seconds;
        // At any load, some requests find no other prompt ahead of them.
        let total = self.results.total();
        let is_never_met = self.is_first_token && total.missed() > NEARLY_ALL * total.requests();
        if is_too_slow || is_scatter || is_impossible || is_never_met {
            return Bound::Missed { is_certain: is_too_slow };
        }
        let by_line = if room > 0.0 { 1.0 + room / slope } else { lowest / 2.0 };
        Bound::Below(by_line.max(lowest / 4.0).min(STEP_DOWN * lowest))
    }
}

/// The slots that follow from the bounds of all targets, and from those `before`.
pub(super) fn slots(bounds: &[Bound], before: Option<u32>) -> Option<u32> {
    let before = before.map(f64::from);
    let most = |bound: &Bound| match *bound {
        Bound::At(load) | Bound::Below(load) => Some(load),
        Bound::AtLeast(load) => before.map(|before| load.clamp(before, STEP_UP * before + 1.0)),
        Bound::Unknown => before,
        Bound::Missed { .. } => None,
    };
    bounds.iter().filter_map(most).reduce(f64::min).map(|slots| slots.max(1.0) as u32)
}

/// Misses beyond the allowed ones that are no chance.
pub(super) const MISSES_MIN: f64 = 5.0;
/// At p95, that takes 40 requests without a miss.
const SURPLUS_MIN: f64 = 2.0;
/// If the load explains less of the mean time, it is not why some requests take far longer.
const LOAD_SHARE_MIN: f64 = 0.2;
/// A fixed number of clients keeps the load nearly the same. A line through such loads is only noise.
const SPREAD_MIN: f64 = 3.0;
const SPREAD_SHARE_MIN: f64 = 0.05;
const NEARLY_ALL: f64 = 0.999;
const STEP_DOWN: f64 = 0.9;
const STEP_UP: f64 = 1.1;
const BEYOND_PROVEN: f64 = 1.45;
/// Of the misses that are allowed. With more, some minutes already miss.
const FAR_WITHIN: f64 = 0.25;
const ALONE_SHARE_MIN: f64 = 0.4;
/// The rest of the target is left for the scatter around the line.
const LINE_USED: f64 = 0.95;

#[cfg(test)]
mod tests {
    use super::*;
    use std::ops::RangeInclusive;
    use std::time::Duration;
    use types::attainment::{Attainment, TimedRequest};
    use types::intent::Targets;

    /// A hundred requests at each load, against a target of 40 ms. `time_ms` gets the load and the request's number.
    fn bound(loads: RangeInclusive<u32>, time_ms: impl Fn(u32, u32) -> u32) -> Bound {
        let mut all = Attainment::new(Targets { each_token_ms: Some(40), ..Targets::default() });
        let tenant = &"acme".parse().unwrap();
        for (load, number) in loads.flat_map(|load| (0..100).map(move |number| (load, number))) {
            let time = Duration::from_millis(time_ms(load, number).into());
            let running = load.into();
            all.add(
                TimedRequest { tenant, prompt_tokens: 1, running, first_token: time, each_token: Some(time) },
                None,
            );
        }
        Evidence {
            results: &all.each_token,
            target_seconds: 0.04,
            allowed_share: 0.05,
            is_first_token: false,
        }
        .bound()
    }

    #[test]
    fn the_bound_is_where_the_percentile_crosses_the_target_also_beyond_the_loads_so_far() {
        let line = |load, _| 20 + load;
        assert_eq!(bound(10..=30, line), Bound::At(20.0));
        assert!(matches!(bound(5..=14, line), Bound::AtLeast(load) if load.round() == 18.0));
        assert!(matches!(bound(50..=60, line), Bound::Below(load) if load.round() == 18.0));
        let every_tenth_is_slower = |load, number| 20 + load + if number < 10 { 5 } else { 0 };
        assert_eq!(bound(10..=30, every_tenth_is_slower), Bound::At(15.0));
    }

    #[test]
    fn misses_that_load_does_not_cause_set_no_bound() {
        let predicted = Bound::Missed { is_certain: false };
        assert_eq!(bound(10..=30, |load, _| 45 + load), Bound::Missed { is_certain: true });
        assert_eq!(bound(2..=30, |_, number| if number < 10 { 50 } else { 20 }), predicted);
        assert_eq!(bound(1..=3, |load, _| 10 + 35 * load), Bound::Missed { is_certain: true });
    }

    #[test]
    fn slots_stay_until_evidence_moves_them() {
        let missed = Bound::Missed { is_certain: false };
        for (bounds, before, expected) in [
            ([Bound::Unknown, Bound::AtLeast(90.0)], None, None),
            ([Bound::AtLeast(3.0), Bound::AtLeast(3.0)], Some(20), Some(20)),
            ([Bound::AtLeast(22.0), Bound::AtLeast(30.0)], Some(20), Some(22)),
            ([Bound::At(12.0), Bound::AtLeast(30.0)], Some(20), Some(12)),
            ([missed, Bound::At(30.0)], Some(20), Some(30)),
            ([missed, missed], Some(20), None),
        ] {
            assert_eq!(slots(&bounds, before), expected, "{bounds:?}");
        }
    }
}
