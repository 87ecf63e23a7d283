//! What the rest of the intent says about each job on idle GPUs.

use planner::{Job, JobObstacle};
use state::State;
use types::Owner;
use types::intent::{GpuJob, Kind, Resource, ResourceId};

pub(super) fn unended(state: &State) -> Vec<Job> {
    let jobs = state.by_kind(Kind::GpuJob).filter_map(|stored| match &stored.resource {
        Resource::GpuJob(job) if job.end.is_none() => Some(Job {
            job: GpuJob::clone(job),
            revision: stored.revision,
            source: source(state, job),
            obstacle: obstacle(state, job),
        }),
        _ => None,
    });
    jobs.collect()
}

fn source(state: &State, job: &GpuJob) -> Option<String> {
    let stored = state.get(&ResourceId::Version(job.base.as_ref()?.version))?;
    let Resource::Version(version) = &stored.resource else { return None };
    version.source.strip_prefix("file://").map(str::to_owned)
}

fn obstacle(state: &State, job: &GpuJob) -> Option<JobObstacle> {
    let removed = |what: String| Some(JobObstacle::Final(format!("{what} was removed")));
    if state.get(&ResourceId::Region(job.region().clone())).is_none() {
        return removed(format!("its region {}", job.region()));
    }
    if let Some(base) =
        job.base.as_ref().filter(|base| state.get(&ResourceId::Version(base.version)).is_none())
    {
        return removed(format!("its version of {}", base.model));
    }
    let Owner { tenant: name, created } = job.owner.as_ref()?;
    let Some(tenant) =
        state.get(&ResourceId::Tenant(name.clone())).filter(|it| it.created_unix_ms == *created)
    else {
        return removed(format!("its tenant {name}"));
    };
    let Resource::Policy(policy) = &state.get(&tenant.resource.granted_by()?)?.resource else { return None };
    let why = if !policy.allows(job.region()) {
        format!("{} is no longer among the regions of tenant {name}", job.region())
    } else if job.export.is_some() && policy.transcripts.is_none() {
        format!("tenant {name} no longer keeps transcripts")
    } else {
        return None;
    };
    Some(JobObstacle::Temporary(why))
}
