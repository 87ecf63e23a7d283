//! The first page: what is wrong, what has happened, and where requests go.

use super::READ_TIMEOUT;
use super::past::{Chart, Period};
use super::situation::Situation;
use crate::Console;
use crate::cluster_cache::Selection;
use crate::login::Visitor;
use crate::map::Map;
use crate::rates::Rates;
use axum::extract::{Query, State};
use axum::response::Response;
use minijinja::value::Serde;
use minijinja::{Value, context};
use operator::moment;
use operator::resources::find;
use operator::status::{Region, Status, incidents};
use std::sync::Arc;
use std::time::Duration;
use types::intent::{self, ResourceId};
use types::{Place, RegionName, UnixMs, places};

pub(crate) async fn show(
    State(console): State<Arc<Console>>,
    visitor: Visitor,
    Query(period): Query<Period>,
) -> Response {
    let cluster_cache = &console.cluster_cache;
    let all = Selection::default();
    // What needs a leader must not hold up the rest.
    let (Situation { status, rates, regions, findings }, layout, rollouts, past) = tokio::join!(
        Situation::read(&console, READ_TIMEOUT),
        cluster_cache.layout(FIRST_READ_TIMEOUT),
        cluster_cache.rollouts(FIRST_READ_TIMEOUT),
        console.past(FIRST_READ_TIMEOUT, period, &all, &[Chart::Requests, Chart::FirstToken]),
    );
    let place = |name: &RegionName| {
        let stored =
            layout.value().and_then(|known| find::<intent::Region>(known, &ResourceId::Region(name.clone())));
        let degrees = |millionths: i32| f64::from(millionths) / 1e6;
        let stored =
            stored.map(|it| Place { latitude: degrees(it.latitude_e6), longitude: degrees(it.longitude_e6) });
        stored.unwrap_or_else(|| places::locate(name))
    };
    let mut problems = incidents(&findings);
    let faults = problems.iter().filter(|problem| problem.cause.is_fault).count();
    let (warnings, left_out) =
        (problems.len() - faults, problems.drain(problems.len().min(PROBLEMS_MAX)..).count());
    let row =
        |region: &Region| context! { served => rates.now.served(&region.name), ..Value::from(Serde(region)) };
    let content = context! {
        // That all was well some time ago says nothing.
        is_known => status.staleness.is_none() || !problems.is_empty(),
        control => status.value().map(control_plane),
        problems => Serde(problems), faults, warnings, left_out,
        map => Serde(Map::new(&regions, place, &rates.now)),
        regions => Vec::from_iter(regions.iter().map(row)),
        figures => figures(&rates),
        rollouts => Vec::from_iter(rollouts.rows().iter().filter(|it| it.rollout.is_active()).map(super::rollouts::row)),
        past,
    };
    console.page("overview.html", &visitor, &[&status.staleness], content)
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

fn figures(Rates { now, in_flight }: &Rates) -> Value {
    context! {
        requests => now.per_second(now.requests),
        failed => now.per_second(now.failed()),
        rejected => now.per_second(now.unserved.saturating_sub(now.failed())),
        tokens => now.per_second(now.tokens),
        in_flight => in_flight.values().copied().fold(0, u64::saturating_add),
    }
}

/// A person waits for it, and gets the rest a moment later.
const FIRST_READ_TIMEOUT: Duration = Duration::from_millis(150);
/// The nodes of a lost region would push all else out.
const PROBLEMS_MAX: usize = 8;
