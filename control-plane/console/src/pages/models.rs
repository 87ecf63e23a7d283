//! Models with the planner's reasons and their headroom, and rollouts with their evidence.

use super::READ_TIMEOUT;
use crate::Console;
use crate::login::Visitor;
use axum::extract::State;
use axum::response::Response;
use minijinja::value::Serde;
use minijinja::{Value, context};
use operator::resources::{all, find};
use operator::{Resources, rollout, version};
use std::sync::Arc;
use types::intent::{Deployment, Model, ResourceId};

pub(crate) async fn models(State(console): State<Arc<Console>>, visitor: Visitor) -> Response {
    let knowledge = &console.knowledge;
    let (layout, status, headroom) = tokio::join!(
        knowledge.layout(READ_TIMEOUT),
        knowledge.status(READ_TIMEOUT),
        knowledge.headroom(READ_TIMEOUT)
    );
    let nothing = Resources::new();
    let known = layout.value().unwrap_or(&nothing);
    let model = |(Model { name, .. }, _): (&Model, _)| {
        let deployment = find::<Deployment>(known, &ResourceId::Deployment(name.clone()));
        let plans = status.value().into_iter().flat_map(|it| &it.plans).filter(|plan| plan.model == *name);
        let plans = plans.map(|plan| {
            context! { label => plan.version.map(|it| version::label(known, it)), ..Value::from(Serde(plan)) }
        });
        context! {
            name => name.as_str(),
            version => deployment.map(|it| version::label(known, it.served_version())),
            engine => deployment.map(|it| Value::from(Serde(it.engine.kind))),
            placements => Serde(deployment.map(|it| &it.placements)),
            plans => Vec::from_iter(plans),
            headroom => Serde(Vec::from_iter(headroom.rows().iter().filter(|row| row.model == *name))),
        }
    };
    let content = context! { models => Vec::from_iter(all(known).map(model)) };
    console.page("models.html", &visitor, &[&layout.staleness, &status.staleness], content)
}

pub(crate) async fn rollouts(State(console): State<Arc<Console>>, visitor: Visitor) -> Response {
    let seen = console.knowledge.rollouts(READ_TIMEOUT).await;
    let mut rows = Vec::from_iter(seen.rows());
    rows.sort_by_key(|row| std::cmp::Reverse((row.rollout.is_active(), row.rollout.started_unix_ms)));
    let row = |row: &rollout::Row| {
        let rollout = &row.rollout;
        let shares = rollout
            .regions
            .iter()
            .map(|it| context! { region => it.as_str(), percent => rollout.percent(it) });
        context! {
            is_active => rollout.is_active(), stages => rollout.stages(), shares => Vec::from_iter(shares),
            ..Value::from(Serde(row))
        }
    };
    let content = context! { rollouts => Vec::from_iter(rows.into_iter().map(row)) };
    console.page("rollouts.html", &visitor, &[&seen.staleness], content)
}
