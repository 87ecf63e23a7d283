//! Rules for jobs on idle GPUs.

use super::after::After;
use crate::check::Faults;
use types::destination::StoreUrl;
use types::intent::{GpuJob, JobOutcome, Kind, Needs, Placeholder, Reason, Resource, ResourceId};

pub(super) fn check(faults: &mut Faults, subject: &str, job: &GpuJob, after: &After<'_>) {
    let mut reject =
        |field, text: &str| faults.add(subject, field, Reason::Malformed { text: text.to_owned() });
    if let Some(Resource::GpuJob(before)) = after.stored(&ResourceId::GpuJob(job.name.clone())) {
        let end = job.end.clone().filter(|end| end.outcome == JobOutcome::Cancelled && before.end.is_none());
        if **before != *job && end.is_none_or(|end| before.ended(job.tally, end) != *job) {
            reject("", "a job can only be cancelled; remove it to use its name again");
        }
        return;
    }
    if job.attempt > 0 || !job.nodes.is_empty() || job.end.is_some() {
        reject("attempt", "only the planner starts and ends jobs");
    }
    if let Err(bad) = job.store.parse::<StoreUrl>() {
        reject("store", &bad.to_string());
    }
    if let Some((field, text)) =
        bad_field(job).or_else(|| bad_needs(&job.needs)).or_else(|| bad_place(job, after))
    {
        reject(field, text);
    }
    let is_unended = |it: &&Resource| matches!(it, Resource::GpuJob(job) if job.end.is_none());
    if after.all(Kind::GpuJob).filter(is_unended).count() > GpuJob::UNENDED_MAX {
        reject("", &format!("{} jobs have not ended; cancel some, or wait", GpuJob::UNENDED_MAX));
    }
    faults.range(subject, "needs.gpus", job.needs.gpus.into(), 1, GPUS_MAX);
    faults.range(subject, "needs.nodes", job.needs.nodes.into(), 1, NODES_MAX);
    faults.range(subject, "price", job.price.0, 0, PRICE_NANOS_MAX);
    let base = job.base.as_ref().map(|base| ("base", ResourceId::Version(base.version)));
    let tenant = job.owner.as_ref().map(|owner| ("owner", ResourceId::Tenant(owner.tenant.clone())));
    for (field, id) in
        [("id", ResourceId::Region(job.region().clone()))].into_iter().chain(base).chain(tenant)
    {
        if after.get(&id).is_none() {
            faults.add(subject, field, Reason::Unknown { id: id.to_string() });
        }
    }
}

pub(super) fn check_removal(faults: &mut Faults, after: &After<'_>, id: &ResourceId) {
    if let Some(Resource::GpuJob(job)) = after.stored(id)
        && job.end.is_none()
        && after.get(id).is_none()
    {
        let text = format!(
            "it has not ended; use `rhumb job cancel {0}`, and then `rhumb job remove {0}`",
            job.name
        );
        faults.add(&id.to_string(), "", Reason::Malformed { text });
    }
}

fn bad_field(job: &GpuJob) -> Option<(&'static str, &'static str)> {
    let is_value_of_flag = |pair: &[String]| {
        pair[0].starts_with('-') && !pair[0].contains('=') && pair[1] == Placeholder::Checkpoint.as_str()
    };
    let is_file_name = !["", ".", ".."].contains(&job.complete_when.as_str())
        && job.complete_when.len() <= 255
        && !job.complete_when.contains(|letter: char| letter == '/' || letter.is_control());
    if job.args.iter().map(|arg| arg.len() + 1).sum::<usize>() > ARGS_BYTES_MAX {
        Some(("args", "must have at most 8 KiB in all; put more into a file of its input"))
    } else if job.args.iter().any(|arg| arg.contains('\0')) {
        Some(("args", "must not contain NUL"))
    } else if job.args.windows(2).any(is_value_of_flag) {
        Some(("args", "write --flag={checkpoint}, since the whole argument is left out while there is none"))
    } else if job.base.is_none() && job.uses(Placeholder::Files) {
        Some(("args", "{files} needs a model"))
    } else if !is_file_name {
        Some(("complete_when", "must be the name of a file, without a directory"))
    } else {
        None
    }
}

fn bad_needs(needs: &Needs) -> Option<(&'static str, &'static str)> {
    let labels = needs.labels.iter().flat_map(|(name, value)| [name, value]);
    let texts = labels.chain(&needs.files).chain(&needs.gpu_type);
    if needs.gpu_share_mib > 0 || needs.gpu_group.is_some() {
        Some(("needs", "a job takes whole GPUs"))
    } else if needs.files.iter().any(|file| !file.starts_with('/')) {
        Some(("needs.files", "must be absolute paths"))
    } else if texts.map(|text| text.len() + 1).sum::<usize>() > NEEDS_BYTES_MAX {
        Some(("needs", "its type, labels and files must have at most 1 KiB in all"))
    } else {
        None
    }
}

fn bad_place(job: &GpuJob, after: &After<'_>) -> Option<(&'static str, &'static str)> {
    if job
        .export
        .as_ref()
        .is_some_and(|it| it.id.region != *job.region() || job.owner.as_ref() != Some(&it.owner))
    {
        return Some(("export", "a job has the tenant and the region of its export"));
    }
    let tenant = after.get(&ResourceId::Tenant(job.owner.as_ref()?.tenant.clone()))?;
    let Resource::Policy(policy) = after.get(&tenant.granted_by()?)? else { return None };
    let is_outside = !policy.allows(job.region());
    is_outside.then_some(("owner", "the job's region is not among those of its tenant"))
}

const ARGS_BYTES_MAX: usize = 8 << 10;
const NEEDS_BYTES_MAX: usize = 1 << 10;
const GPUS_MAX: u64 = 64;
const NODES_MAX: u64 = 64;
/// 10,000 for an hour.
const PRICE_NANOS_MAX: u64 = 10_000_000_000_000;
