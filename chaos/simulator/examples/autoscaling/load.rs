//! The requests of a run. Each region replays a trace in a loop from its own offset, and repeats each request as often as
//! its daily curve says. So the trace's own bursts grow with the load, and are not averaged away.

use crate::regions::REGIONS;
use fastrand::Rng;
use simulator::autoscaled::{Arrival, EngineSpeed};
use std::f64::consts::TAU;
use types::results::TimeCurve;

/// Requests in the order of their arrival, the first at time zero.
#[derive(Debug)]
pub struct Trace(Vec<Arrival>);

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadTrace {
    #[error("line {0} is a request neither in Azure's CSV format nor in Mooncake's JSON format")]
    Line(usize),
    #[error("a trace must last between a minute and a day")]
    Length,
}

/// One day of one region.
struct Day {
    level: f64,
    peak_hour: f64,
    surge_ms: u32,
}

impl Trace {
    /// Reads `TIMESTAMP,ContextTokens,GeneratedTokens`, or lines with `timestamp`, `input_length` and `output_length`.
    pub fn read(text: &str) -> Result<Self, BadTrace> {
        let lines = text.lines().enumerate().filter(|(_, it)| !it.is_empty() && !it.starts_with("TIMESTAMP"));
        let read = |(at, line)| json_line(line).or_else(|| csv_line(line)).ok_or(BadTrace::Line(at + 1));
        let mut lines = lines.map(read).collect::<Result<Vec<_>, _>>()?;
        lines.sort_by(|one, other| one.0.total_cmp(&other.0));
        let (first, last) = lines.first().zip(lines.last()).ok_or(BadTrace::Length)?;
        if !(60_000.0..f64::from(DAY_MS)).contains(&(last.0 - first.0)) {
            return Err(BadTrace::Length);
        }
        Ok(Self(
            lines
                .iter()
                .map(|&(ms, prompt, output)| request((ms - first.0) as u32, prompt, output))
                .collect(),
        ))
    }

    /// An hour of random arrivals, five a second.
    pub fn invented(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let mut times: Vec<u32> = (1..18_000).map(|_| rng.u32(..HOUR_MS)).chain([0]).collect();
        times.sort_unstable();
        Self(times.into_iter().map(|at| request(at, rng.u32(50..2_000), rng.u32(10..500))).collect())
    }

    /// The requests of all regions, in order. At the peak of a usual day, those of one region keep `peak_slots` busy.
    pub fn spread(&self, peak_slots: f64, end_ms: u32, seed: u64) -> Vec<Arrival> {
        let period = self.0.last().map_or(0, |last| last.at_ms) + 1;
        let scale =
            peak_slots * f64::from(period) / self.0.iter().map(|it| f64::from(work_ms(it))).sum::<f64>();
        let (mut seeds, mut all) = (Rng::with_seed(seed), Vec::new());
        for (region, (_, _, longitude)) in (0..).zip(REGIONS) {
            let (mut rng, mut day_rng) = (seeds.fork(), seeds.fork());
            // Its days begin in its night, so that a new level is no large step.
            let ahead_ms = (longitude - 4 * 15).rem_euclid(360).cast_unsigned() * (DAY_MS / 360);
            let days: Vec<Day> = (0..=end_ms / DAY_MS + 1).map(|day| Day::new(day, &mut day_rng)).collect();
            let offset = rng.u32(..period);
            let replayed = (0..).flat_map(|turn| self.0.iter().map(move |it| (turn * period + it.at_ms, it)));
            let replayed = replayed.filter_map(|(at, it)| Some((at.checked_sub(offset)?, it)));
            for (at, request) in replayed.take_while(|(at, _)| *at < end_ms) {
                let local = at + ahead_ms;
                let copies = scale * days[(local / DAY_MS) as usize].factor(local % DAY_MS) + rng.f64();
                let copy = |_| Arrival { at_ms: at + rng.u32(..JITTER_MS), edge: region, ..*request };
                all.extend((0..copies as u32).map(copy));
            }
        }
        all.sort_unstable();
        all
    }
}

impl Day {
    /// The third day of each week is like a weekend: lower and later.
    fn new(number: u32, rng: &mut Rng) -> Self {
        let (level, peak_hour) = if number % 7 == 2 { (0.6, 13.0) } else { (1.0, 11.0) };
        Self {
            level: level * (0.85 + 0.3 * rng.f64()),
            peak_hour: peak_hour - 1.5 + 3.0 * rng.f64(),
            surge_ms: rng.u32(..DAY_MS - SURGE_MS),
        }
    }

    /// The load relative to a usual peak, `ms` after four in the morning.
    fn factor(&self, ms: u32) -> f64 {
        let wave = 0.5 + 0.5 * (TAU * (f64::from(ms) / f64::from(HOUR_MS) - self.peak_hour) / 24.0).cos();
        let surge = if (self.surge_ms..self.surge_ms + SURGE_MS).contains(&ms) { SURGE } else { 1.0 };
        (NIGHT + (self.level - NIGHT) * wave) * surge
    }
}

fn request(at_ms: u32, prompt_tokens: u32, output_tokens: u32) -> Arrival {
    let [prompt_tokens, output_tokens] = [prompt_tokens, output_tokens].map(|it| it.clamp(1, TOKENS_MAX));
    Arrival { at_ms, edge: 0, prompt_tokens, output_tokens }
}

/// How long a request holds a slot at [`STEADY`] speed.
pub(crate) fn work_ms(request: &Arrival) -> u32 {
    STEADY.alone_ms(request.prompt_tokens, request.output_tokens)
}

fn json_line(line: &str) -> Option<(f64, u32, u32)> {
    #[derive(serde::Deserialize)]
    struct Line {
        timestamp: f64,
        input_length: u32,
        output_length: u32,
    }
    let Line { timestamp, input_length, output_length } = serde_json::from_str(line).ok()?;
    Some((timestamp, input_length, output_length))
}

/// Such as `2023-11-16 18:15:46.68,374,44`. A trace that crosses the end of a month is rejected as too long.
fn csv_line(line: &str) -> Option<(f64, u32, u32)> {
    let [time, prompt, output] = line.split(',').collect::<Vec<_>>()[..] else { return None };
    let parts = time.split('+').next()?.split(['-', ' ', 'T', ':']).map(|part| part.parse().ok());
    let [_, _, day, hour, minute, second] = parts.collect::<Option<Vec<f64>>>()?[..] else { return None };
    Some((
        (((day * 24.0 + hour) * 60.0 + minute) * 60.0 + second) * 1000.0,
        prompt.parse().ok()?,
        output.parse().ok()?,
    ))
}

pub const HOUR_MS: u32 = 3_600_000;
const DAY_MS: u32 = 24 * HOUR_MS;
const NIGHT: f64 = 0.2;
const SURGE: f64 = 2.5;
const SURGE_MS: u32 = 600_000;
/// The copies of a request come from different clients, so not in the same millisecond.
const JITTER_MS: u32 = 10_000;
/// An engine that is as fast for a full batch as for one request.
pub const STEADY: EngineSpeed = EngineSpeed {
    prompt_tokens_per_second: 10_000.0,
    has_prompt_queue: false,
    each_token: TimeCurve { alone_us: 40_000, per_request_us: 0 },
};
/// One that slows down under load, like a model of 70B on four H100.
pub const SLOWING: EngineSpeed = EngineSpeed {
    prompt_tokens_per_second: 25_000.0,
    has_prompt_queue: true,
    each_token: TimeCurve { alone_us: 20_000, per_request_us: 800 },
};
const TOKENS_MAX: u32 = 1_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_formats_give_the_same_requests_and_bad_ones_are_named() {
        let csv = "TIMESTAMP,ContextTokens,GeneratedTokens\n2023-11-16 23:59:30.5,300,4\n2023-11-17 00:00:31.0,20,1\n";
        let json = r#"{"timestamp": 60507, "input_length": 20, "output_length": 1, "hash_ids": [1]}
                      {"timestamp": 7, "input_length": 300, "output_length": 4}"#;
        for text in [csv, json] {
            let times: Vec<_> =
                Trace::read(text).unwrap().0.iter().map(|it| (it.at_ms, work_ms(it))).collect();
            assert_eq!(times, [(0, 190), (60_500, 42)]);
        }
        assert_eq!(Trace::read(&format!("{csv}yesterday,1,1")).unwrap_err(), BadTrace::Line(4));
        assert_eq!(Trace::read("").unwrap_err(), BadTrace::Length);
    }
}
