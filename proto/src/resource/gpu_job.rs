//! Converts jobs on idle GPUs.

use super::deployment::{needs, needs_wire};
use crate::bad::{BadMessage, parse, parse_all};
use crate::v1;
use types::intent::{GpuJob, JobBase, JobEnd};
use types::jobs::JobTally;
use types::{Money, UnixMs};

impl From<&GpuJob> for v1::GpuJob {
    fn from(job: &GpuJob) -> Self {
        let base =
            |it: &JobBase| v1::JobBase { model: it.model.to_string(), version: it.version.to_string() };
        let end = |it: &JobEnd| v1::JobEnd {
            outcome: it.outcome.to_string(),
            unix_ms: it.unix_ms.0,
            detail: it.detail.clone(),
        };
        Self {
            name: job.name.to_string(),
            id: job.id.to_string(),
            program: job.program.to_string(),
            args: job.args.clone(),
            needs: needs_wire(&job.needs),
            base: job.base.as_ref().map(base),
            owner: job.owner.as_ref().map(ToString::to_string),
            store: job.store.clone(),
            export: job.export.as_ref().map(ToString::to_string),
            complete_when: job.complete_when.clone(),
            price_nanos: job.price.0,
            attempt: job.attempt,
            nodes: job.nodes.iter().map(ToString::to_string).collect(),
            tally: Some(job.tally.into()),
            end: job.end.as_ref().map(end),
        }
    }
}

impl TryFrom<v1::GpuJob> for GpuJob {
    type Error = BadMessage;

    fn try_from(wire: v1::GpuJob) -> Result<Self, BadMessage> {
        let base = |it: v1::JobBase| {
            Ok::<_, BadMessage>(JobBase {
                model: parse("base.model", &it.model)?,
                version: parse("base.version", &it.version)?,
            })
        };
        let end = |it: v1::JobEnd| {
            Ok::<_, BadMessage>(JobEnd {
                outcome: parse("end.outcome", &it.outcome)?,
                unix_ms: UnixMs(it.unix_ms),
                detail: it.detail,
            })
        };
        Ok(Self {
            name: parse("name", &wire.name)?,
            id: parse("id", &wire.id)?,
            program: parse("program", &wire.program)?,
            args: wire.args,
            needs: needs(wire.needs)?,
            base: wire.base.map(base).transpose()?,
            owner: wire.owner.map(|it| parse("owner", &it)).transpose()?,
            store: wire.store,
            export: wire.export.map(|it| parse("export", &it)).transpose()?,
            complete_when: wire.complete_when,
            price: Money(wire.price_nanos),
            attempt: wire.attempt,
            nodes: parse_all("nodes", &wire.nodes)?,
            tally: wire.tally.unwrap_or_default().into(),
            end: wire.end.map(end).transpose()?,
        })
    }
}

impl From<JobTally> for v1::JobTally {
    fn from(tally: JobTally) -> Self {
        let JobTally {
            checkpoint,
            preemptions,
            futile_preemptions,
            failures,
            kept_gpu_ms,
            lost_gpu_ms,
            unsaved_gpu_ms,
        } = tally;
        Self {
            checkpoint,
            preemptions,
            futile_preemptions,
            failures,
            kept_gpu_ms,
            lost_gpu_ms,
            unsaved_gpu_ms,
        }
    }
}

impl From<v1::JobTally> for JobTally {
    fn from(wire: v1::JobTally) -> Self {
        let v1::JobTally {
            checkpoint,
            preemptions,
            futile_preemptions,
            failures,
            kept_gpu_ms,
            lost_gpu_ms,
            unsaved_gpu_ms,
        } = wire;
        Self {
            checkpoint,
            preemptions,
            futile_preemptions,
            failures,
            kept_gpu_ms,
            lost_gpu_ms,
            unsaved_gpu_ms,
        }
    }
}
