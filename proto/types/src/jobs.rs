//! What agents report of [jobs](crate::intent::GpuJob), and what operators see of them.

use crate::intent::JobOutcome;
use crate::{JobName, StoredId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One attempt on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobReport {
    pub id: StoredId,
    pub attempt: u32,
    pub phase: JobPhase,
    /// What it waits for, or why it has ended. Never the output of its program, which may have a tenant's text.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
    /// Why its checkpoints do not reach the store.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub problem: String,
    /// Its latest checkpoint is not in the store yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_uploading: bool,
    #[serde(default)]
    pub tally: JobTally,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum JobPhase {
    /// It gets its files.
    Preparing,
    Running,
    /// Its program has failed or given way, and its last checkpoint is on the way to the store.
    Saving,
    /// Its program has succeeded, and the result is not in the store yet.
    Finishing,
    /// The store has a result, of this attempt or another.
    Succeeded,
    /// It has given way, and cannot continue here.
    Preempted,
    /// Its program has failed. Another attempt may not.
    Crashed,
    /// No attempt can succeed.
    Failed,
    #[serde(other)]
    Waiting,
}

/// What a job has been through, in all of its attempts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct JobTally {
    /// The number of its latest checkpoint.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<u64>,
    pub preemptions: u32,
    /// Those since its latest checkpoint.
    pub futile_preemptions: u32,
    /// The failures since its latest checkpoint.
    pub failures: u32,
    /// The time of GPUs that has led to a checkpoint, or to the result.
    pub kept_gpu_ms: u64,
    pub lost_gpu_ms: u64,
    /// The time that it would lose now.
    pub unsaved_gpu_ms: u64,
}

/// What the planner knows of a job that has not ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobStanding {
    pub name: JobName,
    pub id: StoredId,
    pub state: JobState,
    pub detail: String,
    pub problem: String,
    pub tally: JobTally,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum JobState {
    Waiting,
    Preparing,
    Running,
    Finishing,
    Succeeded,
    Failed,
    Cancelled,
    /// Its node is silent, or no voter tells.
    #[serde(other)]
    Unknown,
}

crate::text_enum! { JobState {
    Waiting: "waiting",
    Preparing: "preparing",
    Running: "running",
    Finishing: "finishing",
    Succeeded: "succeeded",
    Failed: "failed",
    Cancelled: "cancelled",
    Unknown: "unknown",
} }

impl From<JobOutcome> for JobState {
    fn from(outcome: JobOutcome) -> Self {
        match outcome {
            JobOutcome::Succeeded => Self::Succeeded,
            JobOutcome::Failed => Self::Failed,
            JobOutcome::Cancelled => Self::Cancelled,
        }
    }
}

impl JobPhase {
    /// Whether the attempt does nothing more on its node.
    pub fn is_final(self) -> bool {
        matches!(self, Self::Succeeded | Self::Preempted | Self::Crashed | Self::Failed)
    }
}

impl JobTally {
    /// So many failures without a new checkpoint fail a job.
    pub const FAILURES_MAX: u32 = 3;
    /// From so many on, operators are advised to write checkpoints more often.
    pub const FUTILE_PREEMPTIONS_MAX: u32 = 5;

    pub fn note_checkpoint(&mut self, number: u64) {
        // After a damaged checkpoint, a job passes the same numbers again.
        if self.checkpoint < Some(number) {
            self.checkpoint = Some(number);
            self.futile_preemptions = 0;
            self.failures = 0;
        }
        self.keep_work();
    }

    pub fn note_preemption(&mut self) {
        self.preemptions = self.preemptions.saturating_add(1);
        self.futile_preemptions = self.futile_preemptions.saturating_add(1);
        self.lose_work();
    }

    pub fn note_failure(&mut self) {
        self.failures = self.failures.saturating_add(1);
        self.lose_work();
    }

    pub fn keep_work(&mut self) {
        self.kept_gpu_ms = self.kept_gpu_ms.saturating_add(std::mem::take(&mut self.unsaved_gpu_ms));
    }

    pub fn lose_work(&mut self) {
        self.lost_gpu_ms = self.lost_gpu_ms.saturating_add(std::mem::take(&mut self.unsaved_gpu_ms));
    }
}
