//! Drains of regions and nodes.

use super::caller::{Caller, ChangeCluster, ReadCluster};
use super::error::{Code, Result, not_found};
use super::input::{Body, IfMatch, Path, Query, in_future};
use super::output::{Changed, Page, PageSize, Versioned};
use axum::Json;
use operator::drain::{self, Load, Row};
use operator::resources::Fields;
use operator::{Applied, moment};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use types::UnixMs;
use types::intent::{Drain, DrainScope, Kind, ResourceId, Stored};

#[derive(Deserialize, JsonSchema)]
pub(super) struct Scope {
    scope: DrainScope,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Selection {
    /// `next` of the previous page.
    after: Option<DrainScope>,
    #[serde(default)]
    limit: PageSize,
}

/// Draining again replaces both fields.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewDrain {
    /// For people.
    #[serde(default)]
    reason: String,
    /// When the drain ends automatically. Null: never. Absent: in 24 hours.
    #[serde(default, deserialize_with = "operator::patch::given")]
    until_unix_ms: Option<Option<UnixMs>>,
}

/// A drain, after waiting up to 12 seconds for its requests to finish.
#[derive(Serialize, JsonSchema)]
pub(super) struct DrainProgress {
    #[serde(flatten)]
    drain: Row,
    /// True if no request has run there for some seconds. Repeat the request until it is.
    finished: bool,
    /// Null if no reports have arrived.
    load: Option<Load>,
}

pub(super) async fn list(
    caller: Caller<ReadCluster>,
    Query(selection): Query<Selection>,
) -> Result<Json<Page<Row>>> {
    let after = selection.after.map(ResourceId::Drain);
    Ok(Json(caller.read(|state| {
        let rows = state.by_kind_after(Kind::Drain, after.as_ref()).filter_map(row);
        Page::new(rows.map(|row| (row.scope.clone(), row)), selection.limit)
    })))
}

pub(super) async fn get(
    caller: Caller<ReadCluster>,
    Path(Scope { scope }): Path<Scope>,
) -> Result<Versioned<DrainProgress>> {
    let id = ResourceId::Drain(scope.clone());
    let drain = caller.read(|state| row(state.get(&id)?)).ok_or_else(|| not_found(id))?;
    let (cluster, mut load) = (caller.cluster(), None);
    let waited =
        tokio::time::timeout(WAIT_MAX, drain::wait(&cluster, &scope, |now| load = now.cloned())).await;
    let last = waited.ok().transpose()?;
    Ok(Versioned(drain.revision, DrainProgress { drain, finished: last.is_some(), load: last.or(load) }))
}

pub(super) async fn begin(
    caller: Caller<ChangeCluster>,
    Path(Scope { scope }): Path<Scope>,
    IfMatch(expected): IfMatch,
    Body(NewDrain { reason, until_unix_ms }): Body<NewDrain>,
) -> Result<Versioned<Changed<Row>>> {
    let needs_approval = caller.read(|state| state.access().needs_approval(Kind::Drain));
    if needs_approval && until_unix_ms.is_none() {
        return Err(Code::InvalidValue
            .because("drains need approval, which is for one exact drain; set until_unix_ms"));
    }
    let until_unix_ms = until_unix_ms.unwrap_or_else(|| Some(moment::from_now(drain::DEFAULT_DURATION)));
    in_future("until_unix_ms", until_unix_ms)?;
    let pod = drain::is_replica(&caller.cluster(), &scope).await?;
    let drain = Drain { scope, reason, until_unix_ms, pod };
    let before = caller.read(|state| row(state.get(&ResourceId::Drain(drain.scope.clone()))?));
    let applied =
        operator::review::apply(&caller.cluster(), &drain::plan_begin(drain.clone()).expecting(expected))
            .await?;
    let written = Row::new(drain.clone(), applied.revision.unwrap_or_default());
    // A drain that stays the same keeps its revision.
    let result = before.filter(|before| *before == Row::new(drain, before.revision)).unwrap_or(written);
    Ok(Versioned(result.revision, Changed::new(result, applied)))
}

pub(super) async fn end(
    caller: Caller<ChangeCluster>,
    Path(Scope { scope }): Path<Scope>,
    IfMatch(expected): IfMatch,
) -> Result<Json<Applied>> {
    let cluster = caller.cluster();
    Ok(Json(
        operator::review::apply(&cluster, &drain::plan_lift(&cluster, &scope).await?.expecting(expected))
            .await?,
    ))
}

fn row(stored: &Arc<Stored>) -> Option<Row> {
    Some(Row::new(Drain::from_resource(&stored.resource)?.clone(), stored.revision))
}

/// Long enough to notice that a dead node runs nothing, and shorter than the timeouts of HTTP clients.
const WAIT_MAX: Duration = Duration::from_secs(12);
