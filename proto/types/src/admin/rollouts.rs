//! What voters know about versions beyond the intent: `rhumb rollout show` and `rhumb model show`.

use crate::intent::Finding;
use crate::{ModelName, ModelVersion, RegionName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The current step of an active rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Standing {
    pub model: ModelName,
    /// Why it does not take its next step yet.
    pub waits_for: String,
    pub evidence: Vec<Finding>,
}

/// The replicas and servers of one version in one region.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Supply {
    pub model: ModelName,
    pub version: ModelVersion,
    pub region: RegionName,
    pub serving: u32,
    pub starting: u32,
    /// Some of those that start are still fetching their files.
    pub is_fetching: bool,
    /// No replica is expected here now: there is no demand, or the region is drained.
    pub is_idle: bool,
    /// Starts in a row that have failed.
    pub failures: u32,
    /// Replicas that have ended by themselves, since this voter started.
    #[serde(default)]
    pub crashes: u32,
    /// The budget or the GPUs do not suffice for the replicas that a rollout needs here.
    #[serde(default)]
    pub lacks_room: bool,
    /// It is in a rollout, but has had no requests for so long that it may scale to zero.
    #[serde(default)]
    pub is_resting: bool,
    /// After the last step of a rollout: the replicas that the new version needs here.
    #[serde(default)]
    pub goal: u32,
    /// Why there are no more.
    pub problem: Option<String>,
}
