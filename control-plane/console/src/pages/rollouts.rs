//! Rollouts, with their evidence.

use super::READ_TIMEOUT;
use crate::Console;
use crate::login::Visitor;
use axum::extract::State;
use axum::response::Response;
use minijinja::value::Serde;
use minijinja::{Value, context};
use operator::rollout::Row;
use std::sync::Arc;

pub(crate) async fn show(State(console): State<Arc<Console>>, visitor: Visitor) -> Response {
    let seen = console.cluster_cache.rollouts(READ_TIMEOUT).await;
    let mut rows = Vec::from_iter(seen.rows());
    rows.sort_by_key(|row| std::cmp::Reverse((row.rollout.is_active(), row.rollout.started_unix_ms)));
    let content = context! { rollouts => Vec::from_iter(rows.into_iter().map(row)) };
    console.page("rollouts.html", &visitor, &[&seen.staleness], content)
}

pub(super) fn row(row @ Row { rollout, .. }: &Row) -> Value {
    let shares =
        rollout.regions.iter().map(|it| context! { region => it.as_str(), percent => rollout.percent(it) });
    context! {
        is_active => rollout.is_active(), stages => rollout.stages(), shares => Vec::from_iter(shares),
        ..Value::from(Serde(row))
    }
}
