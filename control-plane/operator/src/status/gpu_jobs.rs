//! The jobs on idle GPUs that need an operator. One that only waits for GPUs does not. Pure.

use super::Finding;
use crate::Resources;
use crate::gpu_job::Row;
use crate::names::NAMED_MAX;
use crate::resources::all;
use std::time::Duration;
use telemetry::FindingKind;
use types::UnixMs;
use types::intent::{GpuJob, JobOutcome};
use types::jobs::{JobStanding, JobTally};

pub(super) fn findings(known: &Resources, standings: &[JobStanding], now: UnixMs) -> Vec<Finding> {
    let rows = all::<GpuJob>(known).map(|(job, _)| Row::new(job, standings));
    rows.filter_map(|row| finding(&row, now)).take(NAMED_MAX).collect()
}

fn finding(Row { job, detail, problem, .. }: &Row, now: UnixMs) -> Option<Finding> {
    let GpuJob { name, tally: JobTally { futile_preemptions, .. }, .. } = job;
    let (problem, next) = match &job.end {
        Some(end) if end.outcome == JobOutcome::Failed && now < end.unix_ms + SHOWN_FOR => (
            format!("job {name} has failed: {detail}"),
            format!("see `rhumb job logs {name}`; `rhumb job remove {name}` ends this warning"),
        ),
        None if !problem.is_empty() => (
            format!("job {name} cannot upload, and would lose its work with its node: {problem}"),
            format!("`rhumb doctor` checks whether the agents of {} may write to rhumb-jobs/", job.region()),
        ),
        None if *futile_preemptions >= JobTally::FUTILE_PREEMPTIONS_MAX => (
            format!("job {name} was preempted {futile_preemptions} times without reaching a checkpoint"),
            "run it again with more frequent checkpoints, such as a lower --save_steps".to_owned(),
        ),
        Some(_) | None => return None,
    };
    Some(Finding::warning(problem, next).about(FindingKind::GpuJob, name).in_region(job.region()))
}

const SHOWN_FOR: Duration = Duration::from_hours(24);
