//! Stops sending requests to a node that keeps failing.
//!
//! ```text
//! Closed --failures in a row, or most of many--> Open --ejection--> Probing --begun--> Closed, on trial
//!                                                 ^                    |                   |
//!                                                 +-------failed-------+------failed-------+
//! ```
//!
//! Each ejection is longer than the one before, so a node that keeps coming back and failing is tried less and less
//! often. A node that serves for a while has its ejections forgiven, one at a time.
//!
//! A response may take minutes, so the first token of a probe already closes the breaker. The next failure opens it
//! again; a response that is served to its end completes the trial.

use crate::window::Window;
use std::time::Duration;
use types::Monotonic;

#[derive(Debug, Clone)]
pub struct Breaker {
    state: State,
    /// Increases with every change of state.
    generation: u64,
    /// Ejections that have not been forgiven yet.
    ejections: u32,
    /// When the breaker closed last. Ejections are forgiven by the time since then.
    closed_at: Monotonic,
    served: Window,
    failed: Window,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Closed { failures: u32 },
    Open { until: Monotonic },
    Probing { until: Monotonic },
}

/// Permission to send one request. Hand it back with the outcome.
#[derive(Debug)]
#[must_use = "a permit that is not handed back leaves a probing breaker waiting"]
pub struct Permit {
    generation: u64,
}

/// The outcome of a permitted request, as far as it says something about the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Served,
    Failed,
    /// The client left, or the node had no capacity: this says nothing about the node's health.
    Unknown,
}

/// The breaker lets no request through before this time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Refused {
    pub until: Monotonic,
}

impl Default for Breaker {
    fn default() -> Self {
        Self {
            state: State::Closed { failures: 0 },
            generation: 0,
            ejections: 0,
            closed_at: Monotonic::default(),
            served: Window::new(RATE_SLOT),
            failed: Window::new(RATE_SLOT),
        }
    }
}

impl Breaker {
    /// Whether a request would be admitted now; changes nothing.
    pub fn would_admit(&self, now: Monotonic) -> Result<(), Refused> {
        match self.state {
            State::Open { until } | State::Probing { until } if now < until => Err(Refused { until }),
            _ => Ok(()),
        }
    }

    /// Admits a request, or one probe once the cooldown is over.
    pub fn admit(&mut self, now: Monotonic) -> Result<Permit, Refused> {
        self.would_admit(now)?;
        let until = now + PROBE_TIMEOUT;
        match self.state {
            State::Closed { .. } => {}
            State::Open { .. } => self.enter(State::Probing { until }),
            // The probe has no result yet. It may be lost, or its response may take long. Another one may start, and
            // the first to finish decides for both.
            State::Probing { .. } => self.state = State::Probing { until },
        }
        Ok(Permit { generation: self.generation })
    }

    /// The response to a permitted request has begun. This is enough for a probe to succeed. It does not reset the
    /// count of failures, or a node that dies after every first token would never be ejected.
    pub fn begun(&mut self, permit: &Permit) {
        if permit.generation == self.generation && matches!(self.state, State::Probing { .. }) {
            // The generation stays the same, so that the rest of this response still counts.
            self.state = State::Closed { failures: FAILURES_MAX - 1 };
        }
    }

    /// A stream can outlive the state it began in by minutes. Such a late outcome is ignored.
    pub fn record(&mut self, permit: Permit, outcome: Outcome, now: Monotonic) {
        if permit.generation != self.generation {
            return;
        }
        match outcome {
            Outcome::Served => self.served.add(1, now),
            Outcome::Failed => self.failed.add(1, now),
            Outcome::Unknown => {}
        }
        let fails_mostly = self.fails_mostly(now);
        match (&mut self.state, outcome) {
            (State::Closed { failures }, Outcome::Served) => *failures = 0,
            (State::Closed { failures }, Outcome::Failed)
                if *failures + 1 < FAILURES_MAX && !fails_mostly =>
            {
                *failures += 1;
            }
            (State::Closed { .. }, Outcome::Unknown) => {}
            (_, Outcome::Served) => {
                self.closed_at = now;
                self.enter(State::Closed { failures: 0 });
            }
            (_, Outcome::Failed) => self.eject(now),
            // The next request becomes the probe.
            (_, Outcome::Unknown) => self.enter(State::Open { until: now }),
        }
    }

    /// Another process answers at this address now, so earlier failures no longer count. One request may try it at
    /// once.
    pub fn replaced(&mut self, now: Monotonic) {
        if !self.is_closed() {
            self.enter(State::Open { until: now });
        }
    }

    /// Keeps requests away for a while, because something other than their outcomes shows that the node fails.
    pub(crate) fn hold_open(&mut self, until: Monotonic) {
        self.enter(State::Open { until });
    }

    /// Ends a hold that no failure had caused.
    pub(crate) fn close(&mut self) {
        self.enter(Self::default().state);
    }

    /// Recent ejections that have not been forgiven.
    pub fn ejections(&self) -> u32 {
        self.ejections
    }

    pub fn is_closed(&self) -> bool {
        matches!(self.state, State::Closed { .. })
    }

    fn eject(&mut self, now: Monotonic) {
        let served_for = match self.state {
            State::Closed { .. } => now.since(self.closed_at),
            State::Open { .. } | State::Probing { .. } => Duration::ZERO,
        };
        let forgiven = served_for.as_secs() / EJECTION.as_secs();
        let forgiven = u32::try_from(forgiven).unwrap_or(u32::MAX);
        self.ejections = self.ejections.saturating_sub(forgiven).saturating_add(1).min(EJECTIONS_MAX);
        let (served, failed) = (Window::new(RATE_SLOT), Window::new(RATE_SLOT));
        (self.served, self.failed) = (served, failed);
        self.enter(State::Open { until: now + jittered(EJECTION * self.ejections, now) });
    }

    /// Catches a node that serves every third request and so never fails five times in a row.
    fn fails_mostly(&self, now: Monotonic) -> bool {
        let (served, failed) = (self.served.sum(now), self.failed.sum(now));
        served + failed >= RATE_RESULTS_MIN && failed * 100 >= (served + failed) * RATE_FAILED_PERCENT
    }

    fn enter(&mut self, state: State) {
        self.state = state;
        self.generation += 1;
    }
}

/// Five failures in a row are no coincidence, and few enough that a dead node costs only five retries.
const FAILURES_MAX: u32 = 5;
/// The n-th ejection in a row lasts n times as long.
const EJECTION: Duration = Duration::from_secs(30);
/// Five minutes. Longer ejections would only delay the return of a repaired node.
const EJECTIONS_MAX: u32 = 10;
/// Edges that saw the same failure must not all return at the same time.
const JITTER_PERCENT: u64 = 25;
/// A probe may be lost, or wait in a long queue.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The error rate is measured over ten slots.
const RATE_SLOT: Duration = Duration::from_secs(3);
/// With fewer results, a failure rate of one half may be chance.
const RATE_RESULTS_MIN: u64 = 20;
const RATE_FAILED_PERCENT: u64 = 50;

/// Adds up to a quarter. The time of the failure in microseconds serves as the random source, because no two edges
/// share it.
fn jittered(ejection: Duration, now: Monotonic) -> Duration {
    let micros = u64::try_from(now.since(Monotonic::default()).as_micros()).unwrap_or(u64::MAX);
    // Fibonacci hashing: neighbouring microseconds land far apart.
    let hash = micros.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
    ejection + ejection.mul_f64(hash as f64 / f64::from(u32::MAX) * JITTER_PERCENT as f64 / 100.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::at;

    fn fail(breaker: &mut Breaker, times: u32, now: Monotonic) {
        for _ in 0..times {
            let permit = breaker.admit(now).unwrap();
            breaker.record(permit, Outcome::Failed, now);
        }
    }

    fn ejected() -> Breaker {
        let mut breaker = Breaker::default();
        fail(&mut breaker, FAILURES_MAX, at(0));
        breaker
    }

    #[test]
    fn only_failures_in_a_row_open_it() {
        let mut breaker = Breaker::default();
        for _ in 0..3 {
            fail(&mut breaker, FAILURES_MAX - 1, at(0));
            let permit = breaker.admit(at(0)).unwrap();
            breaker.record(permit, Outcome::Served, at(0));
        }
        assert!(breaker.is_closed());
        fail(&mut breaker, FAILURES_MAX, at(0));
        let Refused { until } = breaker.admit(at(1)).unwrap_err();
        assert!((30..=38).contains(&until.since(at(0)).as_secs()), "{until:?}");
    }

    #[test]
    fn one_probe_decides() {
        for (outcome, closed) in [(Outcome::Served, true), (Outcome::Failed, false)] {
            let mut breaker = ejected();
            let probe = breaker.admit(at(38)).unwrap();
            assert!(breaker.admit(at(38)).is_err(), "one probe at a time");
            breaker.record(probe, outcome, at(39));
            assert_eq!(breaker.is_closed(), closed);
        }
    }

    #[test]
    fn a_probe_without_a_verdict_is_followed_by_another() {
        let mut breaker = ejected();
        let probe = breaker.admit(at(38)).unwrap();
        breaker.record(probe, Outcome::Unknown, at(39));
        assert!(breaker.admit(at(39)).is_ok());
    }

    #[test]
    fn a_lost_probe_does_not_block_the_node_forever() {
        let mut breaker = ejected();
        let _lost = breaker.admit(at(38)).unwrap();
        assert!(breaker.admit(at(42)).is_err());
        assert!(breaker.admit(at(43)).is_ok());
    }

    #[test]
    fn the_first_token_of_a_probe_lets_other_requests_in_on_trial() {
        for (outcome, refused) in [(Outcome::Served, false), (Outcome::Failed, true)] {
            let mut breaker = ejected();
            let probe = breaker.admit(at(38)).unwrap();
            breaker.begun(&probe);
            let _other = breaker.admit(at(38)).expect("others may follow at once");
            breaker.record(probe, outcome, at(39));
            assert_eq!(breaker.admit(at(39)).is_err(), refused, "{outcome:?}");
        }
    }

    #[test]
    fn first_tokens_alone_do_not_reset_the_failure_count() {
        let mut breaker = Breaker::default();
        for _ in 0..FAILURES_MAX {
            let permit = breaker.admit(at(0)).unwrap();
            breaker.begun(&permit);
            breaker.record(permit, Outcome::Failed, at(0));
        }
        assert!(breaker.admit(at(1)).is_err());
    }

    #[test]
    fn responses_that_outlast_the_cooldown_close_it_too() {
        let mut breaker = ejected();
        let slow = breaker.admit(at(38)).unwrap();
        let _slower = breaker.admit(at(43)).unwrap();
        breaker.record(slow, Outcome::Served, at(44));
        assert!(breaker.is_closed());
    }

    #[test]
    fn a_late_response_does_not_close_it() {
        let mut breaker = Breaker::default();
        let early = breaker.admit(at(0)).unwrap();
        fail(&mut breaker, FAILURES_MAX, at(1));
        breaker.record(early, Outcome::Served, at(2));
        assert!(breaker.admit(at(2)).is_err());
    }

    #[test]
    fn a_node_that_fails_most_of_its_requests_is_ejected() {
        let mut breaker = Breaker::default();
        let mut sent = 0;
        while let Ok(permit) = breaker.admit(at(0)) {
            let outcome = if sent % 3 == 0 { Outcome::Served } else { Outcome::Failed };
            breaker.record(permit, outcome, at(0));
            sent += 1;
            assert!(
                sent < 1_000,
                "it never fails five times in a row, so that rule alone would not eject it"
            );
        }
        assert_eq!(sent, RATE_RESULTS_MIN);
    }

    #[test]
    fn a_node_that_keeps_failing_is_tried_less_and_less_often() {
        let mut breaker = ejected();
        let mut now = at(0);
        let mut probes = 0;
        while now < at(3_600) {
            match breaker.admit(now) {
                Ok(probe) => {
                    probes += 1;
                    breaker.record(probe, Outcome::Failed, now);
                }
                Err(Refused { until }) => now = until,
            }
        }
        // With equal ejections of 30 s it would be tried about a hundred times.
        assert!((13..=17).contains(&probes), "{probes}");
        assert_eq!(breaker.ejections(), EJECTIONS_MAX);
        // After five minutes of service, the count starts again.
        let probe = breaker.admit(at(5_000)).unwrap();
        breaker.record(probe, Outcome::Served, at(5_000));
        fail(&mut breaker, FAILURES_MAX, at(5_301));
        assert_eq!(breaker.ejections(), 1);
    }

    #[test]
    fn a_new_process_is_tried_at_once() {
        let mut breaker = ejected();
        breaker.replaced(at(1));
        assert!(breaker.admit(at(1)).is_ok());
        assert!(breaker.admit(at(1)).is_err(), "by one request");
    }

    #[test]
    fn edges_do_not_all_return_at_the_same_time() {
        let ends: std::collections::BTreeSet<_> =
            (0..100).map(|micros| jittered(EJECTION, Monotonic::from_micros(micros)).as_millis()).collect();
        assert!(ends.len() > 90);
        assert!(ends.iter().all(|ms| (30_000..=37_500).contains(ms)));
    }
}
