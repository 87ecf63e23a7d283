//! The edge: carries requests from clients to regions, and their responses back.
//!
//! Start reading at [`answer`], which calls the steps of a request in order.
//!
//! [`steps`] has those steps, [`features`] what only some requests use, and [`base`] what both stand on. [`Edge`] is the
//! state that all requests share, and [`process`] runs it.
//!
//! These folders only group modules. No two modules need each other, be they in one folder or in two, and
//! `tests/tidy/imports.rs` fails on a circle.

mod answer;
mod base;
mod edge;
mod features;
mod process;
#[cfg(test)]
mod promises;
mod steps;

pub use base::config::{self, BadConfig, Config, File, IDLE_SECONDS, NotBuilt};
pub use base::network::balancers::Balancers;
pub use features::batches::calls::files::UPLOAD_BYTES_MAX;
pub use process::handle::Handle;
pub use process::prepare::{Prepared, StartError, prepare};
pub use steps::recipient::Collected;
pub use steps::request::body_bytes::BODY_BYTES_MAX;
pub use vectors::names::PREFIX as VECTORS_PREFIX;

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
        let running = process::start::start(prepared, &shutdown).await?;
        started(Handle(running.edge.clone()));
        running.until_ended(&shutdown).await;
        Ok(())
    })
}
