//! Limits of a tenant, of one of its models, or of one of its keys.

use super::rare::Nothing;
use crate::calendar::Month;
use crate::money::Money;
use crate::time::UnixMs;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A field that is absent sets no limit. A request must fit into all limits that apply: those of its tenant, of the
/// tenant for this model, and of its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Limits {
    /// A token bucket that holds `burst_seconds`' worth of requests and refills evenly.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests_per_minute: Option<u64>,
    /// Tokens of prompts and responses. A token bucket, like that for requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tokens_per_minute: Option<u64>,
    /// Tokens of prompts and responses in one UTC day.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tokens_per_day: Option<u64>,
    /// Requests that run at the same time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub concurrent_requests: Option<u64>,
    /// Maximum cost in one calendar month in UTC. Versions without a price cost nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub budget_per_month: Option<Money>,
    /// Is added to `budget_per_month` in one month.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub extra_budget: Option<ExtraBudget>,
    /// How many seconds' worth of a per-minute limit may be used in a burst; 60 if absent. Lower it
    /// if clients send floods of requests, raise it if they send batches.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub burst_seconds: Option<u32>,
}

/// More budget for one month. In all others it has no effect, so nobody has to remove it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ExtraBudget {
    pub month: Month,
    pub amount: Money,
}

/// The kind of a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Limit {
    RequestsPerMinute,
    TokensPerMinute,
    TokensPerDay,
    ConcurrentRequests,
    BudgetPerMonth,
}

impl Limits {
    /// A limit of N per minute is a bucket of N that refills by N/60 each second.
    pub const BURST_SECONDS: u32 = 60;
    /// Ten minutes' worth. To allow more at once, use a limit per day.
    pub const BURST_SECONDS_MAX: u32 = 600;

    /// Sets no limit.
    pub const NONE: Self = Self {
        requests_per_minute: None,
        tokens_per_minute: None,
        tokens_per_day: None,
        concurrent_requests: None,
        budget_per_month: None,
        extra_budget: None,
        burst_seconds: None,
    };

    pub fn is_empty(&self) -> bool {
        *self == Self::NONE
    }

    /// The value of one limit; a budget in billionths of the currency.
    pub fn get(&self, limit: Limit) -> Option<u64> {
        match limit {
            Limit::RequestsPerMinute => self.requests_per_minute,
            Limit::TokensPerMinute => self.tokens_per_minute,
            Limit::TokensPerDay => self.tokens_per_day,
            Limit::ConcurrentRequests => self.concurrent_requests,
            Limit::BudgetPerMonth => self.budget_per_month.map(|money| money.0),
        }
    }

    /// The budget of the month that contains `now`.
    pub fn budget_at(&self, now: UnixMs) -> Option<Money> {
        let extra = self.extra_budget.filter(|extra| extra.month == Month::at(now));
        Some(self.budget_per_month?.saturating_add(extra.map_or(Money(0), |extra| extra.amount)))
    }

    /// The bucket size for a per-minute limit. At least 1, because a smaller bucket would refuse every request.
    pub fn at_once(&self, per_minute: u64) -> u64 {
        let seconds = self.burst_seconds.unwrap_or(Self::BURST_SECONDS);
        let size = u128::from(per_minute) * u128::from(seconds) / 60;
        u64::try_from(size).unwrap_or(u64::MAX).max(1)
    }
}

impl Nothing for Limits {
    const NOTHING: &'static Self = &Self::NONE;
}

crate::text_enum! { Limit {
    RequestsPerMinute: "requests-per-minute",
    TokensPerMinute: "tokens-per-minute",
    TokensPerDay: "tokens-per-day",
    ConcurrentRequests: "concurrent-requests",
    BudgetPerMonth: "budget-per-month",
} or BadLimit }

impl Limit {
    /// The name of the field in [`Limits`].
    pub fn field(self) -> &'static str {
        match self {
            Self::RequestsPerMinute => "requests_per_minute",
            Self::TokensPerMinute => "tokens_per_minute",
            Self::TokensPerDay => "tokens_per_day",
            Self::ConcurrentRequests => "concurrent_requests",
            Self::BudgetPerMonth => "budget_per_month",
        }
    }

    /// The highest value that is accepted. It is far above any real fleet, and can be summed and multiplied by
    /// `burst_seconds` without overflow.
    pub fn most(self) -> u64 {
        match self {
            Self::RequestsPerMinute => 1_000_000_000,
            Self::TokensPerMinute | Self::TokensPerDay => 1_000_000_000_000_000,
            Self::ConcurrentRequests => 1_000_000,
            Self::BudgetPerMonth => Money::BUDGET_MAX.0,
        }
    }

    /// Formats a value for people: a budget as money.
    pub fn shown(self, amount: u64) -> String {
        match self {
            Self::BudgetPerMonth => Money(amount).to_string(),
            _ => amount.to_string(),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "a limit must be requests-per-minute, tokens-per-minute, tokens-per-day, concurrent-requests or budget-per-month"
)]
pub struct BadLimit;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn burst_defaults_to_one_minute() {
        let burst = |burst_seconds| Limits { burst_seconds, ..Limits::default() };
        assert_eq!(burst(None).at_once(600), 600);
        assert_eq!(burst(Some(1)).at_once(600), 10);
        assert_eq!(burst(Some(600)).at_once(600), 6_000);
        assert_eq!(burst(Some(1)).at_once(1), 1, "one request must fit");
        let most = Limit::TokensPerMinute.most();
        assert_eq!(burst(Some(Limits::BURST_SECONDS_MAX)).at_once(most), most * 10);
    }

    #[test]
    fn invalid_values_are_explained() {
        for (text, says) in [
            (r#"{"requests_per_minute": -1}"#, "integer `-1`"),
            (r#"{"requests_per_minute": 1.5}"#, "floating point `1.5`"),
            (r#"{"requests_per_minute": 18446744073709551616}"#, "expected u64"),
            (r#"{"budget_per_month": 250}"#, "expected an amount in quotes, such as \"250.00\""),
            (r#"{"budget_per_month": "-250"}"#, "without sign"),
            (r#"{"burst_seconds": 4294967296}"#, "expected u32"),
            (r#"{"rpm": 1}"#, "unknown field `rpm`"),
        ] {
            let error = serde_json::from_str::<Limits>(text).unwrap_err().to_string();
            assert!(error.contains(says), "{text}: {error}");
        }
        assert!(serde_json::from_str::<Limits>("{}").unwrap().is_empty());
    }
}
