//! How long a request waits for credit that its edge has asked for.

use crate::contact::Contact;
use crate::limit::LimitSpec;
use std::time::Duration;

/// What a request does that still lacks credit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wait {
    /// It waits this long for a grant. Then the decision is made again, because the leader may have changed.
    For(Duration),
    /// A voter answers and has found no credit in time, so the request is rejected.
    Unanswered,
    /// No voter has answered since the request arrived, so the edge decides alone.
    Alone,
}

impl Wait {
    /// Decides for a request to which the limits `specs` apply.
    pub fn decide<'a>(
        specs: impl IntoIterator<Item = &'a LimitSpec>,
        contact: &Contact,
        arrived: Duration,
        now: Duration,
    ) -> Self {
        let longest = specs.into_iter().map(|spec| longest(spec, contact)).max().unwrap_or_default();
        match (arrived + longest).saturating_sub(now) {
            Duration::ZERO if contact.has_received_since(arrived) => Self::Unanswered,
            Duration::ZERO => Self::Alone,
            left => Self::For(left),
        }
    }
}

fn longest(spec: &LimitSpec, contact: &Contact) -> Duration {
    match spec {
        // The leader may have to write to the ledger first.
        _ if spec.is_period() => WAIT_MAX,
        // The voter issues a share of these itself. Slots come only from the leader.
        _ if spec.is_split && spec.is_rate() => WAIT_MIN,
        // One round trip to the leader, and one for the leader to get a slot back or to find a witness.
        _ => (contact.round_trip() * 2).clamp(WAIT_MIN, WAIT_MAX),
    }
}

/// Processes that are near each other still need some ticks.
const WAIT_MIN: Duration = Duration::from_millis(300);
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(1);
/// What a client is told if no response came in time.
pub const RETRY_AFTER_UNANSWERED: Duration = Duration::from_millis(500);
