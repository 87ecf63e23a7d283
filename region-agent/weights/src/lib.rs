//! Brings the files of model versions to nodes, and verifies them.
//!
//! When a version is added: [`listing`] finds the files at an [`origin`] and their [`digests`], after [`select`] has
//! chosen among them. A [`hub`] and a [`bucket`] are each a [`source`] of bytes.
//!
//! When a replica needs it: the [`store`] of its node has a [`job`](jobs) for each missing file. The job finds out who
//! in the [`region`] goes to the origin, and [`transfer`]s the file in parts into the [`cache`]. [`progress`] and
//! [`metrics`] are for operators, and [`arguments`] tell a stock engine where the files are. [`lora`] checks the
//! numbers of an adapter.
//!
//! **Invariant:** a file gets its name in the cache only after its digest was checked, and is checked again before each
//! use. So no source has to be trusted.

pub mod arguments;
pub mod bucket;
pub mod cache;
mod digests;
pub mod hub;
mod jobs;
pub mod listing;
mod loans;
pub mod lora;
mod metrics;
pub mod origin;
pub mod preflight;
mod progress;
mod region;
pub mod select;
mod source;
mod store;
mod transfer;

pub use digests::Digests;
pub use loans::DiskLoan;
pub use metrics::Metrics;
pub use progress::size;
pub use region::{Catalog, Cluster, Holding, Peer, ranked};
pub use source::{Chunks, Reader, Source, SourceError};
pub use store::{Lease, Options, Store};

/// Runs work that blocks on another thread, and passes its panic on.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    joined(tokio::task::spawn_blocking(work).await).await
}

async fn joined<T>(result: Result<T, tokio::task::JoinError>) -> T {
    match result.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(value) => value,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime shuts down.
        Err(Err(_)) => std::future::pending().await,
    }
}
