//! Jobs on idle GPUs. Their files are in stores, and do not pass through here.

use super::caller::{Administer, Caller, ReadCluster};
use super::error::{Code, Result};
use super::input::{Body, Path, Query};
use super::output::{Page, PageSize};
use axum::Json;
use operator::gpu_job::{self, NewJob, Row};
use operator::{Applied, review};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use types::JobName;
use types::intent::Kind;

#[derive(Deserialize, JsonSchema)]
pub(super) struct JobPath {
    name: JobName,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Selection {
    /// `next` of the previous page.
    after: Option<JobName>,
    #[serde(default)]
    limit: PageSize,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct LogSelection {
    /// Absent: the latest that has printed anything.
    attempt: Option<u32>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct JobLog {
    /// Up to 256 KiB for each node, at most 5 seconds old.
    text: String,
}

pub(super) async fn list(
    caller: Caller<ReadCluster>,
    Query(Selection { after, limit }): Query<Selection>,
) -> Result<Json<Page<Row>>> {
    let mut rows = gpu_job::list(&caller.cluster()).await?;
    rows.retain(|row| Some(&row.job.name) > after.as_ref());
    rows.sort_by(|one, other| one.job.name.cmp(&other.job.name));
    Ok(Json(Page::new(rows.into_iter().map(|row| (row.job.name.clone(), row)), limit)))
}

pub(super) async fn get(
    caller: Caller<ReadCluster>,
    Path(JobPath { name }): Path<JobPath>,
) -> Result<Json<Row>> {
    Ok(Json(gpu_job::get(&caller.cluster(), &name).await?))
}

pub(super) async fn run(caller: Caller<Administer>, Body(new): Body<NewJob>) -> Result<Json<Row>> {
    reject_if_approved(&caller)?;
    let cluster = caller.cluster();
    let job = gpu_job::prepare(&cluster, new, false).await?;
    cluster.commit(&gpu_job::plan_run(&job)).await?;
    Ok(Json(Row::new(&job, &[])))
}

pub(super) async fn log(
    caller: Caller<Administer>,
    Path(JobPath { name }): Path<JobPath>,
    Query(LogSelection { attempt }): Query<LogSelection>,
) -> Result<Json<JobLog>> {
    let cluster = caller.cluster();
    let job = gpu_job::get(&cluster, &name).await?.job;
    Ok(Json(JobLog { text: gpu_job::log(&cluster, &job, attempt).await? }))
}

pub(super) async fn cancel(
    caller: Caller<Administer>,
    Path(JobPath { name }): Path<JobPath>,
) -> Result<Json<Row>> {
    let cluster = caller.cluster();
    cluster.commit(&gpu_job::plan_cancel(&cluster, &name).await?).await?;
    Ok(Json(gpu_job::get(&cluster, &name).await?))
}

pub(super) async fn delete(
    caller: Caller<Administer>,
    Path(JobPath { name }): Path<JobPath>,
) -> Result<Json<Applied>> {
    let cluster = caller.cluster();
    let (job, plan) = gpu_job::plan_remove(&cluster, &name).await?;
    gpu_job::erase(&cluster, &job).await?;
    Ok(Json(review::apply(&cluster, &plan).await?))
}

/// An approval is for one exact write, and a repeated request would have another id or time.
fn reject_if_approved(caller: &Caller<Administer>) -> Result<()> {
    let kinds = Kind::GpuJob.rules().approved_as;
    if caller.read(|state| kinds.iter().any(|kind| state.access().needs_approval(*kind))) {
        return Err(Code::InvalidValue
            .because("jobs need a second operator here; use `rhumb job`, which waits for one"));
    }
    Ok(())
}
