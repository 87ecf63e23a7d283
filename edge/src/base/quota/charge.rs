//! How much one request needs of each limit that applies to it.

use super::estimate::{Expected, Tokens};
use crate::base::tenant_table::Caller;
use crate::base::tenant_table::buckets::{Bucket, Scope};
use ::quota::{CREDIT_MAX, Credit, LimitSpec, LocalBucket, Request, Subject, units};
use std::time::Duration;
use types::intent::{Limit, Limits};
use types::{Money, Price, UnixMs};

/// What one request takes from one limit.
#[derive(Debug, Clone)]
pub(crate) struct Charge {
    pub(crate) scope: Scope,
    pub(crate) spec: LimitSpec,
    pub(crate) need: Credit,
    /// The part of that which is no estimate.
    pub(crate) least: Credit,
    /// Nothing was taken, because the limit does not apply while no voter answers.
    pub(crate) is_waived: bool,
}

/// What a request is expected to use.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ExpectedUse<'a> {
    pub(crate) model: &'a str,
    /// Zero for more tokens of a request that is running.
    pub(crate) requests: u64,
    pub(crate) tokens: Expected,
    pub(crate) price: Option<Price>,
}

/// What a request has used.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Used {
    pub(crate) requests: u64,
    pub(crate) tokens: u64,
    /// The cost in the request's usage record, so that a budget and the ledger agree.
    pub(crate) cost: Money,
}

impl Charge {
    pub(super) fn request(&self, arrived: Duration) -> Request {
        Request { arrived, need: self.need }
    }

    /// What it comes to in the end.
    pub(super) fn used(&self, used: Used) -> Credit {
        match self.scope.1 {
            Limit::TokensPerMinute | Limit::TokensPerDay => units(used.tokens),
            // The slot comes back.
            Limit::ConcurrentRequests => 0,
            Limit::BudgetPerMonth => nanos(used.cost),
            Limit::RequestsPerMinute => units(used.requests),
        }
    }

    pub(super) fn new_bucket(&self) -> Box<Bucket> {
        Box::new(Bucket { local: LocalBucket::default(), spec: self.spec })
    }
}

/// The charges of all limits that apply: those of the tenant, of the tenant for the model, and of the key.
pub(super) fn charges(caller: &Caller, model: &str, needs: &Needs, now: UnixMs) -> Vec<Charge> {
    let mut charges = Vec::new();
    caller.each_limits(model, |subject, limits| needs.add(&mut charges, subject, limits, now));
    charges
}

pub(super) struct Needs([(Limit, Need); 5]);

impl Needs {
    pub(super) fn new(expected: ExpectedUse<'_>) -> Self {
        let requests = Need::exactly(units(expected.requests));
        let tokens = Need::new(expected.tokens, |tokens| units(tokens.total()));
        let cost = Need::new(expected.tokens, |tokens| expected.price.map_or(0, |price| cost(price, tokens)));
        Self([
            (Limit::RequestsPerMinute, requests),
            (Limit::TokensPerMinute, tokens),
            (Limit::TokensPerDay, tokens),
            (Limit::ConcurrentRequests, requests),
            (Limit::BudgetPerMonth, cost),
        ])
    }

    /// Leaves out the other kinds of limits.
    pub(super) fn keep_only(&mut self, limits: &[Limit]) {
        for (limit, need) in &mut self.0 {
            if !limits.contains(limit) {
                *need = Need::exactly(0);
            }
        }
    }

    pub(super) fn add(
        &self,
        charges: &mut Vec<Charge>,
        subject: &dyn Fn() -> Subject,
        limits: &Limits,
        now: UnixMs,
    ) {
        // Most have none.
        if limits.is_empty() {
            return;
        }
        for &(limit, need) in &self.0 {
            // A request that costs nothing needs no budget.
            if need.likely > 0
                && let Some(spec) = LimitSpec::from_limits(limits, limit, now)
            {
                let least = need.least;
                let need = need.within(&spec);
                charges.push(Charge { scope: (subject(), limit), spec, need, least, is_waived: false });
            }
        }
    }
}

/// At least the smallest amount of money, unless the model is free. The tokens of an image are known only at the end,
/// and a budget that is used up must refuse it.
fn cost(price: Price, tokens: Tokens) -> Credit {
    nanos(price.cost(tokens.prompt, 0, tokens.output)).max(Credit::from(price != Price::default()))
}

/// What one request needs of a limit.
#[derive(Debug, Clone, Copy)]
struct Need {
    likely: Credit,
    least: Credit,
}

impl Need {
    fn new(expected: Expected, credit: impl Fn(Tokens) -> Credit) -> Self {
        Self { likely: credit(expected.likely), least: credit(expected.least) }
    }

    fn exactly(credit: Credit) -> Self {
        Self { likely: credit, least: credit }
    }

    /// An estimate alone never needs more than a quarter of the bucket. Otherwise no request would be admitted that
    /// could prove the estimate wrong. If it was too low, the rest is a debt.
    fn within(self, spec: &LimitSpec) -> Credit {
        self.likely.min(self.least.max(spec.capacity / 4))
    }
}

/// Credit of a budget is money in its smallest unit.
fn nanos(money: Money) -> Credit {
    Credit::try_from(money.0).unwrap_or(CREDIT_MAX).min(CREDIT_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::quota::estimate::{Estimates, Size};
    use types::{ModelVersion, PerMillion};

    #[test]
    fn a_request_of_unknown_cost_needs_a_budget_that_is_not_used_up() {
        let tokens = Tokens { prompt: 9, output: 0 };
        let images = Price { output: PerMillion::from_nanos(40_000), ..Price::default() };
        assert_eq!([cost(images, tokens), cost(Price::default(), tokens)], [1, 0]);
    }

    #[test]
    fn an_estimate_alone_is_never_too_large() {
        let (estimates, version) =
            (Estimates::default(), (ModelVersion::from_digest([1; 32]), &"acme".parse().unwrap()));
        let size = |bytes| Size::measure(&vec![b' '; bytes], 0);
        estimates.learn(version, size(1_024), 256, Some(16_000));
        let spec = LimitSpec::new(Limit::TokensPerMinute, 2_000, 60);
        let need = |body_bytes, max_tokens| {
            let expected = estimates.expected(version, size(body_bytes), max_tokens, 1);
            Need::new(expected, |tokens| units(tokens.total())).within(&spec)
        };
        assert_eq!(need(1_024, None), spec.capacity / 4);
        assert!(need(1_024, Some(3_000)) > spec.capacity, "the client asked for these tokens");
        assert!(need(1 << 20, None) > spec.capacity, "even at the fewest tokens for such a text");
    }
}
