//! Usage and costs.

use super::caller::{Caller, EraseUsage, ReadCluster, ReadTenants};
use super::error::{Code, Result};
use super::input::{Path, Query};
use super::tenants::Name;
use aide::OperationOutput;
use aide::generate::GenContext;
use aide::openapi::{self, Operation};
use axum::Json;
use axum::response::{IntoResponse, Response};
use http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use operator::usage::costs::{self, CostQuery, CostReport};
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

/// A file for a spreadsheet.
pub(super) struct Csv {
    name: String,
    text: String,
}

pub(super) async fn get(
    caller: Caller<ReadTenants>,
    Query(query): Query<usage::Query>,
) -> Result<Json<Usage>> {
    let report = report(&caller, query).await?;
    Ok(Json(Usage { notes: report.notes.clone(), report }))
}

pub(super) async fn export(caller: Caller<ReadTenants>, Query(query): Query<usage::Query>) -> Result<Csv> {
    let report = report(&caller, query.clone()).await?;
    Ok(Csv { name: report.file_name(), text: report.to_csv(&query.by) })
}

pub(super) async fn costs(
    caller: Caller<ReadCluster>,
    Query(query): Query<CostQuery>,
) -> Result<Json<CostReport>> {
    Ok(Json(costs::report(&caller.cluster(), &query).await?))
}

pub(super) async fn export_costs(caller: Caller<ReadCluster>, Query(query): Query<CostQuery>) -> Result<Csv> {
    let report = costs::report(&caller.cluster(), &query).await?;
    Ok(Csv { name: report.file_name(), text: report.to_csv(&query.by) })
}

async fn report(caller: &Caller<ReadTenants>, mut query: usage::Query) -> Result<Report> {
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
    Ok(usage::report(&caller.cluster(), &query).await?)
}

pub(super) async fn erase(
    caller: Caller<EraseUsage>,
    Path(Name { name }): Path<Name>,
) -> Result<Json<Erased>> {
    caller.check_change(&name)?;
    Ok(Json(Erased { rows: usage::erase(&caller.cluster(), &name, drop).await? }))
}

impl IntoResponse for Csv {
    fn into_response(self) -> Response {
        let disposition = format!("attachment; filename=\"{}\"", self.name);
        ([(CONTENT_TYPE, "text/csv; charset=utf-8"), (CONTENT_DISPOSITION, &disposition)], self.text)
            .into_response()
    }
}

impl OperationOutput for Csv {
    type Inner = String;

    fn inferred_responses(
        _: &mut GenContext,
        _: &mut Operation,
    ) -> Vec<(Option<openapi::StatusCode>, openapi::Response)> {
        let response = openapi::Response {
            description: "A line of headings, and one for each group.".to_owned(),
            content: [("text/csv".to_owned(), openapi::MediaType::default())].into(),
            ..openapi::Response::default()
        };
        vec![(Some(openapi::StatusCode::Code(200)), response)]
    }
}
