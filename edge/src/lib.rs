//! The edge: carries requests from clients to regions, and their responses back.
//!
//! Start reading at [`answer`], which calls the steps of a request in order.
//!
//! The modules stand in layers, from the top down. A module uses only its own layer and those below, and no two
//! modules need each other; `tests/tidy/imports.rs` fails on a circle. A method that a module adds to [`Edge`] belongs to
//! that module's layer.

// Runs an edge, and shows operators and voters what it does.
mod admin;
mod evaluation;
mod fleet_report;
mod golden;
mod handle;
mod jobs;
mod own_request;
mod preflight;
mod prepare;
#[cfg(test)]
mod promises;
mod shutdown;
mod start;

// Calls the steps of a request, with or without a client's connection.
mod answer;

// The steps: a request is translated and admitted, nodes are tried, and their response is relayed.
mod admit;
mod attempts;
mod authorize;
mod cached;
mod deliver;
mod inference;
mod models;
mod moderations;
mod own_usage;
mod ready;
mod relay;
mod screen;
mod shadow;
mod stored;
mod translate;

// What the steps hand to each other: their decisions, the way to the client, and the record that settles it all.
mod admitted;
mod recipient;
mod request_record;

// Keeps the shared state current.
mod intent;
mod kept_responses;
mod probe;

// The state that all requests share.
mod edge;

// The parts of that state. Each is given what it needs, and does not know `Edge`.
mod decision_log;
mod demand;
mod held;
mod issuers;
mod ledger;
mod limits_met;
mod losses;
mod response;
mod response_cache;
mod servers;
mod stores;
mod traces;
mod usage_log;
mod waking;

// The settings, and what decides whether a request is let in: its HTTP, its key and its limits.
pub mod config;
mod guards;
mod origin;
mod quota;
mod refusal;
mod request;
mod tenant_table;

// Connections to clients and nodes, and the metrics.
mod metrics;
mod network;

// These use no other module. `clock` and `random` are the only sources of time and randomness for decisions.
mod alarm;
mod clock;
mod draft;
mod entrance;
mod outcome;
mod parse;
mod random;
mod trace_context;

pub use config::{BadConfig, Config, File, IDLE_SECONDS, NotBuilt};
pub use handle::Handle;
pub use network::balancers::Balancers;
pub use prepare::{Prepared, StartError, prepare};
pub use recipient::Collected;

pub(crate) use crate::edge::Edge;

use futures_util::future::BoxFuture;
use tokio_util::sync::CancellationToken;

/// Runs an edge until `shutdown` or until another edge replaces it. Returns when its requests have finished.
///
/// Not an `async fn`, because the code of one is generated in each program that calls it.
pub fn run(prepared: Prepared, shutdown: CancellationToken) -> BoxFuture<'static, Result<(), StartError>> {
    run_with_handle(prepared, shutdown, Box::new(drop))
}

/// Like [`run`], and calls `started` once the edge accepts requests.
pub fn run_with_handle(
    prepared: Prepared,
    shutdown: CancellationToken,
    started: Box<dyn FnOnce(Handle) + Send>,
) -> BoxFuture<'static, Result<(), StartError>> {
    Box::pin(async move {
        let running = start::start(prepared, &shutdown).await?;
        started(Handle(running.edge.clone()));
        running.until_ended(&shutdown).await;
        Ok(())
    })
}
