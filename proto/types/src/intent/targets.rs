//! The latency that a deployment promises, and what the planner has learned about keeping it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Latency targets. The planner gives a replica only as many requests as it can run within them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Targets {
    /// From sending a request to a replica until its first token (TTFT), without the network.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_token_ms: Option<u32>,
    /// The mean time for each further token of a response (TPOT).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub each_token_ms: Option<u32>,
    /// The share of requests that must meet each target, from 50 to 99.
    pub percentile: u32,
}

/// What the planner has learned about one kind of hardware and its deployment's targets.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct TargetFit {
    /// How many requests a replica runs within the targets. Absent until some load was seen to miss them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slots: Option<u32>,
    /// Prompts with more uncached tokens are too long for the target of the first token, and do not count for it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prompt_tokens_max: Option<u32>,
    /// The time for a token at the usual load. Kinds are compared by it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub each_token_us: Option<u32>,
    /// False while `slots` are only a guess from another kind, or from loads that have all met the targets.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_measured: bool,
    /// Even an idle replica misses a target.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_missed: bool,
}

impl Targets {
    /// The share of requests that may miss each target.
    pub fn allowed_share(self) -> f64 {
        f64::from(100_u32.saturating_sub(self.percentile).max(1)) / 100.0
    }
}

impl Default for Targets {
    fn default() -> Self {
        Self { first_token_ms: None, each_token_ms: None, percentile: 95 }
    }
}

/// Such as `first token 500 ms, each token 40 ms, at p95`.
impl fmt::Display for Targets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, ms) in [("first token", self.first_token_ms), ("each token", self.each_token_ms)] {
            if let Some(ms) = ms {
                write!(f, "{name} {ms} ms, ")?;
            }
        }
        write!(f, "at p{}", self.percentile)
    }
}
