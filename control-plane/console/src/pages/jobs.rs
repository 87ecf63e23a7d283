//! The jobs on idle GPUs, and what each waits for.

use super::situation::{self, Situation};
use super::{READ_TIMEOUT, Search};
use crate::Console;
use crate::login::Visitor;
use axum::extract::{Query, State};
use axum::response::Response;
use minijinja::context;
use minijinja::value::Serde;
use operator::gpu_job::Row;
use operator::status::FindingKind;
use std::sync::Arc;
use types::spending::MS_AN_HOUR;

pub(crate) async fn show(
    State(console): State<Arc<Console>>,
    visitor: Visitor,
    Query(search): Query<Search>,
) -> Response {
    let (situation, found) =
        tokio::join!(Situation::read(&console, READ_TIMEOUT), console.cluster_cache.jobs(READ_TIMEOUT));
    let tenant = |row: &Row| row.job.owner.as_ref().map(|owner| owner.tenant.to_string());
    let hours = |ms: u64| format!("{:.2}", ms as f64 / MS_AN_HOUR as f64);
    let shown = |row: &Row| {
        let tally = row.job.tally;
        context! { tenant => tenant(row), region => row.job.region().as_str(), kept => hours(tally.kept_gpu_ms), lost => hours(tally.lost_gpu_ms), preemptions => tally.preemptions, checkpoint => tally.checkpoint, job => Serde(row) }
    };
    let jobs = found.value().into_iter().flatten();
    let jobs =
        jobs.filter(|row| search.matches(&format!("{} {}", row.job.name, tenant(row).unwrap_or_default())));
    let problems = Vec::from_iter(situation.findings.iter().filter(|it| it.is(FindingKind::GpuJob)).cloned());
    let content = context! {
        problems => situation::listed(&problems),
        jobs => Serde(search.paged(jobs.collect(), shown)),
    };
    console.page("jobs.html", &visitor, &[&found.staleness, &situation.status.staleness], content)
}
