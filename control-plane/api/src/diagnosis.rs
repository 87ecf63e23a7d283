//! The health of the cluster, its capacity, and why edges and the planner decide as they do. All but the plan and
//! rollouts also work without a majority.

use super::caller::{Caller, Diagnose, ReadTenants};
use super::error::Result;
use super::input::{Path, Query};
use super::tenants;
use axum::Json;
use operator::status::Status;
use operator::{api_token, explain, fleet, preflight, requests, rollout};
use schemars::JsonSchema;
use serde::Deserialize;
use types::admin::batches::{Batches, Selection};
use types::admin::fleet::{Capacity, Headroom, ModelPlan};
use types::admin::request::{Filter, RequestTrace};
use types::admin::route::{Route, RouteQuery};
use types::intent::ResourceId;
use types::{ModelName, RegionName};

#[derive(Deserialize, JsonSchema)]
pub(super) struct Edge {
    /// The region of the edge that is asked.
    region: RegionName,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct Request {
    /// The `id` of a response, or its header `x-request-id`.
    #[schemars(pattern("^[A-Za-z0-9_-]+$"))]
    id: String,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct OfModel {
    /// Absent: all.
    model: Option<ModelName>,
}

pub(super) async fn status(caller: Caller<Diagnose>) -> Result<Json<Status>> {
    Ok(Json(operator::status::read(&caller.cluster()).await))
}

pub(super) async fn preflight(caller: Caller<Diagnose>) -> Result<Json<preflight::Report>> {
    Ok(Json(preflight::run(&caller.cluster(), &[]).await))
}

pub(super) async fn route(
    caller: Caller<Diagnose>,
    Path(Edge { region }): Path<Edge>,
    Query(query): Query<RouteQuery>,
) -> Result<Json<Route>> {
    Ok(Json(explain::route(&query).ask(&caller.cluster(), Some(&region)).await?))
}

pub(super) async fn request(
    caller: Caller<Diagnose>,
    Path(Request { id }): Path<Request>,
) -> Result<Json<RequestTrace>> {
    Ok(Json(explain::request(&id)?.ask(&caller.cluster(), None).await?))
}

pub(super) async fn requests(
    caller: Caller<Diagnose>,
    Query(filter): Query<Filter>,
) -> Result<Json<requests::List>> {
    Ok(Json(requests::list(&caller.cluster(), &filter).await?))
}

/// The token may be in a tenant's hands, so this names no nodes, and nothing of an earlier tenant of the same name.
pub(super) async fn requests_of_tenant(
    caller: Caller<ReadTenants>,
    Path(tenants::Name { name }): Path<tenants::Name>,
    Query(mut filter): Query<Filter>,
) -> Result<Json<requests::List>> {
    caller.check_tenant(&name)?;
    let id = ResourceId::Tenant(name.clone());
    let created = caller.read(|state| Some(state.get(&id)?.created_unix_ms));
    let created = created.ok_or(operator::Error::NotFound(id))?;
    if *filter.tenant.get_or_insert_with(|| name.clone()) != name || filter.node.is_some() {
        return Ok(Json(requests::List::default()));
    }
    let mut list = requests::list(&caller.cluster(), &filter).await?;
    // Those of an earlier tenant with that name. Older edges cannot filter by time.
    list.items.retain(|request| created <= request.began_unix_ms);
    for request in &mut list.items {
        request.nodes.clear();
        request.steps.clear();
    }
    Ok(Json(list))
}

pub(super) async fn batches(
    caller: Caller<Diagnose>,
    Query(selection): Query<Selection>,
) -> Result<Json<Batches>> {
    Ok(Json(operator::batch::list(&caller.cluster(), &selection).await))
}

pub(super) async fn capacity(caller: Caller<Diagnose>) -> Result<Json<Capacity>> {
    Ok(Json(fleet::capacity(&caller.cluster()).await?))
}

pub(super) async fn headroom(
    caller: Caller<Diagnose>,
    Query(only): Query<OfModel>,
) -> Result<Json<Vec<Headroom>>> {
    Ok(Json(fleet::headroom(&caller.cluster(), only.model.as_ref(), None).await?))
}

pub(super) async fn plan(
    caller: Caller<Diagnose>,
    Query(only): Query<OfModel>,
) -> Result<Json<Vec<ModelPlan>>> {
    Ok(Json(fleet::plans(&caller.cluster(), only.model.as_ref()).await?))
}

pub(super) async fn rollouts(caller: Caller<Diagnose>) -> Result<Json<Vec<rollout::Row>>> {
    Ok(Json(rollout::list(&caller.cluster()).await?))
}

pub(super) async fn token(caller: Caller<ReadTenants>) -> Result<Json<api_token::Row>> {
    Ok(Json(caller.token.into()))
}
