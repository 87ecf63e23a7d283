//! Options for limits, the same for tenants and keys.

use clap::Args;
use operator::limits::LimitsChange;
use operator::moment;
use operator::patch::Patch;
use std::str::FromStr;
use terminal::duration;
use types::intent::{BadLimit, ExtraBudget, Limit, Limits};
use types::{Money, Month};

/// Limits on the command line.
#[derive(Debug, Default, Args)]
pub struct LimitOptions {
    /// Requests per minute, over all regions together
    #[arg(long, value_name = "N", value_parser = whole, allow_negative_numbers = true)]
    requests_per_minute: Option<u64>,
    /// Prompt and output tokens per minute
    #[arg(long, value_name = "N", value_parser = whole, allow_negative_numbers = true)]
    tokens_per_minute: Option<u64>,
    /// Prompt and output tokens per day (UTC)
    #[arg(long, value_name = "N", value_parser = whole, allow_negative_numbers = true)]
    tokens_per_day: Option<u64>,
    /// Requests that run at the same time
    #[arg(long, value_name = "N", value_parser = whole, allow_negative_numbers = true)]
    concurrent_requests: Option<u64>,
    /// Maximum cost per calendar month (UTC), such as 250.00; prices come from `rhumb model price`
    #[arg(long, value_name = "AMOUNT", allow_negative_numbers = true)]
    budget_per_month: Option<Money>,
    /// More budget for the current month (UTC) only; it replaces an earlier extra budget
    #[arg(long, value_name = "AMOUNT", allow_negative_numbers = true)]
    extra_budget: Option<Money>,
    /// How many seconds' worth of a per-minute limit one burst can use: 1s to 600s [default: 60s]
    #[arg(long, value_name = "TIME", value_parser = burst, allow_negative_numbers = true)]
    burst: Option<u32>,
}

/// Limits to remove, before new ones are set.
#[derive(Debug, Default, Args)]
pub struct RemovedLimits {
    /// Remove a limit, such as requests-per-minute, burst or all; can be repeated
    #[arg(long = "no-limit", value_name = "LIMIT", value_delimiter = ',')]
    lifted: Vec<Removal>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Removal {
    All,
    Burst,
    ExtraBudget,
    One(Limit),
}

impl LimitOptions {
    pub fn change(&self, removed: &RemovedLimits) -> LimitsChange {
        let extra = self.extra_budget.map(|amount| ExtraBudget { month: Month::at(moment::now()), amount });
        LimitsChange {
            requests_per_minute: removed.or(Removal::One(Limit::RequestsPerMinute), self.requests_per_minute),
            tokens_per_minute: removed.or(Removal::One(Limit::TokensPerMinute), self.tokens_per_minute),
            tokens_per_day: removed.or(Removal::One(Limit::TokensPerDay), self.tokens_per_day),
            concurrent_requests: removed
                .or(Removal::One(Limit::ConcurrentRequests), self.concurrent_requests),
            budget_per_month: removed.or(Removal::One(Limit::BudgetPerMonth), self.budget_per_month),
            extra_budget: removed.or(Removal::ExtraBudget, extra),
            burst_seconds: removed.or(Removal::Burst, self.burst),
        }
    }
}

impl RemovedLimits {
    fn or<T>(&self, limit: Removal, value: Option<T>) -> Patch<T> {
        (value.is_some() || self.lifted.contains(&limit) || self.lifted.contains(&Removal::All))
            .then_some(value)
    }
}

impl FromStr for Removal {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "all" => Ok(Self::All),
            "extra-budget" => Ok(Self::ExtraBudget),
            "burst" => Ok(Self::Burst),
            name => name
                .parse()
                .map(Self::One)
                .map_err(|bad: BadLimit| format!("{bad}, extra-budget, burst or all")),
        }
    }
}

/// All limits in one line.
pub fn render(limits: &Limits) -> String {
    let amounts = Limit::ALL.into_iter().filter_map(|limit| {
        let amount = limit.shown(limits.get(limit)?);
        Some(match limit {
            Limit::RequestsPerMinute => format!("{amount} requests/min"),
            Limit::TokensPerMinute => format!("{amount} tokens/min"),
            Limit::TokensPerDay => format!("{amount} tokens/day"),
            Limit::ConcurrentRequests => format!("{amount} concurrent"),
            Limit::BudgetPerMonth => format!("budget {amount}/month"),
        })
    });
    let burst = limits.burst_seconds.map(|seconds| format!("burst {seconds}s"));
    let extra = limits.extra_budget.filter(|extra| extra.month >= Month::at(moment::now()));
    let extra = extra.map(|ExtraBudget { month, amount }| format!("{amount} more in {month}"));
    let all: Vec<String> = amounts.chain(extra).chain(burst).collect();
    if all.is_empty() { "none".to_owned() } else { all.join(", ") }
}

fn whole(text: &str) -> Result<u64, &'static str> {
    let is_digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    // Errors of voters hold signed numbers, and would name another number than the one that was typed.
    let fits = text.parse().ok().filter(|number| i64::try_from(*number).is_ok());
    fits.ok_or(if is_digits { "too large" } else { WHOLE })
}

fn burst(text: &str) -> Result<u32, &'static str> {
    let burst = duration::parse_some(text)?;
    if burst.subsec_nanos() > 0 {
        return Err("must be whole seconds, such as 10s");
    }
    u32::try_from(burst.as_secs()).map_err(|_| "too long")
}

const WHOLE: &str = "must be a whole number above 0, such as 600";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::parse;

    #[derive(Debug, Args)]
    struct Line {
        #[command(flatten)]
        typed: LimitOptions,
        #[command(flatten)]
        lifted: RemovedLimits,
    }

    #[test]
    fn limits_are_removed_first_and_others_stay() {
        let kept = Limits {
            requests_per_minute: Some(5),
            budget_per_month: Some(Money(1)),
            burst_seconds: Some(2),
            ..Limits::default()
        };
        let after = |words: &str| {
            let Line { typed, lifted } = parse::<Line>(words).unwrap();
            typed.change(&lifted).apply_to(kept)
        };
        assert_eq!(after(""), kept);
        assert_eq!(after("--tokens-per-day 7").tokens_per_day, Some(7));
        let fewer = after("--no-limit requests-per-minute,burst --no-limit budget-per-month");
        assert_eq!(fewer, Limits::default());
        let other = after("--no-limit all --requests-per-minute 9 --burst 2m --budget-per-month 0.5");
        assert_eq!(render(&other), "9 requests/min, budget 0.5/month, burst 120s");
    }

    #[test]
    fn bad_limits_are_wrong_usage_and_name_the_option() {
        for (words, expected) in [
            ("--requests-per-minute -5", "'--requests-per-minute <N>': must be a whole number above 0"),
            ("--tokens-per-minute 1.5", "'--tokens-per-minute <N>': must be a whole number above 0"),
            ("--tokens-per-day 1e6", "must be a whole number above 0"),
            ("--concurrent-requests 18446744073709551616", "too large"),
            ("--budget-per-month -1", "'--budget-per-month <AMOUNT>': an amount must be a plain decimal"),
            ("--budget-per-month 0.0000000001", "at most 9 decimal places"),
            ("--burst 1500ms", "must be whole seconds"),
            ("--burst 0", "longer than 0"),
            ("--no-limit rpm", "a limit must be requests-per-minute, tokens-per-minute"),
        ] {
            let error = parse::<Line>(words).unwrap_err();
            assert!(error.exit_code() == 2 && error.to_string().contains(expected), "{words}: {error}");
        }
    }
}
