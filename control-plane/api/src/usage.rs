//! Usage and costs.

use super::caller::{Caller, EraseUsage, ReadTenants};
use super::error::{Code, Result};
use super::input::{Path, Query};
use super::tenants::Name;
use axum::Json;
use operator::usage::{self, Report};
use schemars::JsonSchema;
use serde::Serialize;

/// Usage in one period.
#[derive(Serialize, JsonSchema)]
pub(super) struct Usage {
    #[serde(flatten)]
    report: Report,
    /// Why the report may differ from what the query expects, for people.
    notes: Vec<String>,
}

/// The result of erasing usage.
#[derive(Serialize, JsonSchema)]
pub(super) struct Erased {
    /// How many rows were removed from the ledger.
    rows: u64,
}

pub(super) async fn get(
    caller: Caller<ReadTenants>,
    Query(mut query): Query<usage::Query>,
) -> Result<Json<Usage>> {
    let only = caller.token.permissions.tenants.as_ref().filter(|tenants| tenants.len() == 1);
    query.tenant = query.tenant.or_else(|| only?.first().cloned());
    match &query.tenant {
        Some(tenant) => caller.check_tenant(tenant)?,
        None if caller.token.permissions.tenants.is_none() => {}
        None => {
            return Err(Code::PermissionDenied
                .because("this token is limited to some tenants; name one with ?tenant="));
        }
    }
    let report = usage::report(&caller.cluster(), &query).await?;
    Ok(Json(Usage { notes: report.notes.clone(), report }))
}

pub(super) async fn erase(
    caller: Caller<EraseUsage>,
    Path(Name { name }): Path<Name>,
) -> Result<Json<Erased>> {
    caller.check_tenant(&name)?;
    Ok(Json(Erased { rows: usage::erase(&caller.cluster(), &name, drop).await? }))
}
