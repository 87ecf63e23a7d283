//! Whether enough voters are known to be down that there can be no leader, which issues the central half of limits.
//!
//! Only refused connections prove it. A voter listens before it votes, and for as long as it does. Silence may as well
//! be a cut. A refusal counts for [`REFUSAL_COUNTS_FOR`] from when the connection was dialled. A leader that was
//! elected since then issues nothing before that time is over ([`LEADER_ISSUES_AFTER`]), and a former leader has
//! stopped issuing once most voters have refused for [`REFUSED_FOR`]. This does not rely on election time-outs, because
//! a voter can win an election as soon as one more voter listens.

use std::collections::BTreeMap;
use std::time::Duration;

/// The voters that refuse connections, by name.
#[derive(Debug, Default)]
pub struct Quorum {
    refusing: BTreeMap<String, Refusing>,
}

#[derive(Debug)]
struct Refusing {
    since: Duration,
    /// When the newest refused connection was dialled.
    dialled: Duration,
}

impl Quorum {
    /// No process listens at this voter's address.
    pub fn refused(&mut self, voter: &str, dialled: Duration, now: Duration) {
        let refusing = self.refusing.entry(voter.to_owned()).or_insert(Refusing { since: now, dialled });
        if dialled.saturating_sub(refusing.dialled) > REFUSAL_COUNTS_FOR {
            // The voter may have listened in between.
            refusing.since = now;
        }
        refusing.dialled = refusing.dialled.max(dialled);
    }

    /// A process listens at this voter's address.
    pub fn listens(&mut self, voter: &str) {
        self.refusing.remove(voter);
    }

    /// Until when it is certain that `voters` voters have no leader, as far as is known at `now`.
    pub fn no_leader_until(&self, voters: u32, now: Duration) -> Option<Duration> {
        let refusing =
            self.refusing.values().filter(|refusing| now.saturating_sub(refusing.since) >= REFUSED_FOR);
        let mut until: Vec<Duration> =
            refusing.map(|refusing| refusing.dialled + REFUSAL_COUNTS_FOR).collect();
        until.sort_unstable();
        // Without this many, the others are no majority.
        let enough = usize::try_from(voters.div_ceil(2)).ok().filter(|enough| *enough > 0)?;
        let until = until.into_iter().rev().nth(enough - 1)?;
        (until > now).then_some(until)
    }
}

/// Several attempts to connect, and a way around the world.
const REFUSAL_COUNTS_FOR: Duration = Duration::from_secs(1);
/// Longer than [`REFUSAL_COUNTS_FOR`] by more than the rates of two clocks can differ.
pub const LEADER_ISSUES_AFTER: Duration = Duration::from_millis(1_100);
/// A leader issues credit until 0.9 s after most voters last answered it.
const REFUSED_FOR: Duration = Duration::from_millis(1_200);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Allocator, Issuer, LimitId, LimitSpec, Subject};
    use types::intent::Limit;

    const MS: Duration = Duration::from_millis(1);

    /// Until when there is no leader, as known at 3 s, if `down` voters have refused connections since `since_ms`.
    fn no_leader_until(voters: u32, down: u32, since_ms: u32) -> Option<Duration> {
        let mut quorum = Quorum::default();
        for at in (since_ms..=3_000).step_by(250) {
            (0..down).for_each(|voter| quorum.refused(&voter.to_string(), MS * at, MS * at));
        }
        quorum.no_leader_until(voters, MS * 3_000)
    }

    #[test]
    fn there_is_no_leader_without_a_majority() {
        let least = |voters| (0..=voters).find(|down| no_leader_until(voters, *down, 0).is_some());
        assert_eq!([1, 2, 3, 5].map(least), [Some(1), Some(1), Some(2), Some(3)]);
        assert_eq!(no_leader_until(0, 3, 0), None, "the number of voters is unknown");
    }

    #[test]
    fn a_new_leader_issues_nothing_while_edges_may_rely_on_its_absence() {
        let limit = Limit::RequestsPerMinute;
        let (spec, id) = (
            LimitSpec::new(limit, 6_000, 10),
            LimitId { tenant: "acme".parse().unwrap(), subject: Subject::Tenant, limit },
        );
        // The only voter refused a connection at 3 s and was elected in the same moment.
        let relied_on = no_leader_until(1, 1, 0).unwrap() - MS * 3_000;
        let mut central = Allocator::new(Issuer::Central);
        central.withhold(0, MS * 50);
        assert_eq!(central.level(&id, spec, relied_on), 0);
        assert!(central.level(&id, spec, relied_on + MS * 200) > 0);
    }

    #[test]
    fn refusals_count_after_a_while_and_for_a_while() {
        assert_eq!(no_leader_until(3, 2, 2_000), None, "a leader may still issue credit");
        assert_eq!(no_leader_until(3, 2, 1_750), Some(MS * 4_000));
        let mut quorum = Quorum::default();
        quorum.refused("a", Duration::ZERO, MS * 300);
        quorum.refused("a", MS * 1_000, MS * 1_300);
        assert_eq!(quorum.no_leader_until(1, MS * 1_600), Some(MS * 2_000));
        assert_eq!(quorum.no_leader_until(1, MS * 2_000), None);
        // The voter may have listened in between.
        quorum.refused("a", MS * 2_100, MS * 2_200);
        assert_eq!(quorum.no_leader_until(1, MS * 2_300), None);
        quorum.refused("a", MS * 3_000, MS * 3_400);
        assert!(quorum.no_leader_until(1, MS * 3_500).is_some());
        quorum.listens("a");
        assert_eq!(quorum.no_leader_until(1, MS * 3_500), None);
    }
}
