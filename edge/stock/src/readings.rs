//! Decides whose reading of an engine's metrics page an edge goes by. To render that page takes vLLM 5 ms in the process
//! that streams tokens, so its agent or two edges read it for all.
//!
//! A relayed reading is enough while all is well. Only what an edge has read itself makes it suspect a hang or a restart.

use crate::Gauges;
use std::time::Duration;
use types::Monotonic;
use types::briefing::Reading;

/// A reading of another process.
#[derive(Debug, Clone, Copy)]
pub struct Relayed {
    pub gauges: Gauges,
    pub at: Monotonic,
}

/// What the edge has at a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stake {
    Nothing,
    /// Requests of which some have advanced, or it has had some lately.
    Output,
    /// Requests, of which only the page can show that they advance.
    Silence,
    /// It reads the page for the others.
    Duty,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    Relayed,
    Own,
    /// The last reading has to do until the next turn.
    Wait,
    /// The edge does not need the page.
    Nobody,
}

/// The last reading, of this edge or another process.
#[derive(Debug, Default)]
pub struct Readings {
    last: Option<Relayed>,
    /// It showed no progress.
    stands_still: bool,
}

impl Relayed {
    /// `None` if no page could have said that, or if it is from before this process began.
    pub fn new(reading: &Reading, arrived: Monotonic) -> Option<Self> {
        let at =
            arrived.since(Monotonic::default()).checked_sub(Duration::from_millis(reading.age_ms.into()))?;
        Some(Self { gauges: Gauges::from_reading(reading)?, at: Monotonic::default() + at })
    }

    /// How long an engine that shows `gauges` now has had work and computed nothing, as far as this reading proves it.
    pub fn still_for(&self, gauges: &Gauges, now: Monotonic) -> Duration {
        let is_still = self.gauges.running > Some(0) && gauges.has_worked_since(&self.gauges) == Some(false);
        if is_still { now.since(self.at) } else { Duration::ZERO }
    }
}

impl Readings {
    pub fn source(&self, relayed: Option<Relayed>, stake: Stake, now: Monotonic) -> Source {
        let relayed = relayed.filter(|relayed| stake != Stake::Duty && now.since(relayed.at) < AGE_MAX);
        let Some(relayed) = relayed else {
            return if stake == Stake::Nothing { Source::Nobody } else { Source::Own };
        };
        let Some(last) = self.last else { return Source::Relayed };
        // Counters must not seem to run backwards, and ages are not exact.
        if relayed.at < last.at + NEWER_BY {
            let may_wait = stake != Stake::Silence || !self.stands_still && now.since(last.at) < SILENCE_MAX;
            return if may_wait { Source::Wait } else { Source::Own };
        }
        let is_suspect =
            stake == Stake::Silence && relayed.gauges.has_worked_since(&last.gauges) == Some(false);
        if is_suspect || relayed.gauges.has_restarted_since(&last.gauges) {
            Source::Own
        } else {
            Source::Relayed
        }
    }

    /// `None` if there is no reading in this turn.
    pub fn record(&mut self, reading: Option<Relayed>) {
        let both = reading.zip(std::mem::replace(&mut self.last, reading));
        self.stands_still =
            both.is_some_and(|(new, old)| new.gauges.has_worked_since(&old.gauges) == Some(false));
    }
}

/// A reading waits up to a second each at its reader, at two voters and here.
const AGE_MAX: Duration = Duration::from_secs(4);
const NEWER_BY: Duration = Duration::from_millis(500);
const SILENCE_MAX: Duration = Duration::from_millis(2_900);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edge_reads_the_page_itself_only_on_duty_or_on_suspicion() {
        let start = Monotonic::default();
        let at = |ms| start + Duration::from_millis(ms);
        let reading = |ms, tokens: u32, started: u32| {
            let page =
                format!("vllm:generation_tokens_total {tokens}\nprocess_start_time_seconds {started}\n");
            Some(Relayed { gauges: Gauges::parse(types::Engine::Vllm, page.as_bytes()), at: at(ms) })
        };
        let mut readings = Readings::default();
        readings.record(reading(0, 10, 1));
        for (what, relayed, stake, now, expected) in [
            ("progress", reading(1_000, 11, 1), Stake::Silence, 2_000, Source::Relayed),
            ("idle", reading(1_000, 10, 1), Stake::Nothing, 2_000, Source::Relayed),
            ("a hang", reading(1_000, 10, 1), Stake::Silence, 2_000, Source::Own),
            ("a restart", reading(1_000, 0, 2), Stake::Nothing, 2_000, Source::Own),
            ("on duty", reading(1_000, 11, 1), Stake::Duty, 2_000, Source::Own),
            ("the same again", reading(0, 10, 1), Stake::Silence, 2_000, Source::Wait),
            ("the same for long", reading(0, 10, 1), Stake::Silence, 3_000, Source::Own),
            ("both readers are lost", reading(0, 10, 1), Stake::Output, 4_000, Source::Own),
            ("and nothing runs there", None, Stake::Nothing, 4_000, Source::Nobody),
        ] {
            assert_eq!(readings.source(relayed, stake, at(now)), expected, "{what}");
        }
    }

    #[test]
    fn an_earlier_reading_dates_a_standstill_only_if_the_engine_had_work() {
        let gauges = |running: u32, steps: u32| {
            let page = format!("vllm:num_requests_running {running}\nvllm:generation_tokens_total {steps}\n");
            Gauges::parse(types::Engine::Vllm, page.as_bytes())
        };
        let (at, age) = (Monotonic::default(), Duration::from_secs(2));
        let still_for = |before| Relayed { gauges: before, at }.still_for(&gauges(1, 7), at + age);
        assert_eq!(
            [gauges(1, 7), gauges(1, 6), gauges(0, 7)].map(still_for),
            [age, Duration::ZERO, Duration::ZERO]
        );
    }
}
