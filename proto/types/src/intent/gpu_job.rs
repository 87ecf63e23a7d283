//! A program of the operator that runs on GPUs which no replica needs.

use super::deployment::Needs;
use super::is_default;
use super::transcripts::ExportName;
use crate::jobs::JobTally;
use crate::{
    JobName, ModelName, ModelVersion, Money, NodeName, Owner, ProgramName, RegionName, StoredId, UnixMs,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An admin writes the order, and the planner its attempts and its end. Progress travels in reports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GpuJob {
    pub name: JobName,
    /// It has the job's region and age, and tells it from an earlier job of the same name.
    pub id: StoredId,
    /// An entry of the agents' `programs`.
    pub program: ProgramName,
    /// They follow those of that entry.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub args: Vec<String>,
    /// On each of its nodes.
    pub needs: Needs,
    /// The model whose files it gets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub base: Option<JobBase>,
    /// The tenant within whose regions it stays, and with which its files are erased.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<Owner>,
    /// The URL of the part of a store that has its directory.
    pub store: String,
    /// Its input. Without this, its own directory may have one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub export: Option<ExportName>,
    /// The file that its program writes last into a checkpoint.
    pub complete_when: String,
    /// What an hour of one GPU costs while the job has it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub price: Money,
    /// 0 before the first.
    #[serde(default, skip_serializing_if = "is_default")]
    pub attempt: u32,
    /// Those of that attempt, by rank. Empty while it waits for a place.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<NodeName>,
    /// As it was when that attempt began, or when the job ended.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tally: JobTally,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end: Option<JobEnd>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct JobBase {
    pub model: ModelName,
    pub version: ModelVersion,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct JobEnd {
    pub outcome: JobOutcome,
    pub unix_ms: UnixMs,
    /// Why it has not succeeded.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum JobOutcome {
    Succeeded,
    Failed,
    Cancelled,
}

crate::text_enum! { JobOutcome {
    Succeeded: "succeeded",
    Failed: "failed",
    Cancelled: "cancelled",
} or BadOutcome }

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("must be succeeded, failed or cancelled")]
pub struct BadOutcome;

/// A word in a job's arguments for which its agent puts in a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Placeholder {
    Files,
    Input,
    Output,
    Checkpoint,
    Rank,
    Nodes,
    Leader,
}

crate::text_enum! { Placeholder {
    Files: "{files}",
    Input: "{input}",
    Output: "{output}",
    Checkpoint: "{checkpoint}",
    Rank: "{rank}",
    Nodes: "{nodes}",
    Leader: "{leader}",
} }

impl GpuJob {
    /// TRL and Transformers write it last.
    pub const COMPLETE_WHEN: &str = "trainer_state.json";
    pub const UNENDED_MAX: usize = 1_000;

    pub fn region(&self) -> &RegionName {
        &self.id.region
    }

    pub fn uses(&self, placeholder: Placeholder) -> bool {
        self.args.iter().any(|arg| arg.contains(placeholder.as_str()))
    }

    /// On all of its nodes.
    pub fn gpus(&self) -> u64 {
        u64::from(self.needs.gpus) * u64::from(self.needs.nodes)
    }

    #[must_use]
    pub fn ended(&self, tally: JobTally, end: JobEnd) -> Self {
        Self { tally, end: Some(end), nodes: Vec::new(), ..self.clone() }
    }
}

impl Placeholder {
    /// Replaces each placeholder once, so a value stays as it is. `None` if one of them has no value.
    pub fn fill(argument: &str, value: impl Fn(Self) -> Option<String>) -> Option<String> {
        let mut filled = String::new();
        let mut rest = argument;
        while let Some(at) = rest.find('{') {
            filled += &rest[..at];
            rest = &rest[at..];
            let found = Self::ALL.into_iter().find(|it| rest.starts_with(it.as_str()));
            filled += &found.map_or(Some("{".to_owned()), &value)?;
            rest = &rest[found.map_or(1, |it| it.as_str().len())..];
        }
        Some(filled + rest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_are_filled_once_and_other_braces_stay() {
        let value = |it| (it != Placeholder::Checkpoint).then(|| "/a/{rank}".to_owned());
        let fill = |text| Placeholder::fill(text, value);
        assert_eq!(fill(r#"{"é": "{output}"}{{files}{"#).unwrap(), r#"{"é": "/a/{rank}"}{/a/{rank}{"#);
        assert_eq!(fill("--resume={checkpoint}"), None);
    }
}
