//! The part of each day and month that the leader leaves for the edges that it cannot hear.
//!
//! Such an edge may spend its [allowance](crate::allowance): its share of what was left when it fell silent.

use crate::Credit;
use crate::drawn::step_down;
use crate::limit::LimitId;
use crate::token_bucket::Fraction;
use std::collections::BTreeMap;
use std::time::Duration;

/// Edges that may be alone.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Silence {
    /// The sum of their shares.
    pub millionths: u32,
    /// For how long the first of them has been silent.
    pub longest: Duration,
}

#[derive(Debug, Default)]
pub struct Reserves {
    /// The shares of all silent edges.
    millionths: u32,
    /// What was left of each day or month when the first of them fell silent.
    left: BTreeMap<(LimitId, u32), Credit>,
}

impl Silence {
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
