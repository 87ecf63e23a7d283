//! Addresses of the voters, and the order in which they are tried.

use crate::voter_list::VoterList;
use std::time::Duration;
use types::Backoff;
pub use types::VoterAddress;

/// Chooses the voter to try next.
pub struct Tour {
    voters: VoterList,
    failures: u32,
}

impl Tour {
    pub fn new(voters: VoterList) -> Self {
        Self { voters, failures: 0 }
    }

    /// The voter to try; None if no voters are configured.
    pub fn voter(&self) -> Option<VoterAddress> {
        let voters = self.voters.now();
        voters.get(self.failures as usize % voters.len().max(1)).cloned()
    }

    pub fn is_at_nearest(&self) -> bool {
        (self.failures as usize).is_multiple_of(self.count())
    }

    fn count(&self) -> usize {
        self.voters.now().len().max(1)
    }

    /// Reports that the current voter served for `lasted`, and returns how long to wait before the next attempt.
    ///
    /// After a long service the nearest voter is tried first again. A short one counts as a failure, so that a voter
    /// that always disconnects at once does not get every attempt.
    pub fn ended(&mut self, lasted: Duration, random: u32) -> Duration {
        if lasted >= SERVICE_MIN {
            self.failures = 0;
        } else {
            self.failures = self.failures.saturating_add(1);
        }
        let round = self.failures / self.count() as u32;
        BACKOFF.jittered(round, random)
    }
}

/// A random number, or the largest one if the system has none to give: missing jitter is no reason to stop.
pub fn random() -> u32 {
    getrandom::u32().unwrap_or(u32::MAX)
}

const BACKOFF: Backoff = Backoff { first: Duration::from_millis(200), max: Duration::from_secs(5) };
const SERVICE_MIN: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::SocketAddr;

    #[test]
    fn voters_are_tried_in_order_with_growing_pauses() {
        let voter = |port| VoterAddress {
            address: SocketAddr::from(([127, 0, 0, 1], port)).into(),
            server_name: String::new(),
        };
        let voters: Vec<VoterAddress> = (0..3).map(voter).collect();
        let mut tour = Tour::new(voters.into());
        let mut fail = |lasted: u64| {
            let port = tour.voter().unwrap().address.port();
            (port, tour.ended(Duration::from_secs(lasted), u32::MAX).as_millis())
        };
        let tried: Vec<_> = (0..7).map(|_| fail(1)).collect();
        assert_eq!(tried, [(0, 200), (1, 200), (2, 400), (0, 400), (1, 400), (2, 800), (0, 800)]);
        assert_eq!((0..50).map(|_| fail(1).1).max(), Some(5000));
        fail(60);
        assert_eq!(fail(60).0, 0, "after a long service the nearest is next");
        assert!(Tour::new(Vec::<VoterAddress>::new().into()).voter().is_none());
    }
}
