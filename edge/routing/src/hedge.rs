//! Decides when a first token is late enough for a second attempt beside the first, a hedge.
//!
//! An attempt is late once 95 % of first tokens in that region and of that version came sooner. A budget limits
//! hedges: when everything is slow, everything is late, and hedging all of it would double the load.

use crate::window::Window;
use std::collections::BTreeMap;
use std::time::Duration;
use types::{ModelVersion, Monotonic, RegionName};

/// Recent times to the first token, for each region and version.
#[derive(Debug, Default)]
pub struct FirstTokens {
    histograms: BTreeMap<(RegionName, ModelVersion), Histogram>,
}

#[derive(Debug, Clone)]
pub struct HedgeBudget {
    requests: Window,
    hedges: Window,
}

/// A histogram with steps of a quarter octave, for the current period and the one before. Its error is at most 19 %,
/// its size 560 bytes.
#[derive(Debug, Clone)]
struct Histogram {
    period: u64,
    current: [u32; SIZES],
    before: [u32; SIZES],
}

impl FirstTokens {
    /// Records a time to the first token. An attempt that lost to its hedge counts with the time it was waited for.
    /// Otherwise slow attempts would vanish from the statistics, and hedges would start earlier and earlier.
    pub fn observe(&mut self, region: &RegionName, version: ModelVersion, took: Duration, now: Monotonic) {
        let key = (region.clone(), version);
        if !self.histograms.contains_key(&key) && self.histograms.len() >= HISTOGRAMS_MAX {
            let oldest = self.histograms.iter().min_by_key(|(_, histogram)| histogram.period);
            let Some(oldest) = oldest.map(|(key, _)| key.clone()) else { return };
            self.histograms.remove(&oldest);
        }
        self.histograms.entry(key).or_insert_with(|| Histogram::new(now)).add(took, now);
    }

    /// How long to wait before a hedge. `None` if there are too few samples, or if the prompt is too long to be
    /// prefilled twice.
    pub fn hedge_after(
        &self,
        region: &RegionName,
        version: ModelVersion,
        prompt_tokens: u64,
        now: Monotonic,
    ) -> Option<Duration> {
        if prompt_tokens > PROMPT_TOKENS_MAX {
            return None;
        }
        let p95 = self.histograms.get(&(region.clone(), version))?.p95(now)?;
        Some(p95.max(HEDGE_AFTER_MIN))
    }
}

impl Histogram {
    fn new(now: Monotonic) -> Self {
        Self { period: period(now), current: [0; SIZES], before: [0; SIZES] }
    }

    fn add(&mut self, took: Duration, now: Monotonic) {
        match period(now).saturating_sub(self.period) {
            0 => {}
            1 => self.before = std::mem::replace(&mut self.current, [0; SIZES]),
            _ => (self.before, self.current) = ([0; SIZES], [0; SIZES]),
        }
        self.period = self.period.max(period(now));
        let count = &mut self.current[size(took)];
        *count = count.saturating_add(1);
    }

    fn p95(&self, now: Monotonic) -> Option<Duration> {
        let counts = |size: usize| match period(now).saturating_sub(self.period) {
            0 => u64::from(self.current[size]) + u64::from(self.before[size]),
            1 => u64::from(self.current[size]),
            _ => 0,
        };
        let total: u64 = (0..SIZES).map(counts).sum();
        if total < HEDGE_SAMPLES_MIN {
            return None;
        }
        let mut below = 0;
        let found = (0..SIZES).find(|size| {
            below += counts(*size);
            below * 100 >= total * 95
        });
        found.map(upper_end)
    }
}

fn period(now: Monotonic) -> u64 {
    now.since(Monotonic::default()).as_secs() / PERIOD_S
}

fn size(took: Duration) -> usize {
    let steps = (took.as_secs_f64() / SMALLEST.as_secs_f64()).max(1.0).log2() * STEPS_PER_OCTAVE;
    (steps as usize).min(SIZES - 1)
}

fn upper_end(size: usize) -> Duration {
    SMALLEST.mul_f64(((size + 1) as f64 / STEPS_PER_OCTAVE).exp2())
}

impl Default for HedgeBudget {
    fn default() -> Self {
        let window = || Window::new(BUDGET_SLOT);
        Self { requests: window(), hedges: window() }
    }
}

impl HedgeBudget {
    /// Records a request, of which hedges may be a share.
    pub fn earned(&mut self, now: Monotonic) {
        self.requests.add(1, now);
    }

    /// Pays for a hedge. Returns false if the budget is spent.
    pub fn take(&mut self, now: Monotonic) -> bool {
        let hedges = self.hedges.sum(now);
        let may = hedges < HEDGES_FREE || hedges * 100 < self.requests.sum(now) * HEDGES_PERCENT;
        if may {
            self.hedges.add(1, now);
        }
        may
    }
}

const SMALLEST: Duration = Duration::from_millis(1);
const STEPS_PER_OCTAVE: f64 = 4.0;
/// Up to 1 ms · 2^(70/4), which is three minutes: no request waits longer for its first token.
const SIZES: usize = 70;
/// Samples are dropped after one to two minutes.
const PERIOD_S: u64 = 60;
/// With fewer samples, the 95th percentile is just the largest one.
pub const HEDGE_SAMPLES_MIN: u64 = 20;
/// Ten regions with a hundred versions. Beyond that, the least recently used entry is dropped.
const HISTOGRAMS_MAX: usize = 1_000;
/// About 50 ms of an accelerator. A longer prompt costs more than the wait that it might save.
const PROMPT_TOKENS_MAX: u64 = 2_048;
/// The normal jitter of a fast pool is not a reason to send a request twice.
const HEDGE_AFTER_MIN: Duration = Duration::from_millis(20);
const BUDGET_SLOT: Duration = Duration::from_secs(1);
/// By definition, 5 % of attempts are slower than the 95th percentile.
const HEDGES_PERCENT: u64 = 5;
const HEDGES_FREE: u64 = 2;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::at;
    use proptest::prelude::*;

    fn here() -> (RegionName, ModelVersion) {
        ("us-east".parse().unwrap(), ModelVersion::from_digest([1; 32]))
    }

    fn after(seen: &FirstTokens, prompt: u64, now: Monotonic) -> Option<Duration> {
        let (region, version) = here();
        seen.hedge_after(&region, version, prompt, now)
    }

    #[test]
    fn an_attempt_is_late_after_the_95th_percentile() {
        let (region, version) = here();
        let mut seen = FirstTokens::default();
        assert_eq!(after(&seen, 10, at(0)), None, "no samples");
        for request in 0..100 {
            let took = if request % 20 == 0 { 3_000 } else { 100 };
            seen.observe(&region, version, Duration::from_millis(took), at(0));
        }
        let late = after(&seen, 10, at(0)).unwrap().as_millis();
        assert!((100..=120).contains(&late), "{late}");
        assert_eq!(after(&seen, PROMPT_TOKENS_MAX + 1, at(0)), None, "too long a prompt");
        assert!(after(&seen, 10, at(119)).is_some());
        assert_eq!(after(&seen, 10, at(120)), None, "samples have expired");
        seen.observe(&region, version, Duration::from_millis(1), at(600));
        assert_eq!(after(&seen, 10, at(600)), None, "samples from before the pause do not come back");
    }

    #[test]
    fn hedges_do_not_double_the_load_when_everything_is_slow() {
        let mut budget = HedgeBudget::default();
        let mut hedges = 0;
        for request in 0..6_000 {
            let now = Monotonic::from_micros(request * 10_000);
            budget.earned(now);
            hedges += u32::from(budget.take(now));
        }
        assert!((290..=310).contains(&hedges), "{hedges}");
    }

    #[test]
    fn the_number_of_histograms_is_bounded() {
        let (region, _) = here();
        let mut seen = FirstTokens::default();
        for number in 0..2 * HISTOGRAMS_MAX {
            let mut digest = [0; 32];
            digest[..8].copy_from_slice(&number.to_le_bytes());
            seen.observe(&region, ModelVersion::from_digest(digest), SMALLEST, at(number as u64));
        }
        assert_eq!(seen.histograms.len(), HISTOGRAMS_MAX);
    }

    proptest! {
        #[test]
        fn the_histogram_is_at_most_a_quarter_octave_off(
            mut samples in prop::collection::vec(1_000_u64..100_000_000, 20..200),
        ) {
            let mut histogram = Histogram::new(at(0));
            for micros in &samples {
                histogram.add(Duration::from_micros(*micros), at(0));
            }
            samples.sort();
            let truth = samples[(samples.len() * 95).div_ceil(100) - 1] as f64;
            let estimate = histogram.p95(at(0)).unwrap().as_micros() as f64;
            prop_assert!(estimate >= truth * 0.999 && estimate <= truth * 1.2, "{estimate} for {truth}");
        }
    }
}
