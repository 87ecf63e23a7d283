//! Limits per day and per month. Each has a stock of credit for the current day or month, from which the central quota
//! allocator draws. Whatever was drawn counts as spent: if it is not used, the tenant gets less than its limit, never
//! more.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use types::intent::Limit;
use types::{Draw, LimitId, Month};

/// The stock of one limit, for one day or month.
pub type StockId = (LimitId, u32);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stocks {
    days: ByWindow,
    months: ByWindow,
    most: usize,
}

/// The oldest stocks come first.
type ByWindow = BTreeMap<(u32, LimitId), u64>;

/// The result of a draw.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Drawn {
    pub amount: u64,
    /// The total that was drawn from the stock, if it has changed.
    pub changed: Option<u64>,
    /// A stock that was deleted to make room.
    pub gone: Option<StockId>,
}

impl Default for Stocks {
    fn default() -> Self {
        Self { days: BTreeMap::new(), months: BTreeMap::new(), most: STOCKS_MAX }
    }
}

impl Stocks {
    /// Draws the requested amount, or as much as is left.
    ///
    /// `used` returns how much of the stock was used before the first draw, because a limit may be set in the middle of
    /// its month. It is called only for the first draw.
    pub fn draw(&mut self, draw: &Draw, used: impl FnOnce() -> u64) -> Drawn {
        let id = (draw.window, draw.limit.clone());
        let before = self.all_like(&draw.limit).get(&id).copied();
        let gone = if before.is_none() && self.len() >= self.most { self.forget_oldest() } else { None };
        let drawn = before.unwrap_or_else(used);
        let amount = draw.amount.min(draw.most.saturating_sub(drawn));
        let changed = Some(drawn + amount).filter(|now| before != Some(*now));
        if let Some(now) = changed {
            self.all_like(&draw.limit).insert(id, now);
        }
        Drawn { amount, changed, gone }
    }

    /// Makes room, so that no draw is refused because others have limits too. If the deleted stock is drawn from again,
    /// it starts from the reported usage. Credit that was drawn but not yet reported is then granted twice.
    fn forget_oldest(&mut self) -> Option<StockId> {
        let ((window, limit), _) = self.days.pop_first().or_else(|| self.months.pop_first())?;
        Some((limit, window))
    }

    pub fn take(&mut self, (limit, window): StockId, drawn: u64) {
        self.all_like(&limit).insert((window, limit), drawn);
    }

    /// Deletes up to `most` stocks whose day or month is over, and returns them.
    pub fn forget_over(&mut self, day: u32, most: usize) -> Vec<StockId> {
        let (Month(month), mut gone) = (Month::containing(day.into()), Vec::new());
        for (stocks, now) in [(&mut self.days, day), (&mut self.months, month)] {
            while gone.len() < most
                && let Some(first) = stocks.first_entry()
                && first.key().0.saturating_add(KEPT_WINDOWS) < now
            {
                let ((window, limit), _) = first.remove_entry();
                gone.push((limit, window));
            }
        }
        gone
    }

    pub fn drawn(&self, (limit, window): &StockId) -> Option<u64> {
        let id = (*window, limit.clone());
        self.days.get(&id).or_else(|| self.months.get(&id)).copied()
    }

    pub fn iter(&self) -> impl Iterator<Item = (StockId, u64)> {
        let all = self.days.iter().chain(&self.months);
        all.map(|((window, limit), drawn)| ((limit.clone(), *window), *drawn))
    }

    /// The stocks that follow this one in [`Self::iter`], which need not exist any more.
    pub fn after<'a>(&'a self, (limit, window): &StockId) -> impl Iterator<Item = (StockId, u64)> + use<'a> {
        let rest = (Excluded((*window, limit.clone())), Unbounded);
        let (first, then) = match limit.limit {
            Limit::BudgetPerMonth => (self.months.range(rest), None),
            _ => (self.days.range(rest), Some(&self.months)),
        };
        first
            .chain(then.into_iter().flatten())
            .map(|((window, limit), drawn)| ((limit.clone(), *window), *drawn))
    }

    pub fn len(&self) -> usize {
        self.days.len() + self.months.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn all_like(&mut self, limit: &LimitId) -> &mut ByWindow {
        match limit.limit {
            Limit::BudgetPerMonth => &mut self.months,
            _ => &mut self.days,
        }
    }
}

/// Clocks differ, so the previous day or month may not be over everywhere.
const KEPT_WINDOWS: u32 = 1;
/// Enough for a million tenants with one limit per day and one per month, for two periods each.
const STOCKS_MAX: usize = 4_000_000;

#[cfg(test)]
mod tests {
    use super::*;
    use types::Subject;

    fn draw(tenant: &str, limit: Limit, window: u32, amount: u64, most: u64) -> Draw {
        let limit = LimitId { tenant: tenant.parse().unwrap(), subject: Subject::Tenant, limit };
        Draw { limit, window, since_hour: 1, amount, most }
    }

    #[test]
    fn draws_never_exceed_the_stock() {
        let mut stocks = Stocks::default();
        let mut take = |draw: &Draw, used| {
            let Drawn { amount, changed, gone } = stocks.draw(draw, || used);
            assert_eq!(gone, None);
            (amount, changed)
        };
        let day = |window, amount, most| draw("acme", Limit::TokensPerDay, window, amount, most);
        assert_eq!(take(&day(20_000, 60, 100), 0), (60, Some(60)));
        assert_eq!(take(&day(20_000, 60, 100), 0), (40, Some(100)));
        assert_eq!(take(&day(20_000, 60, 100), 0), (0, None));
        assert_eq!(take(&day(20_000, 60, 120), 0), (20, Some(120)), "the limit was raised");
        assert_eq!(take(&day(20_000, 60, 50), 0), (0, None), "the limit was lowered");
        assert_eq!(take(&day(20_001, u64::MAX, 100), 0), (100, Some(100)), "another day");
        let month = draw("acme", Limit::BudgetPerMonth, 12 * 2024 + 9, 3, 5);
        assert_eq!(take(&month, 4), (1, Some(5)), "most was used before the limit was set");
        assert_eq!(take(&month, 0), (0, None), "earlier usage counts only once");
    }

    #[test]
    fn stock_is_kept_until_its_period_is_over_on_every_clock() {
        let mut stocks = Stocks::default();
        // The last day of October 2025 is day 20,392.
        for (limit, window) in [(Limit::TokensPerDay, 20_392), (Limit::BudgetPerMonth, 12 * 2025 + 9)] {
            stocks.draw(&draw("acme", limit, window, 1, 1), || 0);
        }
        let mut forgotten =
            |day| stocks.forget_over(day, 9).into_iter().map(|(_, window)| window).collect::<Vec<_>>();
        assert_eq!(forgotten(20_393), [0; 0]);
        assert_eq!(forgotten(20_394), [20_392]);
        assert_eq!(forgotten(20_422), [0; 0], "the last of November");
        assert_eq!(forgotten(20_423), [12 * 2025 + 9]);
    }

    #[test]
    fn full_table_refuses_no_draw() {
        let mut stocks = Stocks { most: 3, ..Stocks::default() };
        let day = |tenant| draw(tenant, Limit::TokensPerDay, 20_000, 60, 100);
        for tenant in ["a", "b", "c"] {
            assert_eq!(stocks.draw(&day(tenant), || 0).amount, 60);
        }
        let Drawn { amount, gone, .. } = stocks.draw(&day("aa"), || 0);
        assert_eq!((amount, gone), (60, Some((day("a").limit, 20_000))));
        let Drawn { amount, changed, gone } = stocks.draw(&day("a"), || 55);
        assert_eq!((amount, changed), (45, Some(100)), "it starts again from the reported usage");
        assert_eq!(gone, Some((day("aa").limit, 20_000)));
        assert_eq!((stocks.len(), stocks.forget_over(20_002, 2).len()), (3, 2), "only two at once");
    }
}
