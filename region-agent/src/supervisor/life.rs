//! The life of one engine: its process starts, serves, ends, and is started again.
//!
//! ```text
//!           start            ready             exit, or killed after missed probes
//! Resting ────────> Starting ──────> Serving ───────────────┐
//!    ^                 │ exit, or killed after the deadline │
//!    └─────────────────┴────────────────────────────────────┘
//! drain: Starting, Serving ──> Draining ──stop, exit──> Over
//! ```
//!
//! Pure: [`crate::supervisor`] waits for the next event, asks this module what to do, and does it.

use std::time::Duration;
use types::{Backoff, Monotonic};

#[derive(Debug)]
pub struct Life {
    phase: Phase,
    /// How often replicas with this number were started.
    pub starts: u32,
    /// It ended or was killed, and has not served since.
    pub is_failing: bool,
    /// Restarts since it last served for a long time.
    pub retries: u32,
    timeouts: Timeouts,
}

/// When a process is killed.
#[derive(Debug, Clone, Copy)]
pub struct Timeouts {
    /// The time that it may take to become ready.
    pub start: Duration,
    /// This many probes in a row.
    pub missed_probes: u32,
}

impl Timeouts {
    /// Loading many gigabytes of weights from a slow disk takes a minute or more, but a start that hangs must end. One
    /// late response can be caused by a busy host; after three the engine hangs.
    pub const BUILT_IN_ENGINE: Self = Self { start: Duration::from_secs(120), missed_probes: 3 };
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// The time of [`Life::wakes_at`] has come.
    Woke,
    Ready,
    ProbeAnswered,
    ProbeMissed,
    /// The probe timed out, but the engine sent tokens meanwhile.
    ProbeLate,
    /// The process ended.
    Exited,
    /// Finish the running requests, and do not start again.
    Drain,
    /// All requests have finished, or took too long.
    Stop,
}

/// What the supervisor has to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Nothing,
    /// Give it requests. Repeated after each probe, because a broken connection suspends the replica.
    Announce,
    /// Give it no more requests.
    Withdraw,
    /// Give it no more requests and kill it. [`Event::Exited`] follows.
    Kill(KillReason),
    /// Ask it to end, and kill it if it does not. [`Event::Exited`] follows.
    Terminate,
    /// Wait this long before the next start.
    Rest(Duration),
    /// The replica has ended for good.
    Finish,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KillReason {
    NotReadyInTime,
    MissedProbes,
}

/// The state that operators see.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    Starting,
    Serving,
    Draining,
    Gone,
}

types::text_enum! { Stage {
    Starting: "starting",
    Serving: "serving",
    Draining: "draining",
    Gone: "gone",
} }

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Resting,
    Starting {
        deadline: Monotonic,
    },
    Serving {
        since: Monotonic,
        missed: u32,
    },
    /// It was killed. Its address is free when the process has ended.
    Ending,
    Draining,
    Over,
}

impl Life {
    /// `starts` counts earlier starts with the same number.
    pub fn new(starts: u32, timeouts: Timeouts) -> Self {
        Self { phase: Phase::Resting, starts, is_failing: false, retries: 0, timeouts }
    }

    /// Ends the rest, and returns the number of earlier starts.
    pub fn start(&mut self, now: Monotonic) -> u32 {
        self.phase = Phase::Starting { deadline: now + self.timeouts.start };
        self.starts += 1;
        self.starts - 1
    }

    pub fn on(&mut self, event: Event, now: Monotonic) -> Action {
        match (self.phase, event) {
            (Phase::Starting { .. }, Event::Ready) => {
                self.phase = Phase::Serving { since: now, missed: 0 };
                self.is_failing = false;
                Action::Announce
            }
            (Phase::Starting { deadline }, Event::Woke) if now >= deadline => {
                self.is_failing = true;
                self.phase = Phase::Ending;
                Action::Kill(KillReason::NotReadyInTime)
            }
            (Phase::Serving { since, .. }, Event::ProbeAnswered) => {
                self.phase = Phase::Serving { since, missed: 0 };
                Action::Announce
            }
            // The host is only busy. To kill an engine would add its streams to the load of the others. Earlier misses
            // still count, since the tokens may have come from a buffer.
            (Phase::Serving { .. }, Event::ProbeLate) => Action::Nothing,
            (Phase::Serving { since, missed }, Event::ProbeMissed) => {
                let missed = missed + 1;
                if missed < self.timeouts.missed_probes {
                    self.phase = Phase::Serving { since, missed };
                    return Action::Nothing;
                }
                self.note_service(since, now);
                self.is_failing = true;
                self.phase = Phase::Ending;
                Action::Kill(KillReason::MissedProbes)
            }
            (Phase::Serving { since, .. }, Event::Exited) => {
                self.note_service(since, now);
                Action::Rest(self.rest())
            }
            (Phase::Starting { .. } | Phase::Ending, Event::Exited) => Action::Rest(self.rest()),
            (Phase::Starting { .. } | Phase::Serving { .. } | Phase::Ending, Event::Drain) => {
                self.phase = Phase::Draining;
                Action::Withdraw
            }
            (Phase::Draining, Event::Stop) => Action::Terminate,
            (Phase::Draining, Event::Exited) => {
                self.phase = Phase::Over;
                Action::Finish
            }
            _ => Action::Nothing,
        }
    }

    /// When [`Event::Woke`] is due.
    pub fn wakes_at(&self) -> Option<Monotonic> {
        match self.phase {
            Phase::Starting { deadline } => Some(deadline),
            Phase::Resting | Phase::Serving { .. } | Phase::Ending | Phase::Draining | Phase::Over => None,
        }
    }

    pub fn stage(&self) -> Stage {
        match self.phase {
            Phase::Starting { .. } => Stage::Starting,
            Phase::Serving { .. } => Stage::Serving,
            Phase::Draining => Stage::Draining,
            Phase::Resting | Phase::Ending | Phase::Over => Stage::Gone,
        }
    }

    /// A crash after a long time of service does not mean that the next start will fail, so the delay is short again.
    fn note_service(&mut self, since: Monotonic, now: Monotonic) {
        if now.since(since) >= SERVED_WELL {
            self.retries = 0;
        }
    }

    /// The process has ended, or could not be started. Returns the delay before the next start.
    pub fn rest(&mut self) -> Duration {
        self.is_failing = true;
        let rest = BACKOFF.delay(self.retries);
        self.retries += 1;
        self.phase = Phase::Resting;
        rest
    }
}

/// So an engine that can never start costs the host one attempt every half minute.
const BACKOFF: Backoff = Backoff { first: Duration::from_millis(200), max: Duration::from_secs(30) };
const SERVED_WELL: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Monotonic {
        Monotonic::from_micros(millis * 1000)
    }

    fn serving_since(millis: u64) -> Life {
        let mut life = Life::new(0, Timeouts::BUILT_IN_ENGINE);
        assert_eq!(life.start(at(millis)), 0);
        assert_eq!(life.on(Event::Ready, at(millis)), Action::Announce);
        life
    }

    #[test]
    fn each_restart_has_another_number_and_a_longer_delay() {
        let mut life = Life::new(0, Timeouts::BUILT_IN_ENGINE);
        let mut now = at(0);
        for (start, rest_ms) in
            [200, 400, 800, 1600, 3200, 6400, 12_800, 25_600, 30_000, 30_000].into_iter().enumerate()
        {
            assert_eq!(life.start(now), start as u32);
            let rest = Duration::from_millis(rest_ms);
            assert_eq!(life.on(Event::Exited, now), Action::Rest(rest));
            assert_eq!(life.stage(), Stage::Gone);
            now = now + rest;
        }
    }

    #[test]
    fn a_minute_of_service_makes_the_next_delay_short_again() {
        for (served_ms, rest_ms) in [(59_999, 400), (60_000, 200)] {
            let mut life = Life::new(0, Timeouts::BUILT_IN_ENGINE);
            life.start(at(0));
            life.on(Event::Exited, at(0));
            life.start(at(200));
            life.on(Event::Ready, at(200));
            let rest = Action::Rest(Duration::from_millis(rest_ms));
            assert_eq!(life.on(Event::Exited, at(200 + served_ms)), rest);
        }
    }

    #[test]
    fn three_missed_probes_in_a_row_kill_the_engine() {
        let mut life = serving_since(0);
        assert_eq!(life.on(Event::ProbeMissed, at(1)), Action::Nothing);
        assert_eq!(life.on(Event::ProbeMissed, at(2)), Action::Nothing);
        assert_eq!(life.on(Event::ProbeAnswered, at(3)), Action::Announce);
        assert_eq!(life.on(Event::ProbeMissed, at(4)), Action::Nothing);
        assert_eq!(life.on(Event::ProbeMissed, at(5)), Action::Nothing);
        assert_eq!(life.on(Event::ProbeLate, at(5)), Action::Nothing, "neither counts nor resets");
        assert_eq!(life.stage(), Stage::Serving);
        assert_eq!(life.on(Event::ProbeMissed, at(6)), Action::Kill(KillReason::MissedProbes));
        assert_eq!(life.on(Event::ProbeAnswered, at(7)), Action::Nothing, "it was killed already");
        assert!(matches!(life.on(Event::Exited, at(8)), Action::Rest(_)));
    }

    #[test]
    fn a_start_that_hangs_is_killed_and_repeated() {
        let mut life = Life::new(0, Timeouts::BUILT_IN_ENGINE);
        life.start(at(0));
        assert_eq!(life.on(Event::Woke, at(119_999)), Action::Nothing);
        assert_eq!(life.on(Event::Woke, at(120_000)), Action::Kill(KillReason::NotReadyInTime));
        assert_eq!(life.on(Event::Ready, at(120_001)), Action::Nothing, "too late");
        assert!(matches!(life.on(Event::Exited, at(120_002)), Action::Rest(_)));
    }

    #[test]
    fn it_is_failing_from_its_exit_until_it_serves_again() {
        let mut life = Life::new(0, Timeouts::BUILT_IN_ENGINE);
        life.start(at(0));
        assert!(!life.is_failing);
        life.on(Event::Exited, at(1));
        assert!(life.is_failing);
        life.start(at(500));
        assert!(life.is_failing, "it has not served yet");
        life.on(Event::Ready, at(501));
        assert!(!life.is_failing);

        let mut hangs = Life::new(0, Timeouts::BUILT_IN_ENGINE);
        hangs.start(at(0));
        hangs.on(Event::Woke, at(120_000));
        assert!(hangs.is_failing);
    }

    #[test]
    fn starts_are_counted_on_from_earlier_replicas() {
        let mut life = Life::new(3, Timeouts::BUILT_IN_ENGINE);
        assert_eq!(life.start(at(0)), 3);
        assert_eq!(life.starts, 4);
    }

    #[test]
    fn nothing_starts_after_a_drain() {
        let mut serving = serving_since(0);
        assert_eq!(serving.on(Event::Drain, at(1)), Action::Withdraw);
        assert_eq!(serving.on(Event::ProbeAnswered, at(2)), Action::Nothing, "not announced again");
        assert_eq!(serving.on(Event::ProbeMissed, at(3)), Action::Nothing, "not killed while it finishes");
        assert_eq!(serving.on(Event::Stop, at(4)), Action::Terminate);
        assert_eq!(serving.on(Event::Exited, at(4)), Action::Finish);
        assert_eq!(serving.on(Event::Woke, at(999_999)), Action::Nothing);

        let mut starting = Life::new(0, Timeouts::BUILT_IN_ENGINE);
        starting.start(at(0));
        assert_eq!(starting.on(Event::Drain, at(1)), Action::Withdraw);
        assert_eq!(starting.on(Event::Ready, at(2)), Action::Nothing);
        assert_eq!(starting.on(Event::Exited, at(3)), Action::Finish);
    }
}
