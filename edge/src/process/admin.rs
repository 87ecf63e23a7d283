//! The pages for operators: health, metrics, and why a request went where it went. Clients must not reach this port.

mod batches;
mod checkup;
pub(crate) mod other_edges;
pub(crate) mod route_page;
pub(crate) mod server_tests;
pub(crate) mod store_calls;

use crate::Edge;
use crate::base::network::round_trips::Distances;
use crate::base::network::tls::Certificates;
use crate::features::batches::jobs::Jobs;
use crate::features::transcripts::export::Exports;
use crate::features::transcripts::stock;
use crate::process::admin::other_edges::{NoExplanation, OtherEdges};
use crate::process::intent::FollowerStates;
use axum::Router;
use axum::extract::RawQuery;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use openai::ErrorObject;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;
use types::admin::adapters::ADAPTERS_PATH;
use types::admin::batches::{BATCHES_PATH, Selection};
use types::admin::dns::ROUND_TRIPS_PATH;
use types::admin::limits::LIMITS_PATH;
use types::admin::request::{Filter, Only, REQUESTS_PATH, is_plain_id};
use types::admin::route::RouteQuery;
use types::admin::stores::{EdgeJobs, JOBS_PATH};
use types::admin::traffic::TRAFFIC_PATH;
use types::admin::transcripts::{EXPORTS_PATH, TRANSCRIPTS_PATH};
use types::crashes::SUSPENSIONS_PATH;
use types::intent::ExportName;
use types::{Owner, StoredId, TenantName};

/// What the pages show.
pub(crate) struct Pages {
    pub(crate) edge: Arc<Edge>,
    /// `<region>/<name>` of this edge.
    pub(crate) name: String,
    pub(crate) other_edges: OtherEdges,
    pub(crate) follower_states: FollowerStates,
    pub(crate) public: Option<Arc<Certificates>>,
    pub(crate) distances: Arc<Distances>,
    pub(crate) jobs: Arc<Jobs>,
    pub(crate) exports: Arc<Exports>,
}

/// The query of `/requests/{id}`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Scope {
    /// Set by another edge that forwards the question, so that this edge does not ask others in turn.
    #[serde(default)]
    only_here: bool,
}

pub(crate) fn routes(pages: Pages) -> Router {
    Router::new()
        .route("/livez", get(|| async { "ok\n" }))
        .route("/readyz", get(ready))
        .route("/metrics", get(metrics))
        .route(TRAFFIC_PATH, get(traffic))
        .route(REQUESTS_PATH, get(requests))
        .route("/requests/{id}", get(request))
        .route(LIMITS_PATH, get(limits))
        .route(BATCHES_PATH, get(batches))
        .route(JOBS_PATH, get(jobs))
        .route(&format!("{TRANSCRIPTS_PATH}/{{tenant}}"), get(transcripts))
        .route(&format!("{EXPORTS_PATH}/{{owner}}/{{id}}"), get(export))
        .route(ADAPTERS_PATH, get(adapters))
        .route(SUSPENSIONS_PATH, get(suspensions))
        .route("/route", get(route))
        .route("/running", get(running))
        .route("/unreachable", get(unreachable))
        .route(ROUND_TRIPS_PATH, get(round_trips))
        .with_state(Arc::new(pages))
}

async fn ready(State(pages): State<Arc<Pages>>) -> (StatusCode, String) {
    let missing = pages.edge.waits_for();
    if missing.is_empty() {
        (StatusCode::OK, "ok\n".to_owned())
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, missing.join("\n") + "\n")
    }
}

async fn round_trips(State(pages): State<Arc<Pages>>) -> Response {
    json(StatusCode::OK, proto::json::text(&pages.distances.report(Instant::now())))
}

async fn traffic(State(pages): State<Arc<Pages>>) -> Response {
    json(StatusCode::OK, proto::json::text(&pages.edge.metrics.traffic()))
}

async fn requests(
    State(pages): State<Arc<Pages>>,
    filter: Result<Query<Filter>, QueryRejection>,
) -> Response {
    let Query(filter) = match filter {
        Ok(filter) => filter,
        Err(unreadable) => return refused(StatusCode::BAD_REQUEST, unreadable.body_text(), "invalid_query"),
    };
    let list = move || {
        if filter != Filter::default() {
            let subjects = filter.subject.as_deref().map(|it| pages.edge.issuers.subjects_named(it));
            return pages.edge.decisions.list(&filter, &subjects.unwrap_or_default(), &pages.name);
        }
        // Voters of earlier releases send no query, and cannot read a request without a tenant.
        let mut troubled =
            pages.edge.decisions.list(&Filter { only: Some(Only::Troubled), ..filter }, &[], &pages.name);
        troubled.retain(|request| request.tenant.is_some());
        troubled
    };
    match tokio::task::spawn_blocking(move || proto::json::text(&list())).await {
        Ok(page) => json(StatusCode::OK, page),
        Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
    }
}

async fn batches(
    State(pages): State<Arc<Pages>>,
    selection: Result<Query<Selection>, QueryRejection>,
) -> Response {
    match selection {
        Ok(Query(selection)) => {
            json(StatusCode::OK, proto::json::text(&batches::page(&pages.edge, &selection).await))
        }
        Err(unreadable) => refused(StatusCode::BAD_REQUEST, unreadable.body_text(), "invalid_query"),
    }
}

async fn jobs(State(pages): State<Arc<Pages>>, RawQuery(query): RawQuery) -> Response {
    let mut page = EdgeJobs { running: pages.jobs.by_sender(), ..EdgeJobs::default() };
    if query.as_deref() == Some("intent=true") {
        page.owners = pages.edge.tenants.newest_with_files();
        page.stores = pages.edge.stores.named();
        page.former_stores = pages.edge.stores.former();
    }
    json(StatusCode::OK, proto::json::text(&page))
}

async fn transcripts(State(pages): State<Arc<Pages>>, Path(tenant): Path<TenantName>) -> Response {
    match tokio::time::timeout(batches::READ_MAX, stock::of_tenant(&pages.edge, &tenant)).await {
        Ok(page) => json(StatusCode::OK, proto::json::text(&page)),
        Err(_) => StatusCode::GATEWAY_TIMEOUT.into_response(),
    }
}

async fn export(State(pages): State<Arc<Pages>>, Path((owner, id)): Path<(Owner, StoredId)>) -> Response {
    match pages.exports.state(&ExportName { owner, id }) {
        Some(state) => json(StatusCode::OK, proto::json::text(&state)),
        None => StatusCode::NOT_FOUND.into_response(),
    }
}

async fn limits(State(pages): State<Arc<Pages>>) -> Response {
    json(StatusCode::OK, proto::json::text(&pages.edge.limits_met.list(pages.edge.clock.now())))
}

async fn adapters(State(pages): State<Arc<Pages>>, RawQuery(after): RawQuery) -> Response {
    json(
        StatusCode::OK,
        proto::json::text(&crate::features::adapters::page(&pages.edge, &after.unwrap_or_default())),
    )
}

async fn suspensions(State(pages): State<Arc<Pages>>) -> Response {
    let all = pages.edge.quarantine.lock().suspensions(pages.edge.clock.now());
    json(StatusCode::OK, proto::json::text(&all))
}

/// The agents that do not respond to this edge's probes, and why.
async fn unreachable(State(pages): State<Arc<Pages>>) -> Response {
    json(StatusCode::OK, proto::json::text(&*pages.edge.unreachable.lock()))
}

/// The decisions for a request and its result. Only the edge that served it has a record, for a limited time, so this
/// edge asks the others if it has none.
async fn request(
    State(pages): State<Arc<Pages>>,
    Path(id): Path<String>,
    scope: Result<Query<Scope>, QueryRejection>,
) -> Response {
    let Query(scope) = match scope {
        Ok(scope) => scope,
        Err(unreadable) => return refused(StatusCode::BAD_REQUEST, unreadable.body_text(), "invalid_query"),
    };
    let not_found = |message: &str| refused(StatusCode::NOT_FOUND, message, "request_not_found");
    // It becomes a part of the path for other edges.
    if !is_plain_id(&id) {
        return not_found("not a request id of Rhumb, nor that of a response; use the header x-request-id");
    }
    let decisions = &pages.edge.decisions;
    let by_own_id = digits_of(&id).and_then(|id| decisions.explain(id, &pages.name));
    if let Some(page) = by_own_id.or_else(|| decisions.explain_response(&id, &pages.name)) {
        return json(StatusCode::OK, page);
    }
    if scope.only_here {
        return not_found("this edge has no record of the request");
    }
    match pages.other_edges.explain(&id).await {
        Ok(page) => json(StatusCode::OK, page),
        Err(reason @ NoExplanation::Unknown(_)) => not_found(&reason.to_string()),
        Err(reason @ NoExplanation::Silent(_)) => {
            refused(StatusCode::BAD_GATEWAY, reason.to_string(), "edges_silent")
        }
    }
}

/// SDKs show the id of a request with a prefix, such as `chatcmpl-` or `resp_`; the header `x-request-id` has none. That of
/// a job ends with its region.
fn digits_of(id: &str) -> Option<types::RequestId> {
    let of_indexings = |id: &str| vectors::call::parse_id(vectors::call::BATCH_PREFIX, id);
    let of_jobs = [batch::job::parse_id, batch::messages::parse_id, batch::response::parse_id, of_indexings];
    match of_jobs.iter().find_map(|parse| parse(id)) {
        Some(job) => Some(job.digits),
        None => id.rsplit(['-', '_']).next()?.parse().ok(),
    }
}

fn json(status: StatusCode, page: impl IntoResponse) -> Response {
    (status, [(header::CONTENT_TYPE, "application/json")], page).into_response()
}

fn refused(status: StatusCode, message: impl Into<String>, code: &str) -> Response {
    json(status, ErrorObject::new(message, "invalid_request_error", code).to_json())
}

/// Where a request would go now, and why not to other nodes.
async fn route(
    State(pages): State<Arc<Pages>>,
    query: Result<Query<RouteQuery>, QueryRejection>,
) -> Response {
    match query {
        Ok(Query(query)) => match route_page::explained(&pages.edge, &query) {
            Ok(page) => json(StatusCode::OK, page),
            Err(unexplained) => json(StatusCode::NOT_FOUND, unexplained.to_json()),
        },
        Err(unreadable) => refused(StatusCode::BAD_REQUEST, unreadable.body_text(), "invalid_query"),
    }
}

/// The number of requests that this edge has at each node, for those that have any.
async fn running(State(pages): State<Arc<Pages>>) -> Response {
    let table = pages.edge.routing_table.load_full();
    let nodes = table.iter().flat_map(|table| table.nodes.keys());
    let counts = nodes.filter_map(|key| Some((key, pages.edge.health().node(key)?.in_flight)));
    let counts: BTreeMap<_, _> = counts.filter(|(_, count)| *count > 0).collect();
    json(StatusCode::OK, proto::json::text(&counts))
}

async fn metrics(State(pages): State<Arc<Pages>>) -> String {
    let metrics = &pages.edge.metrics;
    for (interest, state) in &pages.follower_states {
        let state = *state.borrow();
        let revision = state.position.map_or(0, |position| position.revision.0);
        let gauge = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
        metrics.intent_revision.with_label_values(&[interest]).set(gauge(revision));
        metrics.intent_live.with_label_values(&[interest]).set(state.is_live.into());
    }
    let counts = pages.edge.tenants.counts();
    let nodes = pages.edge.routing_table.load().as_ref().map_or(0, |table| table.nodes.len());
    let nodes_serving = pages.edge.health().nodes_serving(pages.edge.clock.now());
    for (gauge, count) in [
        (&metrics.keys, counts.keys),
        (&metrics.tenants, counts.tenants),
        (&metrics.tenant_memory_bytes, pages.edge.tenants.memory_bytes()),
        (&metrics.working_copy_peak_bytes, crate::base::parse::take_peak_bytes()),
        (&metrics.nodes, nodes),
        (&metrics.nodes_serving, nodes_serving),
    ] {
        gauge.set(i64::try_from(count).unwrap_or(i64::MAX));
    }
    metrics
        .certificate_expiry_seconds
        .set(pages.edge.dialer.identity().current().not_after().unix_timestamp());
    if let Some(public) = &pages.public {
        metrics
            .public_certificate_expiry_seconds
            .with_label_values::<&str>(&[])
            .set(public.files.ends().unix_timestamp());
        metrics.named_certificate_expiry_seconds.reset();
        for (name, end) in public.ends() {
            metrics
                .named_certificate_expiry_seconds
                .with_label_values(&[name])
                .set((end.0 / 1_000).cast_signed());
        }
    }
    pages.edge.usage_recorder.measure();
    metrics.to_text()
}
