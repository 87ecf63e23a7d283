//! The part of each day and month that the leader leaves for the edges that it cannot hear.
//!
//! Such an edge may spend its [allowance](crate::allowance): its share of what was left when it fell silent. Once it
//! is back, only what it has spent of that stays reserved, until it has paid.

use crate::Credit;
use crate::drawn::step_down;
use crate::limit::LimitId;
use crate::token_bucket::Fraction;
use std::collections::BTreeMap;
use std::time::Duration;
use types::fleet::Debts;

/// Edges that may be alone.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Silence {
    /// The sum of their shares.
    pub millionths: u32,
    /// For how long the first of them has been silent.
    pub longest: Duration,
}

/// What one voter tells the leader, from its two lists of [holders](crate::holders).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SilenceReport {
    pub own: Silence,
    /// It notices the silence of others' edges some seconds later than their voters do.
    pub all: Silence,
}

#[derive(Debug, Default)]
pub struct Reserves {
    /// The shares of all silent edges.
    millionths: u32,
    /// What was left of each day or month when the first of them fell silent.
    left: BTreeMap<(LimitId, u32), Credit>,
}

/// The debts of all edges that are heard, for each day or month.
#[derive(Debug, Default)]
pub struct Unpaid(BTreeMap<(LimitId, u32), u64>);

impl Unpaid {
    pub fn add(&mut self, debts: &Debts) {
        let Debts::Listed(debts) = debts else { return };
        for (limit, window, amount) in debts {
            let sum = self.0.entry((limit.clone(), *window)).or_default();
            *sum = sum.saturating_add(*amount);
        }
    }

    pub fn amount(&self, stock: &(LimitId, u32)) -> u64 {
        self.0.get(stock).copied().unwrap_or(0)
    }
}

impl Silence {
    /// All edges that may be alone. Those of a voter without a report count as silent.
    pub fn in_cluster(voters: u32, reports: impl Iterator<Item = SilenceReport>) -> Self {
        let mut sum = Self::default();
        let mut most_seen = 0;
        let mut missing = voters;
        for SilenceReport { own, all } in reports {
            sum = sum.and(own).and(Self { millionths: 0, ..all });
            most_seen = all.millionths.max(most_seen);
            missing = missing.saturating_sub(1);
        }
        let of_missing = 500_000 / voters.max(1) * missing;
        Self { millionths: sum.millionths.saturating_add(of_missing).max(most_seen), ..sum }
    }

    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self {
            millionths: self.millionths.saturating_add(other.millionths),
            longest: self.longest.max(other.longest),
        }
    }
}

impl Reserves {
    pub fn set_silent(&mut self, millionths: u32) {
        self.millionths = millionths.min(500_000);
        if millionths == 0 {
            self.left.clear();
        }
    }

    /// The most that may be drawn in all, of a limit with this capacity. `drawn` is what had been drawn before the
    /// silence. Its lowest value counts, since a new leader may learn late how long that has lasted.
    pub fn most(&mut self, stock: (LimitId, u32), capacity: Credit, drawn: Credit) -> Credit {
        if self.millionths == 0 {
            return capacity;
        }
        // No edge believes that more is left.
        let unlisted = step_down(capacity);
        let left = if self.left.len() < STOCKS_MAX || self.left.contains_key(&stock) {
            let left = self.left.entry(stock).or_default();
            *left = (*left).max(capacity - drawn);
            *left
        } else {
            unlisted
        };
        let share = Fraction { numerator: self.millionths, denominator: 1_000_000 };
        capacity - share.apply_to(left.clamp(0, unlisted))
    }
}

const STOCKS_MAX: usize = 1_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edge_counts_once_and_also_if_its_own_voter_is_missing_or_has_forgotten_it() {
        let edge = Silence { millionths: 80_000, longest: Duration::from_hours(5) };
        let home = SilenceReport { own: edge, all: edge };
        let other = SilenceReport { all: edge, ..SilenceReport::default() };
        let without_disk = SilenceReport::default();
        assert_eq!(Silence::in_cluster(3, [home, other, other].into_iter()), edge);
        assert_eq!(Silence::in_cluster(3, [without_disk, other, other].into_iter()), edge);
        assert_eq!(
            Silence::in_cluster(3, [other, other].into_iter()),
            Silence { millionths: 166_666, ..edge }
        );
    }
}
