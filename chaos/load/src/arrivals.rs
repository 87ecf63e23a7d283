//! Plans when requests arrive and what each asks for. Responses have no influence. Pure.

use crate::prompt::Prompt;
use crate::trace::{BLOCK_TOKENS, Form, Trace};
use fastrand::Rng;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// One planned request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Arrival {
    /// Since the start of the run.
    pub at: Duration,
    /// Index of the target.
    pub target: usize,
    pub prompt: Prompt,
    pub output_tokens: u64,
}

/// All arrivals of a run, in order. The same seed gives the same arrivals.
#[derive(Debug)]
pub struct Schedule {
    source: Source,
    targets: usize,
    seed: u64,
    rng: Rng,
    number: u64,
}

#[derive(Debug)]
enum Source {
    Poisson { demand: Poisson, at: Duration },
    Trace { trace: Trace, block_tokens: u64 },
}

/// Independent arrivals, as from many clients.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Poisson {
    pub rate: Rate,
    pub duration: Duration,
    pub prompt_tokens: Span,
    pub output_tokens: Span,
}

/// Average arrivals per second: `20`, or `1..50` for a rate that changes evenly from the start to the end.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Rate {
    pub first: f64,
    pub last: f64,
}

/// How to replay a trace.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Playback {
    /// 2 = twice as fast as it was recorded.
    pub speed: f64,
    pub duration: Option<Duration>,
    pub prompt_tokens_max: u64,
    pub output_tokens_max: u64,
    /// Prompt tokens per hash id; prompts shrink in proportion.
    pub block_tokens: u64,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "the arrivals take {:.1} days, but a run lasts at most {} days; shorten it with `--duration` or speed it up with \
     `--speed`",
    days(*length), days(LENGTH_MAX)
)]
pub struct TooLong {
    length: Duration,
}

/// Numbers of requests that were shortened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, serde::Serialize)]
pub struct Clipped {
    pub prompts: u64,
    pub outputs: u64,
}

/// `32`, or `16..64` including both ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    pub min: u64,
    pub max: u64,
}

impl Schedule {
    pub fn poisson(demand: Poisson, targets: usize, seed: u64) -> Self {
        Self::new(Source::Poisson { demand, at: Duration::ZERO }, targets, seed)
    }

    /// The part of a trace that is replayed, with shortened requests.
    pub fn trace(
        mut trace: Trace,
        playback: Playback,
        targets: usize,
        seed: u64,
    ) -> Result<(Self, Clipped), TooLong> {
        let mut clipped = Clipped::default();
        let Playback { speed, duration, prompt_tokens_max, output_tokens_max, block_tokens } = playback;
        for row in &mut trace.rows {
            row.at = row.at.div_f64(speed);
        }
        if let Some(duration) = duration {
            trace.rows.truncate(trace.rows.partition_point(|row| row.at < duration));
        }
        let length = trace.rows.last().map(|row| row.at).unwrap_or_default();
        if length > LENGTH_MAX {
            return Err(TooLong { length });
        }
        for row in &mut trace.rows {
            let shrunk = row.prompt_tokens.saturating_mul(block_tokens).div_ceil(trace.form.block_tokens);
            row.prompt_tokens = shrunk.clamp(1, prompt_tokens_max);
            clipped.prompts += u64::from(shrunk > prompt_tokens_max);
            clipped.outputs += u64::from(row.output_tokens > output_tokens_max);
            row.output_tokens = row.output_tokens.clamp(1, output_tokens_max);
        }
        Ok((Self::new(Source::Trace { trace, block_tokens }, targets, seed), clipped))
    }

    fn new(source: Source, targets: usize, seed: u64) -> Self {
        Self { source, targets, seed, rng: Rng::with_seed(seed), number: 0 }
    }

    /// The time from the first arrival to the last.
    pub fn length(&self) -> Duration {
        match &self.source {
            Source::Poisson { demand, .. } => demand.duration,
            Source::Trace { trace, .. } => trace.rows.last().map(|row| row.at).unwrap_or_default(),
        }
    }

    /// Only known in advance for a trace.
    pub fn planned(&self) -> Option<usize> {
        match &self.source {
            Source::Poisson { .. } => None,
            Source::Trace { trace, .. } => Some(trace.rows.len()),
        }
    }

    pub fn form(&self) -> Option<Form> {
        match &self.source {
            Source::Poisson { .. } => None,
            Source::Trace { trace, .. } => Some(trace.form),
        }
    }
}

impl Iterator for Schedule {
    type Item = Arrival;

    fn next(&mut self) -> Option<Arrival> {
        let Self { source, rng, number, seed, .. } = self;
        let unshared = |tokens| Prompt {
            tokens,
            blocks: Vec::new(),
            block_tokens: BLOCK_TOKENS,
            seed: *seed,
            number: *number,
        };
        let (at, prompt, output_tokens) = match source {
            Source::Poisson { demand, at } => {
                // 1 - u is above 0, so its logarithm exists.
                let wait = demand.time_for(-(1.0 - rng.f64()).ln(), *at);
                *at += Duration::from_secs_f64(wait.min(demand.duration.as_secs_f64()));
                if *at >= demand.duration {
                    return None;
                }
                (*at, unshared(demand.prompt_tokens.draw(rng)), demand.output_tokens.draw(rng))
            }
            Source::Trace { trace, block_tokens } => {
                let row = trace.rows.get(usize::try_from(*number).ok()?)?;
                let blocks = trace.ids[row.ids.clone()].to_vec();
                let prompt = Prompt { blocks, block_tokens: *block_tokens, ..unshared(row.prompt_tokens) };
                (row.at, prompt, row.output_tokens)
            }
        };
        *number += 1;
        // Random, not in turn: only a random part of Poisson arrivals is again Poisson.
        Some(Arrival { at, target: rng.usize(..self.targets), prompt, output_tokens })
    }
}

impl Poisson {
    /// The seconds from `at` in which this many arrivals are expected. Infinite if a falling rate never brings them.
    fn time_for(&self, arrivals: f64, at: Duration) -> f64 {
        let slope = (self.rate.last - self.rate.first) / self.duration.as_secs_f64();
        let now = self.rate.first + slope * at.as_secs_f64();
        let then_squared = now * now + 2.0 * slope * arrivals;
        if then_squared < 0.0 { f64::INFINITY } else { 2.0 * arrivals / (now + then_squared.sqrt()) }
    }
}

impl FromStr for Rate {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (first, last) = text.split_once("..").unwrap_or((text, text));
        let number = |text: &str| text.parse().ok().filter(|number| (0.0..=RATE_MAX).contains(number));
        let rate = number(first).zip(number(last)).map(|(first, last)| Self { first, last });
        rate.filter(|rate| rate.first + rate.last > 0.0).ok_or_else(|| {
            format!("must be a number above 0 and at most {RATE_MAX} per second, or a ramp such as 1..50")
        })
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.first.total_cmp(&self.last).is_eq() {
            write!(formatter, "{}", self.first)
        } else {
            write!(formatter, "{} to {}", self.first, self.last)
        }
    }
}

fn days(length: Duration) -> f64 {
    length.as_secs_f64() / 86_400.0
}

impl Span {
    fn draw(self, rng: &mut Rng) -> u64 {
        rng.u64(self.min..=self.max)
    }
}

impl FromStr for Span {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let number =
            |text: &str| text.trim().parse::<u64>().ok().filter(|number| (1..=SPAN_MAX).contains(number));
        let (min, max) = match text.split_once("..") {
            Some((min, max)) => (number(min), number(max)),
            None => (number(text), number(text)),
        };
        match (min, max) {
            (Some(min), Some(max)) if min <= max => Ok(Self { min, max }),
            _ => Err("must be a number such as 32 or a range such as 16..64, from 1 to 1000000"),
        }
    }
}

impl fmt::Display for Span {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.min == self.max {
            write!(formatter, "{}", self.min)
        } else {
            write!(formatter, "{}..{}", self.min, self.max)
        }
    }
}

/// A week is the longest useful test; memory grows slowly with the length of a run.
pub const LENGTH_MAX: Duration = Duration::from_secs(7 * 86_400);
/// One process can send some tens of thousands per second.
const RATE_MAX: f64 = 100_000.0;
/// A million words are a body of 6 MB.
pub const SPAN_MAX: u64 = 1_000_000;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trace;

    const POISSON: Poisson = Poisson {
        rate: Rate { first: 50.0, last: 50.0 },
        duration: Duration::from_secs(400),
        prompt_tokens: Span { min: 16, max: 64 },
        output_tokens: Span { min: 32, max: 32 },
    };

    fn arrivals(seed: u64) -> Vec<Arrival> {
        Schedule::poisson(POISSON, 2, seed).collect()
    }

    #[test]
    fn the_same_seed_gives_the_same_arrivals() {
        assert_eq!(arrivals(7), arrivals(7));
        assert_ne!(arrivals(7), arrivals(8));
    }

    #[test]
    fn a_ramp_has_a_quarter_of_its_arrivals_in_its_slower_half() {
        for (ramp, share) in [("0..100", 0.25), ("100..0", 0.75)] {
            let all =
                Vec::from_iter(Schedule::poisson(Poisson { rate: ramp.parse().unwrap(), ..POISSON }, 1, 7));
            let early = all.iter().filter(|arrival| arrival.at < POISSON.duration / 2).count();
            assert!(all.len().abs_diff(20_000) < 500, "{ramp}: {}", all.len());
            assert!((early as f64 / all.len() as f64 - share).abs() < 0.01, "{ramp}: {early}");
        }
    }

    #[test]
    fn poisson_arrivals_have_the_rate_and_the_spread_that_they_should() {
        let arrivals = arrivals(7);
        let count = arrivals.len() as f64;
        // 20,000 are expected, give or take 141; five times that never happens by chance.
        assert!((count - 20_000.0).abs() < 700.0, "{count}");
        let waits: Vec<f64> =
            arrivals.windows(2).map(|pair| (pair[1].at - pair[0].at).as_secs_f64()).collect();
        let mean = waits.iter().sum::<f64>() / count;
        let variance = waits.iter().map(|wait| (wait - mean).powi(2)).sum::<f64>() / count;
        let ratio = variance.sqrt() / mean;
        assert!((0.95..1.05).contains(&ratio), "exponential waits spread as wide as their mean: {ratio}");
        assert!(arrivals.iter().all(|arrival| arrival.at < POISSON.duration));
    }

    #[test]
    fn lengths_and_targets_are_spread_evenly() {
        let arrivals = arrivals(7);
        let count = arrivals.len() as f64;
        let mean = arrivals.iter().map(|arrival| arrival.prompt.tokens).sum::<u64>() as f64 / count;
        assert!((39.0..41.0).contains(&mean), "{mean}");
        assert!(arrivals.iter().all(|arrival| (16..=64).contains(&arrival.prompt.tokens)));
        assert!(arrivals.iter().any(|arrival| arrival.prompt.tokens == 64));
        assert!(arrivals.iter().all(|arrival| arrival.output_tokens == 32));
        let second = arrivals.iter().filter(|arrival| arrival.target == 1).count() as f64 / count;
        assert!((0.48..0.52).contains(&second), "{second}");
    }

    fn recorded() -> Trace {
        let lines = [(0, 100, 10, "[1,2]"), (4000, 2048, 300, "[1,3,4,5]"), (10000, 0, 0, "[]")];
        let text: String = lines
            .iter()
            .map(|(at, prompt, output, ids)| {
                format!(
                    "{{\"timestamp\":{at},\"input_length\":{prompt},\"output_length\":{output},\"hash_ids\":{ids}}}\n"
                )
            })
            .collect();
        trace::read(&text).unwrap()
    }

    const PLAYBACK: Playback = Playback {
        speed: 2.0,
        duration: None,
        prompt_tokens_max: 512,
        output_tokens_max: 256,
        block_tokens: BLOCK_TOKENS,
    };

    #[test]
    fn a_trace_is_played_at_its_speed_and_clipped() {
        let (schedule, clipped) = Schedule::trace(recorded(), PLAYBACK, 1, 7).unwrap();
        assert_eq!((schedule.planned(), schedule.length()), (Some(3), Duration::from_secs(5)));
        assert_eq!(clipped, Clipped { prompts: 1, outputs: 1 });
        let shapes: Vec<_> = schedule
            .map(|arrival| (arrival.at.as_millis(), arrival.prompt.tokens, arrival.output_tokens))
            .collect();
        assert_eq!(shapes, [(0, 100, 10), (2000, 512, 256), (5000, 1, 1)]);
    }

    #[test]
    fn a_trace_is_cut_after_its_duration_and_only_what_is_left_counts_as_clipped() {
        let playback = Playback { duration: Some(Duration::from_secs(2)), ..PLAYBACK };
        let (schedule, clipped) = Schedule::trace(recorded(), playback, 1, 7).unwrap();
        assert_eq!((schedule.planned(), clipped), (Some(1), Clipped::default()));
    }

    #[test]
    fn a_trace_is_played_for_a_week_at_most() {
        // 10 s of trace.
        let slow = Playback { speed: 1.0 / 60_481.0, ..PLAYBACK };
        let error = Schedule::trace(recorded(), slow, 1, 7).unwrap_err().to_string();
        assert!(error.contains("7.0 days") && error.contains("at most 7 days"), "{error}");
        let cut = Playback { duration: Some(LENGTH_MAX), ..slow };
        assert_eq!(Schedule::trace(recorded(), cut, 1, 7).unwrap().0.planned(), Some(2));
        assert!(Schedule::trace(recorded(), Playback { speed: 1.0 / 60_480.0, ..PLAYBACK }, 1, 7).is_ok());
    }

    #[test]
    fn smaller_blocks_shrink_prompts_and_keep_what_they_share() {
        let (schedule, clipped) =
            Schedule::trace(recorded(), Playback { block_tokens: 16, ..PLAYBACK }, 1, 7).unwrap();
        assert_eq!(clipped.prompts, 0);
        let prompts: Vec<Prompt> = schedule.map(|arrival| arrival.prompt).collect();
        assert_eq!((prompts[0].tokens, prompts[1].tokens), (4, 64));
        assert_eq!((prompts[1].block_tokens, &prompts[1].blocks), (16, &vec![1, 3, 4, 5]));
    }

    #[test]
    fn a_span_is_a_number_or_two() {
        assert_eq!("32".parse(), Ok(Span { min: 32, max: 32 }));
        assert_eq!("16..64".parse(), Ok(Span { min: 16, max: 64 }));
        for bad in ["", "0", "-1", "64..16", "..", "1..", "1.5", "1000001", "1...2"] {
            assert!(bad.parse::<Span>().is_err(), "{bad}");
        }
    }
}
