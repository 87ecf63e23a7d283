//! Whether a voter answers this edge, and what the edge issues itself while none does.
//!
//! An edge that no voter answers issues its share of its voter's guaranteed share. It begins [`ISSUES_AFTER`] after the
//! last message that it received. The voter stops issuing that part [`WITHHELD_AFTER`] after the last message that the
//! edge is known to have received, which is sooner. So the part is issued in one place at a time, and no clock is
//! compared with another.
//!
//! While it is certain that there is no leader, the central half of limits is issued nowhere. If the tenant's policy
//! says `hold`, each edge that is alone issues twice its share then. All shares are half of the limit, so that is all
//! of it.

use crate::Credit;
use crate::limit::{Kind, LimitSpec};
use crate::token_bucket::Fraction;
use crate::wait::WAIT_MAX;
use std::time::Duration;
use types::intent::OnStale;

/// What an edge may issue while no voter answers it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Share {
    /// Its part of each split limit.
    pub millionths: u32,
    /// The number of voters of the control plane; 0 if unknown.
    pub voters: u32,
}

/// An edge's contact with the voters. Times are since the edge started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Contact {
    /// When the last message arrived; `None` if none did since the start.
    received_at: Option<Duration>,
    share: Share,
    /// For how long it has been certain that there is no leader since this edge is alone, without the interval that the
    /// next two fields hold.
    leaderless_for: Duration,
    leaderless_from: Duration,
    leaderless_until: Duration,
    /// The longest round trip to the leader that the voter has told lately, and when.
    round_trip: (Duration, Duration),
}

impl Contact {
    /// Begins with the share that the last process of this edge kept.
    pub fn new(share: Share) -> Self {
        let never = Duration::ZERO;
        Self {
            received_at: None,
            share: share.bounded(),
            leaderless_for: never,
            leaderless_from: never,
            leaderless_until: never,
            round_trip: (Duration::ZERO, never),
        }
    }

    /// A message arrived. The edge's own voter also sends its share.
    pub fn received(&mut self, share: Option<Share>, now: Duration) {
        let share = share.unwrap_or(self.share);
        *self = Self { received_at: Some(now), round_trip: self.round_trip, ..Self::new(share) };
    }

    /// The voter tells how far the leader is. A shorter time counts only once the requests that began to wait under
    /// the longer one are over.
    pub fn set_round_trip(&mut self, round_trip: Duration, now: Duration) {
        let (longest, told_at) = self.round_trip;
        if round_trip >= longest || now.saturating_sub(told_at) > WAIT_MAX {
            self.round_trip = (round_trip, now);
        }
    }

    pub(crate) fn round_trip(&self) -> Duration {
        self.round_trip.0
    }

    /// It is certain that there is no leader until `until`.
    pub fn set_no_leader_until(&mut self, until: Duration, now: Duration) {
        self.leaderless_for = self.leaderless(now);
        (self.leaderless_from, self.leaderless_until) = (now.max(self.alone_since()), until);
    }

    /// The contact as it counts under a tenant's policy: only `hold` makes use of the lack of a leader.
    #[must_use]
    pub fn with_policy(self, on_stale: OnStale) -> Self {
        match on_stale {
            OnStale::Hold => self,
            OnStale::Floor | OnStale::Open => {
                Self { received_at: self.received_at, round_trip: self.round_trip, ..Self::new(self.share) }
            }
        }
    }

    pub fn share(&self) -> Share {
        self.share
    }

    /// Whether a voter answers, so that asking for credit makes sense.
    pub fn is_connected(&self, now: Duration) -> bool {
        self.received_at.is_some_and(|at| now.saturating_sub(at) <= CONNECTED_FOR)
    }

    /// Whether a message arrived at `then` or later.
    pub fn has_received_since(&self, then: Duration) -> bool {
        self.received_at.is_some_and(|at| at >= then)
    }

    /// Since when this edge issues credit itself, if it does.
    pub fn issues_since(&self, now: Duration) -> Option<Duration> {
        Some(self.alone_since()).filter(|since| *since <= now)
    }

    /// The time for which this edge issues credit. It runs twice as fast while there is certainly no leader.
    pub(crate) fn issue_time(&self, now: Duration) -> Duration {
        now + self.leaderless(now)
    }

    /// What this edge issues while it is alone. Limits that are not split are included. Otherwise an edge would admit
    /// no request of a limit of one a minute.
    pub(crate) fn fraction(&self) -> Fraction {
        Fraction { numerator: self.share.millionths, denominator: 1_000_000 }
    }

    /// The same at `now`: twice as much while there is certainly no leader.
    pub(crate) fn fraction_now(&self, now: Duration) -> Fraction {
        let is_leaderless = (self.leaderless_from..self.leaderless_until).contains(&now);
        let Fraction { numerator, denominator } = self.fraction();
        Fraction { numerator: if is_leaderless { 2 * numerator } else { numerator }, denominator }
    }

    /// How far below zero a local bucket may go while this edge is alone: the edge's share of the limit's bucket. For
    /// concurrent requests, how many the edge may run.
    pub fn burst(&self, spec: &LimitSpec, now: Duration) -> Credit {
        match spec.kind {
            Kind::Rate => self.fraction().apply_to(spec.capacity),
            Kind::Concurrency => self.fraction_now(now).apply_to(spec.capacity),
            Kind::Period { .. } => self
                .fraction()
                .apply_to(spec.per_minute.saturating_mul(PERIOD_BURST_MINUTES).min(spec.capacity)),
        }
    }

    fn alone_since(&self) -> Duration {
        self.received_at.unwrap_or(Duration::ZERO) + ISSUES_AFTER
    }

    fn leaderless(&self, now: Duration) -> Duration {
        self.leaderless_for + now.min(self.leaderless_until).saturating_sub(self.leaderless_from)
    }
}

impl Share {
    /// All shares together are half of a limit.
    fn bounded(self) -> Self {
        Self { millionths: self.millionths.min(500_000), ..self }
    }
}

/// An edge that is alone must not spend its share of a whole day at once.
const PERIOD_BURST_MINUTES: Credit = 10;
/// Voters answer at least three times a second.
const CONNECTED_FOR: Duration = Duration::from_secs(1);
/// Counted by a voter, from the last message that the edge is known to have received.
pub const WITHHELD_AFTER: Duration = Duration::from_secs(2);
/// Counted by an edge, from the last message that it received. It is longer than [`WITHHELD_AFTER`] by more than the
/// rates of two clocks can differ.
pub const ISSUES_AFTER: Duration = Duration::from_millis(2_500);
