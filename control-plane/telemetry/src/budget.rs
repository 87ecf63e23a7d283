//! Notices the budgets that will run out, and those that limit nothing.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use types::{LimitId, ModelName, Money, TenantName, UnixMs};

/// What a pass over the ledger has found.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Warnings {
    /// The largest budgets first.
    pub low: Vec<LowBudget>,
    /// How many more there are.
    pub more_low: u64,
    /// Models without a price, with some of the tenants that use them under a budget.
    pub unpriced: BTreeMap<ModelName, BTreeSet<TenantName>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LowBudget {
    pub limit: LimitId,
    pub budget: Money,
    pub spent: Money,
    /// At the pace of the last day; `None` if it lasts for this month then.
    pub runs_out_unix_ms: Option<UnixMs>,
}

/// What the ledger has for one budget.
#[derive(Debug, Clone, Default)]
pub struct Spending {
    pub this_month: Money,
    pub last_day: Money,
    /// The models without a price that were used in the last day.
    pub unpriced: BTreeSet<ModelName>,
}

impl Warnings {
    pub fn add(
        &mut self,
        limit: LimitId,
        budget: Money,
        spending: Spending,
        now: UnixMs,
        month_ends: UnixMs,
    ) {
        let Spending { this_month: spent, last_day, unpriced } = spending;
        for model in unpriced {
            if self.unpriced.len() < LISTED_MAX || self.unpriced.contains_key(&model) {
                let tenants = self.unpriced.entry(model).or_default();
                if tenants.len() < LISTED_MAX {
                    tenants.insert(limit.tenant.clone());
                }
            }
        }
        // A budget that nobody draws on any more cuts nobody off.
        if last_day == Money(0) {
            return;
        }
        let days_left = budget.saturating_sub(spent).0 as f64 / last_day.0 as f64;
        let runs_out_unix_ms = Some(now + DAY.mul_f64(days_left.min(31.0))).filter(|at| *at < month_ends);
        let is_soon = runs_out_unix_ms.is_some() && days_left <= WARNED_DAYS;
        if is_soon || spent.0 >= budget.0 / 10 * 9 {
            let at = self.low.partition_point(|other| other.budget >= budget);
            self.low.insert(at, LowBudget { limit, budget, spent, runs_out_unix_ms });
            self.more_low += u64::from(self.low.len() > LISTED_MAX);
            self.low.truncate(LISTED_MAX);
        }
    }
}

const DAY: Duration = Duration::from_hours(24);
/// A budget that runs out on Sunday is named on Thursday.
const WARNED_DAYS: f64 = 3.0;
const LISTED_MAX: usize = 20;

#[cfg(test)]
mod tests {
    use super::*;
    use types::Subject;
    use types::intent::Limit;

    #[test]
    fn a_budget_is_low_if_it_is_nearly_spent_or_will_be_before_its_month_ends() {
        for (spent, last_day, days_to_go, expected) in [
            (50, 3, 15, None),
            (50, 25, 15, Some(Some(2))),
            (50, 25, 1, None),
            (90, 1, 5, Some(None)),
            (120, 1, 5, Some(Some(0))),
            (95, 0, 5, None),
        ] {
            let limit = LimitId {
                tenant: "t".parse().unwrap(),
                subject: Subject::Tenant,
                limit: Limit::BudgetPerMonth,
            };
            let spending =
                Spending { this_month: Money(spent), last_day: Money(last_day), ..Spending::default() };
            let mut warnings = Warnings::default();
            warnings.add(limit, Money(100), spending, UnixMs(0), UnixMs(0) + DAY * days_to_go);
            let days = warnings.low.first().map(|it| it.runs_out_unix_ms.map(|at| at.0 / 86_400_000));
            assert_eq!(days, expected, "{spent} spent, {last_day} a day");
        }
    }
}
