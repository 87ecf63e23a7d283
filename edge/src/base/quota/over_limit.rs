//! The error that the client of a refused request sees: which limit was reached, and what to do.

use super::charge::Charge;
use super::headers::{RateLimits, shown};
use ::quota::{Credit, Subject, UNIT};
use std::time::Duration;
use types::intent::Limit;

/// A limit that has no room for a request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.message())]
pub(crate) struct OverLimit {
    pub(crate) limit: Limit,
    /// `None` for a limit of the subject of a token.
    pub(crate) subject: Option<Subject>,
    pub(super) amount: u64,
    pub(super) requested: u64,
    /// When to try again; `None` if waiting does not help.
    pub(crate) wait: Option<Duration>,
    pub(crate) left: RateLimits,
}

impl OverLimit {
    pub(super) fn new(charge: &Charge, wait: Option<Duration>, left: RateLimits) -> Self {
        let (subject, limit) = charge.scope.clone();
        // Money is shown in its smallest unit, everything else in whole units.
        let whole =
            |credit: Credit| (credit / if limit == Limit::BudgetPerMonth { 1 } else { UNIT }).unsigned_abs();
        let amount = if charge.spec.is_rate() { charge.spec.per_minute } else { charge.spec.capacity };
        Self {
            limit,
            subject: Some(subject),
            amount: whole(amount),
            requested: whole(charge.need),
            wait,
            left,
        }
    }

    /// SDKs and people match the beginning of these sentences, up to `(RPM)`, `(TPM)` and the like.
    fn message(&self) -> String {
        let owner = match &self.subject {
            Some(Subject::Tenant) => "your organization".to_owned(),
            Some(Subject::Model(model)) => format!("your organization for the model {model}"),
            Some(Subject::Key(_)) => "this API key".to_owned(),
            None => "this user".to_owned(),
        };
        let limit = match self.limit {
            Limit::RequestsPerMinute => "requests per min (RPM)",
            Limit::TokensPerMinute => "tokens per min (TPM)",
            Limit::ConcurrentRequests => "concurrent requests",
            Limit::TokensPerDay => "tokens per day (TPD)",
            Limit::BudgetPerMonth => "the budget per month",
        };
        let (amount, requested) = (self.limit.shown(self.amount), self.limit.shown(self.requested));
        match self.wait {
            Some(wait) => format!(
                "rate limit reached on {limit} of {owner}: limit {amount}, requested {requested}; try again in {}",
                shown(wait)
            ),
            None if self.limit == Limit::BudgetPerMonth => format!(
                "this request may exceed the budget per month of {owner}: budget {amount}, the request may cost \
                 {requested}; lower max_completion_tokens, raise the budget or wait for the next month"
            ),
            None => format!(
                "request too large for {limit} of {owner}: limit {amount}, requested {requested}; shorten the prompt \
                 or lower max_completion_tokens"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_keep_the_words_that_clients_match() {
        let message = |limit, wait| {
            let left = RateLimits::default();
            OverLimit { limit, subject: Some(Subject::Tenant), amount: 60, requested: 1, wait, left }
                .to_string()
        };
        let wait = Some(Duration::from_secs(6));
        assert_eq!(
            [message(Limit::RequestsPerMinute, wait), message(Limit::TokensPerMinute, None)],
            [
                "rate limit reached on requests per min (RPM) of your organization: limit 60, requested 1; \
                 try again in 6s",
                "request too large for tokens per min (TPM) of your organization: limit 60, requested 1; \
                 shorten the prompt or lower max_completion_tokens",
            ]
        );
    }
}
