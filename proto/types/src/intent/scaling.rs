//! The bounds within which the planner sizes a deployment.

use super::is_default;
use super::targets::Targets;
use crate::{Money, UnixMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Lets the planner choose the number of replicas. Numbers are for all regions together, and leave out
/// `replicas_per_node` and nodes that operators have added.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Scaling {
    /// With 0, an idle model has no replica, and its next request waits for one.
    #[serde(default)]
    pub min: u32,
    /// The most replicas, including those that start, drain or are on standby.
    pub max: u32,
    /// For all replicas, including those that start, drain or are on standby.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub budget_per_hour: Option<Money>,
    /// How busy replicas may be at the expected peak.
    #[serde(default = "utilization_percent")]
    pub utilization_percent: u32,
    /// Absent: replicas get as many requests as they have slots.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub targets: Option<Targets>,
    /// How long demand must stay lower before replicas are removed.
    #[serde(default = "scale_down_seconds")]
    pub scale_down_seconds: u32,
    /// Time without requests before the last replica is removed. Absent: 15 minutes, or ten times the start time if
    /// that is longer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle_seconds: Option<u32>,
    /// How long a request may wait at the edge for a replica; at most 600.
    #[serde(default = "hold_seconds")]
    pub hold_seconds: u32,
    /// How long the requests of a replica may take to finish before it is removed.
    #[serde(default = "drain_seconds")]
    pub drain_seconds: u32,
    /// Replicas on standby that have run before: asleep with `engine.sleep`, otherwise with their weights on disk.
    #[serde(default, skip_serializing_if = "is_default")]
    pub warm: u32,
    /// Keeps enough replicas to survive the loss of any one region.
    #[serde(default, skip_serializing_if = "is_default")]
    pub headroom: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub weights: Weights,
    /// From 0 to 1000. When no GPU is free, it may take even those that a model with a lower priority needs, and gives
    /// such a model none.
    #[serde(default, skip_serializing_if = "is_default")]
    pub priority: u32,
    /// The planner adds and removes no replica.
    #[serde(default, skip_serializing_if = "is_default")]
    pub paused: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fixed: Option<Fixed>,
}

/// What makes a region preferable, among those that residency allows. Price and energy count relative to the highest
/// of the deployment, distance from the edge in units of 10,000 km.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Weights {
    pub price: u32,
    pub distance: u32,
    pub energy: u32,
}

/// A number of replicas that applies whatever the demand is, and in place of `min` and `max`. The budget still applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Fixed {
    pub replicas: u32,
    pub until_unix_ms: UnixMs,
}

impl Scaling {
    /// More replicas than one model has anywhere.
    pub const REPLICAS_MAX: u32 = 10_000;
    pub const PRIORITY_MAX: u32 = 1_000;
    /// The planner keeps sets of placements as the bits of one word.
    pub const REGIONS_MAX: usize = 64;

    pub fn up_to(max: u32) -> Self {
        Self {
            min: 0,
            max,
            budget_per_hour: None,
            utilization_percent: utilization_percent(),
            targets: None,
            scale_down_seconds: scale_down_seconds(),
            idle_seconds: None,
            hold_seconds: hold_seconds(),
            drain_seconds: drain_seconds(),
            warm: 0,
            headroom: false,
            weights: Weights::default(),
            priority: 0,
            paused: false,
            fixed: None,
        }
    }
}

/// No difference in price sends requests across an ocean, but a tenth of the price outweighs 500 km.
impl Default for Weights {
    fn default() -> Self {
        Self { price: 10, distance: 20, energy: 1 }
    }
}

fn utilization_percent() -> u32 {
    100
}

fn scale_down_seconds() -> u32 {
    300
}

/// Nothing can be sent before a response that is no stream, and proxies close a connection that is silent for a minute.
fn hold_seconds() -> u32 {
    55
}

/// The timeout of OpenAI's SDKs.
fn drain_seconds() -> u32 {
    600
}
