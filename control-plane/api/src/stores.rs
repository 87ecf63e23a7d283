//! The stores of regions, and the orders about data that is hidden in them.

use super::caller::{Caller, ChangeCluster, Diagnose};
use super::error::Result;
use super::input::Body;
use axum::Json;
use operator::{Applied, review, stores};
use schemars::JsonSchema;
use serde::Deserialize;
use types::Owner;
use types::admin::stores::Stores;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewErasure {
    /// A tenant, for what it has where it may keep nothing; or an owner that the intent does not know, for all of it.
    of: String,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewAdoption {
    owner: Owner,
}

pub(super) async fn list(caller: Caller<Diagnose>) -> Result<Json<Stores>> {
    Ok(Json(stores::list(&caller.cluster()).await?))
}

pub(super) async fn erase(
    caller: Caller<ChangeCluster>,
    Body(new): Body<NewErasure>,
) -> Result<Json<Applied>> {
    let cluster = caller.cluster();
    Ok(Json(review::apply(&cluster, &stores::plan_erase(&cluster, &new.of).await?).await?))
}

pub(super) async fn adopt(
    caller: Caller<ChangeCluster>,
    Body(new): Body<NewAdoption>,
) -> Result<Json<Applied>> {
    let cluster = caller.cluster();
    Ok(Json(review::apply(&cluster, &stores::plan_adopt(&cluster, &new.owner).await?).await?))
}
