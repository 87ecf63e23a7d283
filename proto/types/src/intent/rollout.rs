//! A staged move of a model's traffic from one version to another.

use super::{ModelFile, is_default};
use crate::{ModelName, ModelVersion, NodeKey, RegionName, UnixMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The latest rollout of a model. Operators start it, and the leader moves it on. Edges act on `percents` alone, so
/// without a control plane it stays where it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Rollout {
    pub model: ModelName,
    /// The deployed version when it started.
    pub from: ModelVersion,
    pub to: ModelVersion,
    /// In the order in which they get the new version.
    pub regions: Vec<RegionName>,
    /// Tells it from other rollouts of the model.
    pub started_unix_ms: UnixMs,
    pub state: RolloutState,
    /// Counts the steps of all regions. After the last, the new version is promoted as soon as it has the capacity.
    #[serde(default)]
    pub stage: u32,
    /// The new version's share of the conversations in each region.
    #[serde(default)]
    pub percents: BTreeMap<RegionName, u8>,
    #[serde(default)]
    pub settings: RolloutSettings,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub evaluation: Option<Evaluation>,
    /// What has happened so far, oldest first.
    #[serde(default)]
    pub timeline: Vec<Milestone>,
    /// What it was last judged on, once it has ended.
    #[serde(default, skip_serializing_if = "is_default")]
    pub evidence: Vec<Finding>,
}

/// How cautious a rollout is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RolloutSettings {
    /// Rising percentages below 100. A region keeps the last one until all are done, so that there is always
    /// something to compare with.
    pub steps: Vec<u8>,
    /// The least time at each step.
    pub step_seconds: u32,
    /// It is rolled back if the new version does not serve in a region after this time.
    pub start_seconds: u32,
    /// A step passes once it is shown that the new version has at most half as many bad attempts again as the old
    /// one, plus this many in a million.
    pub tolerance_per_million: u32,
    /// A first token, a gap or the time for each token is slow if it exceeds the old version's 95th percentile by this much.
    pub slowdown_percent: u32,
    #[serde(skip_serializing_if = "is_default")]
    pub golden: Vec<Golden>,
    /// Clients may get embeddings of both versions, although their vectors differ.
    #[serde(skip_serializing_if = "is_default")]
    pub mix_vectors: bool,
}

/// Cases on which both versions are compared before the new one gets any traffic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Evaluation {
    /// An upload at the voters or the start of `export`, with one case on each line.
    pub file: ModelFile,
    /// Its cases stay in the regions of its tenant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub export: Option<super::ExportName>,
    pub cases: u32,
    /// The edge that asks them now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub edge: Option<NodeKey>,
}

/// A prompt that edges send to both versions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Golden {
    pub prompt: String,
    /// Text that the response must contain, in any case. Empty: any response will do.
    #[serde(default)]
    pub expect: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RolloutState {
    Running,
    /// It takes no further step, but can still be rolled back.
    Paused,
    Promoted,
    RolledBack,
    Aborted,
}

crate::text_enum! { RolloutState {
    Running: "running",
    Paused: "paused",
    Promoted: "promoted",
    RolledBack: "rolled-back",
    Aborted: "aborted",
} or BadRolloutState }

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not a state of a rollout")]
pub struct BadRolloutState;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Milestone {
    pub unix_ms: UnixMs,
    pub text: String,
}

/// How both versions have done by one measure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Finding {
    /// Such as `failed`, `rejected`, `first-token`, `token-time`, `crashed` or `golden`.
    pub measure: String,
    pub new_bad: u64,
    pub new_attempts: u64,
    pub old_bad: u64,
    pub old_attempts: u64,
    /// `passed`, `worse` or `not enough yet`.
    pub verdict: String,
}

impl Rollout {
    /// Enough for every step of eight in 16 regions. Beyond it, the oldest but the first are dropped.
    pub const MILESTONES_MAX: usize = 256;

    /// The first word in the timeline of an undo.
    pub const UNDOING: &str = "undoing";

    pub fn is_active(&self) -> bool {
        matches!(self.state, RolloutState::Running | RolloutState::Paused)
    }

    /// Whether it takes a promotion back. Neither a freeze nor other vectors are in the way of that.
    pub fn is_undo(&self) -> bool {
        self.timeline.first().is_some_and(|first| first.text.starts_with(Self::UNDOING))
    }

    /// The region and the percentage of the current stage; `None` after the last.
    pub fn step(&self) -> Option<(&RegionName, u8)> {
        let (stage, steps) = (self.stage as usize, &self.settings.steps);
        Some((self.regions.get(stage.checked_div(steps.len())?)?, steps[stage % steps.len()]))
    }

    /// The number of stages that have a step.
    pub fn stages(&self) -> u32 {
        (self.regions.len() * self.settings.steps.len()) as u32
    }

    pub fn percent(&self, region: &RegionName) -> u8 {
        self.percents.get(region).copied().filter(|_| self.is_active()).unwrap_or(0)
    }

    /// The percentage for which the new version needs replicas. They come before the traffic does.
    pub fn reserve(&self, region: &RegionName) -> u8 {
        match self.step() {
            _ if !self.is_active() => 0,
            None => 100,
            Some((current, percent)) if current == region => percent.max(self.percent(region)),
            Some(_) => self.percent(region),
        }
    }

    pub fn note(&mut self, unix_ms: UnixMs, text: String) {
        if self.timeline.len() >= Self::MILESTONES_MAX {
            self.timeline.remove(1);
        }
        self.timeline.push(Milestone { unix_ms, text });
    }
}

impl Evaluation {
    /// A thousand cases already show a loss of five points.
    pub const CASES_MAX: u32 = 2_000;
    /// An edge holds the file in memory.
    pub const BYTES_MAX: u64 = 16 << 20;
}

impl Default for RolloutSettings {
    fn default() -> Self {
        Self {
            steps: vec![5, 25, 50, 95],
            step_seconds: 300,
            start_seconds: 1800,
            tolerance_per_million: 10_000,
            slowdown_percent: 50,
            golden: Vec::new(),
            mix_vectors: false,
        }
    }
}
