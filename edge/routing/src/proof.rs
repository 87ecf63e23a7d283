//! Decides whether a server works, by the requests that it completes. A list of models shows only that a process is up.
//!
//! A client's failed request is only a reason to look, because one tenant can provoke errors at will. The server counts
//! as failing when the edge's own small request fails twice, or when the requests of several tenants keep failing.

use std::time::Duration;
use types::Monotonic;
use types::fleet::Verdict;

/// What one edge knows about one run of a server.
#[derive(Debug, Clone, Default)]
pub struct Proof {
    is_proven: bool,
    /// When it last completed a client's request, unless one has failed since.
    served_at: Option<Monotonic>,
    /// The edge's own requests that have failed in a row, and what the last one showed.
    failed_tests: Option<(u32, Verdict)>,
    streak: Option<Streak>,
    /// When the edge should send a request of its own; `None` if nothing calls for one.
    test_at: Option<Monotonic>,
    tested_at: Option<Monotonic>,
}

/// The result of the edge's own request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Test {
    Passed,
    Failed,
    /// It has rejected the edge's key.
    Denied,
    /// It had no room for it.
    Busy,
    /// It does nothing that a small request could test.
    Untestable,
}

/// Failures that were the server's fault, since it last completed a client's request.
#[derive(Debug, Clone, Copy)]
struct Streak {
    began: Monotonic,
    last: Monotonic,
    count: u32,
    first_tenant: u64,
    has_other_tenant: bool,
}

impl Streak {
    fn is_confirmed(self) -> bool {
        self.has_other_tenant && self.count >= FAILURES_MIN && self.last.since(self.began) >= STREAK_MIN
    }
}

impl Proof {
    /// A replica of the planner has to complete a request first. For the servers of operators, their word is enough.
    pub(crate) fn new(is_planned: bool) -> Self {
        Self { is_proven: !is_planned, test_at: is_planned.then(Monotonic::default), ..Self::default() }
    }

    pub fn verdict(&self, now: Monotonic) -> Verdict {
        match self.fault() {
            Some(fault) => fault,
            None if self.served_at.is_some_and(|at| now.since(at) < SERVING_FOR) => Verdict::Serving,
            None if self.is_proven => Verdict::Proven,
            None => Verdict::Unproven,
        }
    }

    pub fn is_failing(&self) -> bool {
        self.fault().is_some()
    }

    pub fn is_proven(&self) -> bool {
        self.is_proven && !self.is_failing()
    }

    /// Whether it has ever completed a request.
    pub fn has_worked(&self) -> bool {
        self.is_proven
    }

    pub fn wants_test(&self, now: Monotonic) -> bool {
        self.test_at.is_some_and(|at| at <= now)
    }

    /// It has completed a client's request, which outweighs all else.
    pub(crate) fn completed(&mut self, now: Monotonic) {
        *self = Self { is_proven: true, served_at: Some(now), tested_at: self.tested_at, ..Self::default() };
    }

    /// A client's request has failed, by its own fault or the server's.
    pub(crate) fn note_error(&mut self, now: Monotonic) {
        self.served_at = None;
        self.test_at.get_or_insert(self.tested_at.map_or(now, |at| at + TEST_EVERY));
    }

    /// A client's request has failed by the server's fault. `tenant` is a hash.
    pub(crate) fn failed(&mut self, tenant: u64, now: Monotonic) {
        self.note_error(now);
        self.forget_streak(now);
        let first = Streak { began: now, last: now, count: 0, first_tenant: tenant, has_other_tenant: false };
        let streak = self.streak.get_or_insert(first);
        (streak.count, streak.last) = (streak.count.saturating_add(1), now);
        streak.has_other_tenant |= tenant != streak.first_tenant;
    }

    pub(crate) fn tested(&mut self, test: Test, now: Monotonic) {
        let failures = self.failed_tests.map_or(0, |(count, _)| count).saturating_add(1);
        match test {
            Test::Failed => (self.failed_tests, self.served_at) = (Some((failures, Verdict::Failing)), None),
            Test::Denied => (self.failed_tests, self.served_at) = (Some((failures, Verdict::Denied)), None),
            Test::Busy => {}
            Test::Untestable if self.fails_tests() => {}
            Test::Passed | Test::Untestable => (self.failed_tests, self.is_proven) = (None, true),
        }
        self.forget_streak(now);
        let pause = if test == Test::Busy || self.is_failing() { TEST_EVERY } else { Duration::ZERO };
        let is_settled = self.is_proven() && self.failed_tests.is_none();
        (self.tested_at, self.test_at) = (Some(now), (!is_settled).then_some(now + pause));
    }

    /// Routing avoids a failing server, so no client's request might ever end its streak.
    fn forget_streak(&mut self, now: Monotonic) {
        self.streak.take_if(|streak| now.since(streak.last) >= STREAK_FORGOTTEN);
    }

    fn fails_tests(&self) -> bool {
        self.failed_tests.is_some_and(|(count, _)| count >= FAILED_TESTS_MIN)
    }

    fn fault(&self) -> Option<Verdict> {
        let by_tests = self.failed_tests.filter(|_| self.fails_tests()).map(|(_, verdict)| verdict);
        by_tests.or(self.streak.is_some_and(Streak::is_confirmed).then_some(Verdict::Failing))
    }
}

/// After this, another edge may know better.
const SERVING_FOR: Duration = Duration::from_secs(10);
/// So a tenant whose requests keep failing costs a server one small request in this time.
const TEST_EVERY: Duration = Duration::from_secs(5);
const FAILED_TESTS_MIN: u32 = 2;
const FAILURES_MIN: u32 = 5;
/// A connection that breaks fails all its requests at once, and says nothing about the next.
const STREAK_MIN: Duration = Duration::from_secs(10);
const STREAK_FORGOTTEN: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::at_ms;

    fn at(second: u64) -> Monotonic {
        at_ms(second * 1_000)
    }

    #[test]
    fn a_replica_is_unproven_until_it_completes_a_request() {
        for (tests, expected) in [
            (&[][..], Verdict::Unproven),
            (&[Test::Passed], Verdict::Proven),
            (&[Test::Untestable], Verdict::Proven),
            (&[Test::Busy, Test::Busy], Verdict::Unproven),
            (&[Test::Failed], Verdict::Unproven),
            (&[Test::Failed, Test::Failed], Verdict::Failing),
            (&[Test::Denied, Test::Denied], Verdict::Denied),
            (&[Test::Failed, Test::Failed, Test::Untestable], Verdict::Failing),
            (&[Test::Failed, Test::Failed, Test::Passed], Verdict::Proven),
        ] {
            let mut proof = Proof::new(true);
            tests.iter().for_each(|test| proof.tested(*test, at(0)));
            assert_eq!(
                (proof.verdict(at(0)), proof.wants_test(at(5))),
                (expected, !expected.is_good()),
                "{tests:?}"
            );
            proof.completed(at(1));
            assert_eq!([1, 11].map(|second| proof.verdict(at(second))), [Verdict::Serving, Verdict::Proven]);
        }
    }

    #[test]
    fn one_tenant_cannot_condemn_a_server_or_flood_it_with_tests() {
        let (mut proof, mut tests) = (Proof::new(false), 0);
        for second in 0..100 {
            proof.failed(7, at(second));
            if proof.wants_test(at(second)) {
                proof.tested(Test::Passed, at(second));
                tests += 1;
            }
        }
        assert_eq!((proof.verdict(at(100)), tests), (Verdict::Proven, 20));
        proof.failed(8, at(100));
        proof.tested(Test::Passed, at(100));
        assert_eq!(proof.verdict(at(100)), Verdict::Failing, "it completes only small requests");
        assert!(proof.wants_test(at(160)));
        proof.tested(Test::Passed, at(160));
        assert_eq!(proof.verdict(at(160)), Verdict::Proven, "nobody has tried it for a minute");
    }

    #[test]
    fn requests_that_break_together_are_no_proof() {
        let mut proof = Proof::new(false);
        (0..50).for_each(|tenant| proof.failed(tenant, at(0)));
        assert_eq!(proof.verdict(at(30)), Verdict::Proven);
    }
}
