//! Knows how long the old version takes and how much it says, so that both versions are measured against the same line.
//! The line of a time rises with the load of the replica, or a busy version would look worse than an idle one.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use types::results::{Speed, TimeCurve, TimeSamples};

/// The times of the old version in one region, by their kind and the bits of their tokens.
#[derive(Debug, Default)]
pub(crate) struct Paces(BTreeMap<(Time, u32), Pace>);

#[derive(Debug, Default)]
struct Pace {
    /// Each time with the requests that its replica was running.
    usual: Usual<(Duration, u64)>,
    /// The same, when they were last sorted.
    samples: TimeSamples,
}

/// What a time depends on, besides the version.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Work {
    pub(crate) tokens: u64,
    /// The requests at its replica; at least its own.
    pub(crate) running: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Time {
    FirstToken,
    /// The time of a whole response. It is kept for each token, so that a version which says more is not slow.
    Whole,
    Gap,
    EachToken,
}

/// The latest values of the old version.
#[derive(Debug, Default)]
pub(crate) struct Usual<T> {
    values: VecDeque<T>,
    added: usize,
    /// The 5th percentile, the 95th, and the greatest value; `None` until enough is known.
    marks: Option<[T; 3]>,
}

impl Paces {
    /// `None` until enough is known.
    pub(crate) fn is_slow(
        &self,
        kind: Time,
        Work { tokens, running }: Work,
        time: Duration,
        slowdown_percent: u32,
        speeds: &[Speed],
    ) -> Option<bool> {
        let curves = || speeds.iter().filter_map(|speed| kind.curve(speed));
        let high = |(key, pace): (&(Time, u32), &Pace)| Some((key.1, pace.high_at(running, curves())?));
        let size = kind.size(tokens);
        let usual = match kind {
            // A longer response spreads the time of its prompt over more tokens, and a shorter one takes less in all. So
            // either line is generous where the old version has no response of this length.
            Time::Whole => match self.0.range((kind, 0)..=(kind, size)).rev().find_map(high) {
                Some((_, each)) => each.saturating_mul(count(tokens)),
                None => {
                    let (size, each) = self.0.range((kind, size)..=(kind, u32::MAX)).find_map(high)?;
                    each.saturating_mul(2_u32.saturating_pow(size + 1))
                }
            },
            _ => high(self.0.get_key_value(&(kind, size))?)?.1,
        };
        let unnoticed = if kind == Time::EachToken { UNNOTICED_EACH } else { UNNOTICED };
        Some(time > beyond(usual, slowdown_percent) + unnoticed)
    }

    /// With `is_idle`, the old version has too little to do to show what is usual, so it only fills gaps.
    pub(crate) fn add(&mut self, kind: Time, Work { tokens, running }: Work, time: Duration, is_idle: bool) {
        let pace = self.0.entry((kind, kind.size(tokens))).or_default();
        if !is_idle || pace.usual.added < VALUES_MAX {
            pace.add(if kind == Time::Whole { time / count(tokens) } else { time }, running);
        }
    }
}

impl Pace {
    fn add(&mut self, time: Duration, running: u64) {
        self.usual.add((time, running));
        if self.usual.added.is_multiple_of(SORTED_EVERY) {
            self.samples = TimeSamples::default();
            for (time, running) in &self.usual.values {
                self.samples.add(*running as f64, *time);
            }
        }
    }

    /// The 95th percentile at this load. The planner's `curves` know of higher loads than a rollout may have seen.
    fn high_at(&self, running: u64, curves: impl Iterator<Item = TimeCurve>) -> Option<Duration> {
        let [_, (high, _), _] = self.usual.marks?;
        let factors =
            curves.map(|it| it.micros_at(running as f64) / it.micros_at(self.samples.mean_running()));
        let factor = factors.fold(self.samples.factor_at(running as f64), f64::max);
        Duration::try_from_secs_f64(high.as_secs_f64() * factor).ok()
    }
}

impl Time {
    fn curve(self, speed: &Speed) -> Option<TimeCurve> {
        match self {
            Self::FirstToken => speed.first_token,
            Self::Whole | Self::Gap | Self::EachToken => speed.each_token,
        }
    }

    fn size(self, tokens: u64) -> u32 {
        match self {
            Self::FirstToken => tokens.max(PROMPT_TOKENS_MIN).ilog2(),
            Self::Whole => count(tokens).ilog2(),
            Self::Gap | Self::EachToken => 0,
        }
    }
}

impl<T: Ord + Copy> Usual<T> {
    pub(crate) fn add(&mut self, value: T) {
        self.values.truncate(VALUES_MAX - 1);
        self.values.push_front(value);
        self.added += 1;
        if self.added.is_multiple_of(SORTED_EVERY) {
            let mut sorted = Vec::from(self.values.clone());
            sorted.sort_unstable();
            let at = |percent: usize| sorted[(sorted.len() * percent / 100).min(sorted.len() - 1)];
            self.marks = Some([5, 95, 100].map(at));
        }
    }
}

impl Usual<Duration> {
    pub(crate) fn beyond_all(&self, slowdown_percent: u32) -> Option<Duration> {
        self.values.iter().max().map(|longest| beyond(*longest, slowdown_percent) + UNNOTICED)
    }
}

impl Usual<u64> {
    /// Whether a response of this many tokens is of another order than those of the old version.
    pub(crate) fn is_odd(&self, tokens: u64) -> Option<bool> {
        let [short, _, longest] = self.marks?;
        Some(!(short / ODD_TIMES..=longest.saturating_mul(ODD_TIMES)).contains(&tokens))
    }
}

fn beyond(time: Duration, slowdown_percent: u32) -> Duration {
    time.saturating_mul(slowdown_percent.saturating_add(100)) / 100
}

fn count(tokens: u64) -> u32 {
    u32::try_from(tokens).unwrap_or(u32::MAX).max(1)
}

const VALUES_MAX: usize = 200;
const SORTED_EVERY: usize = 20;
/// Without these, the jitter of a fast engine would count.
const UNNOTICED: Duration = Duration::from_millis(100);
const UNNOTICED_EACH: Duration = Duration::from_millis(2);
/// Shorter prompts all take about the same time.
const PROMPT_TOKENS_MIN: u64 = 64;
/// A version may well reason at length, or answer briefly.
const ODD_TIMES: u64 = 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_replica_may_be_as_slow_as_the_old_version_was_at_its_peak() {
        let work = |running| Work { tokens: 100, running };
        let mut paces = Paces::default();
        for number in 0..100 {
            paces.add(Time::EachToken, work(1 + number % 3), Duration::from_millis(20), false);
        }
        let each_token = Some(TimeCurve { alone_us: 19_000, per_request_us: 1_000 });
        let known = [Speed { node_kind: "cpu".to_owned(), first_token: None, each_token }];
        let is_slow =
            |ms, speeds| paces.is_slow(Time::EachToken, work(42), Duration::from_millis(ms), 20, speeds);
        assert_eq!(
            [is_slow(60, &[]), is_slow(60, &known), is_slow(90, &known)],
            [true, false, true].map(Some)
        );
    }
}
