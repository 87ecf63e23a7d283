//! What edges have suspended after engines crashed.

use super::caller::{Caller, ChangeCluster, ReadCluster};
use super::error::Result;
use super::input::{Body, Query};
use axum::Json;
use operator::suspension::{self, Suspensions};
use types::crashes::SuspensionFilter;

pub(super) async fn list(
    caller: Caller<ReadCluster>,
    Query(filter): Query<SuspensionFilter>,
) -> Result<Json<Suspensions>> {
    Ok(Json(suspension::list(&caller.cluster(), &filter).await?))
}

pub(super) async fn lift(
    caller: Caller<ChangeCluster>,
    Body(filter): Body<SuspensionFilter>,
) -> Result<Json<Suspensions>> {
    Ok(Json(suspension::lift(&caller.cluster(), &filter).await?))
}
