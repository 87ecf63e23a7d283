//! The first page: what is wrong, the map, the traffic, and what has changed.

use super::READ_TIMEOUT;
use crate::latest::Seen;
use crate::login::Visitor;
use crate::map::Map;
use crate::problems::{Facts, Problem};
use crate::rates::{HISTORY_SECONDS, Rates};
use crate::{Console, Firsthand};
use axum::extract::State;
use axum::response::Response;
use minijinja::value::Serde;
use minijinja::{Value, context};
use operator::moment;
use operator::resources::find;
use operator::status::{Region, Status};
use operator::traffic::Counts;
use std::sync::Arc;
use std::time::Duration;
use types::intent::{self, ResourceId};
use types::{Place, RegionName, UnixMs, places};

/// What the first page and those of regions have in common.
pub(super) struct Situation {
    pub(super) status: Seen<Status>,
    pub(super) rates: Arc<Rates>,
    pub(super) regions: Vec<Region>,
    pub(super) problems: Vec<Problem>,
}

pub(crate) async fn show(State(console): State<Arc<Console>>, visitor: Visitor) -> Response {
    let (knowledge, read_timeout) =
        (&console.knowledge, if visitor.is_refresh { READ_TIMEOUT } else { FIRST_READ_TIMEOUT });
    let (Situation { status, rates, regions, mut problems }, layout, audit) = tokio::join!(
        Situation::read(&console, read_timeout),
        knowledge.layout(FIRST_READ_TIMEOUT),
        knowledge.audit(FIRST_READ_TIMEOUT)
    );
    let place = |name: &RegionName| {
        let stored =
            layout.value().and_then(|known| find::<intent::Region>(known, &ResourceId::Region(name.clone())));
        let degrees = |millionths: i32| f64::from(millionths) / 1e6;
        let stored =
            stored.map(|it| Place { latitude: degrees(it.latitude_e6), longitude: degrees(it.longitude_e6) });
        stored.unwrap_or_else(|| places::locate(name))
    };
    let faults = problems.iter().filter(|problem| problem.finding.is_fault).count();
    let (warnings, left_out) =
        (problems.len() - faults, problems.drain(problems.len().min(PROBLEMS_MAX)..).count());
    let changes = audit.rows().iter().rev().take_while(|entry| moment::now() < entry.unix_ms + RECENT);
    let changes =
        changes.filter(|entry| !["sign in ", "refused: "].iter().any(|other| entry.what.starts_with(other)));
    let row =
        |region: &Region| context! { served => rates.now.served(&region.name), ..Value::from(Serde(region)) };
    let content = context! {
        is_known => status.value.is_some() || !problems.is_empty(),
        control => status.value().map(control_plane),
        problems => Serde(problems), faults, warnings, left_out,
        map => Serde(Map::new(&regions, place, &rates.now)),
        regions => Vec::from_iter(regions.iter().map(row)),
        figures => figures(&rates),
        changes => Serde(Vec::from_iter(changes.take(CHANGES_MAX))),
        audit_doubt => Serde(&audit.staleness),
    };
    console.page("overview.html", &visitor, &[&status.staleness], content)
}

impl Situation {
    pub(super) async fn read(console: &Console, read_timeout: Duration) -> Self {
        let knowledge = &console.knowledge;
        // GPUs and approvals need a leader. Without one they must not hold up the rest.
        let (status, firsthand, rates, capacity, approvals) = tokio::join!(
            knowledge.status(read_timeout),
            knowledge.firsthand(read_timeout),
            knowledge.rates(read_timeout),
            knowledge.capacity(FIRST_READ_TIMEOUT),
            knowledge.approvals(FIRST_READ_TIMEOUT),
        );
        // Old traffic is no traffic.
        let rates = rates.value.filter(|_| rates.staleness.is_none()).unwrap_or_default();
        let (unknown, nothing) = (Status::default(), Firsthand::default());
        let facts = Facts {
            status: status.value().unwrap_or(&unknown),
            silence: status.staleness.as_ref().and_then(|staleness| staleness.error.as_deref()),
            firsthand: firsthand.value().unwrap_or(&nothing),
            rates: &rates,
            gpus: capacity.value().map_or(&[], |capacity| &capacity.faults),
            approvals: approvals.value().map_or(&[], |approvals| &approvals.waiting),
        };
        let (regions, findings) = (facts.regions(), facts.findings());
        let problems = knowledge.ages.lock().date(findings, moment::now());
        Self { status, rates, regions, problems }
    }
}

fn control_plane(Status { cluster, leader, revision, voters, .. }: &Status) -> Value {
    // The majority ended with the voter that was lost last.
    let silent = voters.iter().filter(|voter| !voter.answers).filter_map(|voter| voter.silent_seconds).min();
    let since = silent.map(|seconds| UnixMs(moment::now().0.saturating_sub(seconds.saturating_mul(1000))));
    context! {
        cluster => Serde(cluster), leader => Serde(leader), revision => *revision, leaderless_since => Serde(since),
        voters => voters.len(), responding => voters.iter().filter(|voter| voter.answers).count(),
    }
}

fn figures(rates: &Rates) -> Value {
    let figure = |count: fn(&Counts) -> u64| {
        let points =
            rates.history.iter().map(|(age, counts)| (*age, counts.per_second(count(counts)).unwrap_or(0.0)));
        context! { now => rates.now.per_second(count(&rates.now)), line => sparkline(points.collect()) }
    };
    context! {
        requests => figure(|it| it.requests),
        failed => figure(Counts::failed),
        slow => figure(|it| it.slow),
        tokens => figure(|it| it.tokens),
        in_flight => rates.in_flight,
    }
}

/// Points for a polyline of 100 by 24, from values by their age. It spans the time that there is, but at least a quarter
/// of the history.
fn sparkline(values: Vec<(f64, f64)>) -> String {
    let oldest = values.first().map_or(0.0, |(age, _)| *age).max(HISTORY_SECONDS / 4.0);
    let top = values.iter().map(|(_, value)| *value).fold(1.0, f64::max);
    let point = |(age, value): (f64, f64)| {
        format!("{:.1},{:.1} ", 100.0 - 100.0 * age / oldest, 23.0 - 21.0 * value / top)
    };
    values.into_iter().map(point).collect()
}

/// A person waits for it, and gets the rest a moment later.
const FIRST_READ_TIMEOUT: Duration = Duration::from_millis(150);
/// The nodes of a lost region would push all else out.
const PROBLEMS_MAX: usize = 8;
const CHANGES_MAX: usize = 4;
const RECENT: Duration = Duration::from_secs(30 * 60);
