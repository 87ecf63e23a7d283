//! Health checks, findings, metrics and their discovery over plain HTTP, read only.

use crate::discovery::{Discovery, Group};
use crate::fleet::Fleet;
use crate::history::History;
use crate::metrics::Metrics;
use axum::extract;
use axum::response::IntoResponse;
use axum::routing::get;
use axum::{Json, Router};
use http::StatusCode;
use http::header::CONTENT_TYPE;
use identity::Live;
use metering::Ledger;
use raft::Raft;
use state::State;
use std::sync::Arc;

#[derive(Clone)]
pub(crate) struct Pages {
    pub(crate) raft: Raft<State>,
    pub(crate) metering: Raft<Ledger>,
    pub(crate) identity: Arc<Live>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) fleet: Fleet,
    pub(crate) history: History,
    pub(crate) discovery: Arc<Discovery>,
}

impl Pages {
    pub(crate) fn router(self) -> Router {
        Router::new()
            .route("/livez", get(async || "ok\n"))
            .route("/readyz", get(readyz))
            .route("/metrics", get(metrics))
            .route("/findings", get(async |pages: extract::State<Self>| Json(pages.history.findings())))
            .route("/discovery", get(discovery))
            .with_state(self)
    }
}

/// Ready means that this voter follows a leader and has a state to answer from.
async fn readyz(extract::State(pages): extract::State<Pages>) -> (StatusCode, &'static str) {
    if pages.identity.current().is_revoked() {
        return (StatusCode::SERVICE_UNAVAILABLE, "its certificate was revoked\n");
    }
    if pages.raft.standing().borrow().leader.is_none() {
        return (StatusCode::SERVICE_UNAVAILABLE, "no leader is known\n");
    }
    if pages.raft.state().cluster().is_none() {
        return (StatusCode::SERVICE_UNAVAILABLE, "no state yet\n");
    }
    (StatusCode::OK, "ok\n")
}

async fn discovery(extract::State(pages): extract::State<Pages>) -> Json<Vec<Group>> {
    Json(pages.discovery.groups().await)
}

async fn metrics(extract::State(pages): extract::State<Pages>) -> impl IntoResponse {
    let mut text = pages.metrics.render(&pages.raft, &pages.metering, &pages.identity.current());
    text.extend(pages.fleet.metrics().expect("names are valid and unique").into_bytes());
    ([(CONTENT_TYPE, "text/plain; version=0.0.4")], text)
}
