//! Tells the culprit from the requests of other tenants that were at the same crashes.
//!
//! An engine fails all its requests at once, so their retries meet again at the next. Only separate retries tell them apart:
//! the likelier culprit waits, and its rivals go first. If they are completed, it is rejected without a third crash. If one
//! of them crashes another engine, the two change places.

use super::blame::RELAYED_WITHIN;
use super::{FATAL_POINTS, is_fatal};
use std::time::Duration;
use types::crashes::CrashWitness;

/// The likeliest culprit among the requests of other tenants at one crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rival {
    None,
    /// A stream that was only a bystander so far.
    Unlikely,
    LessLikely,
    Likelier,
}

/// What becomes of a request that has been at several crashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision {
    Retry,
    Wait,
    Reject,
    /// Its rivals take too long. Its client may send it again.
    GiveUp,
}

impl Rival {
    /// Tenants are compared by their likeliest requests, so that all requests of one go first.
    pub(super) fn among<'a>(own: &CrashWitness, all: impl Iterator<Item = &'a CrashWitness>) -> Self {
        let rank = |it: &'a CrashWitness| {
            let request = it.request?;
            let signs = u8::from(request.was_last_at_first_crash) + u8::from(!it.has_served);
            Some((
                request.is_rejected,
                request.points,
                signs,
                request.was_last_at_first_crash,
                &it.source.tenant,
            ))
        };
        let (of_tenant, of_others): (Vec<_>, Vec<_>) =
            all.partition(|it| it.source.tenant == own.source.tenant);
        match of_others.into_iter().filter_map(rank).max() {
            None => Self::None,
            rival if rival > of_tenant.into_iter().filter_map(rank).max() => Self::Likelier,
            Some((_, FATAL_POINTS.., ..)) => Self::LessLikely,
            Some(_) => Self::Unlikely,
        }
    }
}

/// `crashes` tells for each whether the request was a bystander there, and its rival.
pub fn decide(crashes: &[(bool, Rival)], waited: Duration) -> Decision {
    let is_fatal_beside = |most: Rival| {
        is_fatal(crashes.iter().filter(|(_, rival)| *rival <= most).map(|(was_bystander, _)| *was_bystander))
    };
    if !is_fatal_beside(Rival::LessLikely) {
        Decision::Retry
    } else if waited >= RELAYED_WITHIN && is_fatal_beside(Rival::None) {
        Decision::Reject
    } else if waited < WAIT_MAX {
        Decision::Wait
    } else if is_fatal_beside(Rival::Unlikely) {
        Decision::Reject
    } else {
        Decision::GiveUp
    }
}

/// Most responses take less, and its client gets no byte meanwhile.
const WAIT_MAX: Duration = Duration::from_secs(15);

#[cfg(test)]
mod tests {
    use super::Decision::{GiveUp, Reject, Retry, Wait};
    use super::Rival::{LessLikely, Likelier, None, Unlikely};
    use super::*;

    #[test]
    fn only_crashes_without_a_rival_reject_a_request() {
        for (rivals, expected) in [
            (&[None, None][..], [Wait, Reject, Reject]),
            (&[None, Unlikely], [Wait, Wait, Reject]),
            (&[None, LessLikely], [Wait, Wait, GiveUp]),
            (&[None, Likelier], [Retry; 3]),
            (&[Likelier, None, None], [Wait, Reject, Reject]),
        ] {
            let crashes = Vec::from_iter(rivals.iter().map(|rival| (false, *rival)));
            let decisions = [Duration::ZERO, RELAYED_WITHIN, WAIT_MAX].map(|waited| decide(&crashes, waited));
            assert_eq!(decisions, expected, "{rivals:?}");
        }
    }
}
