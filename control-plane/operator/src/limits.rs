//! Changes of limits, the same for tenants and keys. Pure.

use crate::patch::{Patch, given};
use schemars::JsonSchema;
use serde::Deserialize;
use types::Money;
use types::intent::{ExtraBudget, Limits};

/// An absent limit keeps its value, and null removes it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct LimitsChange {
    /// Requests per minute, over all regions together.
    #[serde(deserialize_with = "given")]
    pub requests_per_minute: Patch<u64>,
    /// Prompt and output tokens per minute.
    #[serde(deserialize_with = "given")]
    pub tokens_per_minute: Patch<u64>,
    /// Prompt and output tokens per day (UTC).
    #[serde(deserialize_with = "given")]
    pub tokens_per_day: Patch<u64>,
    /// Requests that run concurrently.
    #[serde(deserialize_with = "given")]
    pub concurrent_requests: Patch<u64>,
    /// Maximum cost per calendar month (UTC).
    #[serde(deserialize_with = "given")]
    pub budget_per_month: Patch<Money>,
    /// Is added to the budget in one month. It is removed together with the budget.
    #[serde(deserialize_with = "given")]
    pub extra_budget: Patch<ExtraBudget>,
    /// How many seconds' worth of a per-minute limit one burst can use: 1 to 600, and 60 by default.
    #[serde(deserialize_with = "given")]
    pub burst_seconds: Patch<u32>,
}

impl LimitsChange {
    /// Reads null as the removal of all limits.
    pub(crate) fn or_none<'de, D: serde::Deserializer<'de>>(field: D) -> Result<Self, D::Error> {
        Ok(Option::deserialize(field)?.unwrap_or(Self {
            requests_per_minute: Some(None),
            tokens_per_minute: Some(None),
            tokens_per_day: Some(None),
            concurrent_requests: Some(None),
            budget_per_month: Some(None),
            extra_budget: Some(None),
            burst_seconds: Some(None),
        }))
    }

    pub fn apply_to(&self, limits: Limits) -> Limits {
        let kept_extra = if self.budget_per_month == Some(None) { None } else { limits.extra_budget };
        Limits {
            requests_per_minute: self.requests_per_minute.unwrap_or(limits.requests_per_minute),
            tokens_per_minute: self.tokens_per_minute.unwrap_or(limits.tokens_per_minute),
            tokens_per_day: self.tokens_per_day.unwrap_or(limits.tokens_per_day),
            concurrent_requests: self.concurrent_requests.unwrap_or(limits.concurrent_requests),
            budget_per_month: self.budget_per_month.unwrap_or(limits.budget_per_month),
            extra_budget: self.extra_budget.unwrap_or(kept_extra),
            burst_seconds: self.burst_seconds.unwrap_or(limits.burst_seconds),
        }
    }
}
