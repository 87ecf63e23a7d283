//! What models cost the operator, beside what tenants pay.

use super::with_status;
use crate::Console;
use crate::edit::status_of;
use crate::login::Visitor;
use axum::extract::{Query, State};
use axum::response::{IntoResponse, Response};
use http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use minijinja::context;
use minijinja::value::Serde;
use operator::error::{Error, Invalid};
use operator::usage::costs::{self, CostDimension, CostQuery, CostReport};
use serde_json::{Map, Value};
use std::sync::Arc;

/// Takes the parameters of `GET /v1/costs`.
pub(crate) async fn show(
    State(console): State<Arc<Console>>,
    visitor: Visitor,
    Query(given): Query<Map<String, Value>>,
) -> Response {
    let (by, report) = match read(&console, &visitor, given).await {
        Ok(read) => read,
        Err(error) => return failed(&console, &visitor, &error),
    };
    let by = Vec::from_iter(by.into_iter().map(CostDimension::as_str));
    let (rows, more) =
        (&report.by[..report.by.len().min(ROWS_MAX)], report.by.len().saturating_sub(ROWS_MAX));
    let content = context! { by, more, rows => Serde(rows), totals => Serde(&report.totals), notes => Serde(&report.notes), first => &report.from, end => &report.to };
    console.page("costs.html", &visitor, &[], content)
}

pub(crate) async fn export(
    State(console): State<Arc<Console>>,
    visitor: Visitor,
    Query(given): Query<Map<String, Value>>,
) -> Response {
    match read(&console, &visitor, given).await {
        Ok((by, report)) => {
            let disposition = format!("attachment; filename=\"{}\"", report.file_name());
            (
                [(CONTENT_TYPE, "text/csv; charset=utf-8"), (CONTENT_DISPOSITION, &disposition)],
                report.to_csv(&by),
            )
                .into_response()
        }
        Err(error) => failed(&console, &visitor, &error),
    }
}

async fn read(
    console: &Console,
    visitor: &Visitor,
    mut given: Map<String, Value>,
) -> Result<(Vec<CostDimension>, CostReport), Error> {
    // A form also sends the fields that were left empty.
    given.retain(|_, value| value != "");
    given.entry("by").or_insert("model".into());
    let query: CostQuery =
        serde_json::from_value(given.into()).map_err(|bad| Invalid::Request(bad.to_string()))?;
    let report = costs::report(&console.site.cluster(visitor.person.as_ref()), &query).await?;
    Ok((query.by, report))
}

fn failed(console: &Console, visitor: &Visitor, error: &Error) -> Response {
    let content = context! { title => "No costs", problem => error.to_string() };
    with_status(status_of(error), console.page("missing.html", visitor, &[], content))
}

/// The export has all.
const ROWS_MAX: usize = 500;
