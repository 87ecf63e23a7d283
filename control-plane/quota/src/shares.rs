//! Divides a voter's guaranteed share between its edges. An edge issues its share while no voter answers it.
//!
//! Invariant: the shares that edges may rely on never add up to more than the guaranteed share. So a share grows only
//! after others are known to have shrunk.

use crate::contact::{Share, WITHHELD_AFTER};
use std::collections::BTreeMap;
use std::time::Duration;

/// Shares in millionths of each split limit. Times are since the voter started.
#[derive(Debug, Default)]
pub struct Shares {
    /// This voter's guaranteed share.
    all_millionths: u32,
    voters: u32,
    edges: BTreeMap<String, EdgeShare>,
}

#[derive(Debug, Clone, Copy)]
struct EdgeShare {
    assigned: u32,
    /// The most that the edge may still rely on.
    relied_on: u32,
    received_at: Duration,
}

impl Shares {
    /// The shares at one of `voters` voters.
    pub fn for_voter(voters: u32) -> Self {
        Self { all_millionths: 1_000_000 / voters.max(1) / 2, voters, ..Self::default() }
    }

    /// An edge has received a message that was sent at `now`; `is_current` if that includes its latest share.
    pub fn received(&mut self, edge: &str, is_current: bool, now: Duration) {
        let share = EdgeShare { assigned: 0, relied_on: 0, received_at: now };
        let share = self.edges.entry(edge.to_owned()).or_insert(share);
        share.received_at = now;
        if is_current {
            share.relied_on = share.assigned;
        }
    }

    /// The share to send to an edge. If it differs from the last one, the edge has to receive it to be current.
    pub fn assign(&mut self, edge: &str) -> Share {
        // Hundreds of edges call this ten times a second, so the usual call must not look at all of them.
        let fair = self.all_millionths / u32::try_from(self.edges.len()).unwrap_or(u32::MAX).max(1);
        if self.edges.get(edge).is_some_and(|share| share.assigned == fair) {
            return Share { millionths: fair, voters: self.voters };
        }
        let others = self.edges.iter().filter(|(name, _)| *name != edge);
        let taken: u32 = others.map(|(_, share)| share.relied_on.max(share.assigned)).sum();
        let free = self.all_millionths.saturating_sub(taken);
        let Some(share) = self.edges.get_mut(edge) else { return Share::default() };
        share.assigned = fair.min(free);
        share.relied_on = share.relied_on.max(share.assigned);
        Share { millionths: share.assigned, voters: self.voters }
    }

    /// Frees the shares of edges that have been silent for long.
    pub fn forget_gone(&mut self, now: Duration) {
        self.edges.retain(|_, share| now.saturating_sub(share.received_at) < FORGOTTEN_AFTER);
    }

    /// What silent edges may issue themselves now, in millionths of each limit.
    pub fn silent_millionths(&self, now: Duration) -> u32 {
        self.edges.values().filter(|share| share.is_silent(now)).map(|share| share.relied_on).sum()
    }

    /// The same in millionths of what this voter issues.
    pub fn withheld_millionths(&self, now: Duration) -> u32 {
        let sum = u64::from(self.silent_millionths(now));
        let all = u64::from(self.all_millionths.max(1));
        u32::try_from(sum * 1_000_000 / all).unwrap_or(1_000_000).min(1_000_000)
    }

    /// The most that each edge may rely on.
    pub(crate) fn relied_on(&self) -> impl Iterator<Item = (&str, u32)> {
        self.edges.iter().map(|(edge, share)| (edge.as_str(), share.relied_on))
    }

    /// `None` for an edge that is unknown or forgotten.
    pub(crate) fn silent_for(&self, edge: &str, now: Duration) -> Option<Duration> {
        self.edges.get(edge).map(|share| now.saturating_sub(share.received_at))
    }
}

impl EdgeShare {
    fn is_silent(&self, now: Duration) -> bool {
        now.saturating_sub(self.received_at) > WITHHELD_AFTER
    }
}

/// Otherwise, a process that has ended would keep its share for ever. An edge that lives but is cut off from all voters
/// for longer continues to issue: [`crate`] states by how much that exceeds the limit.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(600);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_share_grows_before_others_have_shrunk() {
        let second = Duration::from_secs(1);
        let mut shares = Shares::for_voter(5);
        shares.received("a", false, second);
        assert_eq!(shares.assign("a").millionths, 100_000);
        shares.received("a", true, second);
        shares.received("b", false, second);
        assert_eq!(shares.assign("b").millionths, 0, "a still relies on all of it");
        assert_eq!(shares.assign("a").millionths, 50_000);
        assert_eq!(shares.assign("b").millionths, 0, "a has not received it yet");
        shares.received("a", true, second * 2);
        assert_eq!(shares.assign("b").millionths, 50_000);
        shares.received("b", true, second * 2);
        // Edge b falls silent. What it may rely on is not issued here any more, until it is forgotten.
        shares.received("a", true, second * 10);
        assert_eq!(shares.withheld_millionths(second * 10), 500_000);
        shares.forget_gone(second * 100);
        assert_eq!(shares.assign("a").millionths, 50_000);
        shares.received("a", true, second * 700);
        shares.forget_gone(second * 700);
        assert_eq!(shares.assign("a").millionths, 100_000);
    }
}
