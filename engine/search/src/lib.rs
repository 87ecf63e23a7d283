//! A replica of the model `rhumb-search`. To its agent and to edges it is a built-in engine, so it is routed and scaled
//! like one.
//!
//! It has no state of its own. [`objects`] reads a store, [`loaded`] has what it has read of one vector store, and
//! [`scan`] answers a query from that.

mod loaded;
mod objects;
mod scan;

use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderName, StatusCode, header::CONTENT_TYPE};
use axum::response::{AppendHeaders, IntoResponse, Response};
use axum::routing::{get, post};
use axum::serve::ListenerExt;
use futures_util::future::BoxFuture;
use scan::Scanner;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use types::{Failure, LoadFrame, LoadState, ReplicaId, header};

pub use scan::MEMORY_BYTES_MAX;

#[derive(Debug, Clone)]
pub struct Config {
    pub listen: SocketAddr,
    pub replica: Option<ReplicaId>,
    /// Searches that run at once. Others wait at the agent, where tenants take turns.
    pub slots: usize,
}

struct Replica {
    config: Config,
    scanner: Scanner,
    free_slots: Semaphore,
    /// Random, so that readers of its load notice a restart.
    boot: u64,
    frames: AtomicU64,
}

/// Serves until `shutdown`, and then until the last search has ended.
pub fn run(config: Config, shutdown: CancellationToken) -> BoxFuture<'static, io::Result<()>> {
    Box::pin(async move {
        let listener = TcpListener::bind(config.listen).await?.tap_io(|it| _ = it.set_nodelay(true));
        tracing::info!(address = %config.listen, "search replica ready");
        let replica = Arc::new(Replica {
            free_slots: Semaphore::new(config.slots),
            config,
            scanner: Scanner::new(),
            boot: getrandom::u64().map_err(io::Error::other)?,
            frames: AtomicU64::new(0),
        });
        let router = Router::new()
            .route(header::SEARCH_PATH, post(search))
            .route("/rhumb/v1/load", get(load))
            .route("/livez", get(health))
            .route("/readyz", get(health))
            .fallback(async |_: Bytes| StatusCode::NOT_FOUND)
            .with_state(replica.clone());
        let tidy = async {
            loop {
                tokio::time::sleep(TIDY_EACH).await;
                replica.scanner.forget_unused();
            }
        };
        tokio::select! {
            served = axum::serve(listener, router).with_graceful_shutdown(shutdown.cancelled_owned()) => served,
            () = tidy => Ok(()),
        }
    })
}

async fn search(State(replica): State<Arc<Replica>>, body: Bytes) -> Response {
    let Ok(query) = serde_json::from_slice(&body) else {
        let status = StatusCode::from_u16(Failure::Protocol.status()).unwrap_or(StatusCode::BAD_REQUEST);
        return (status, [(header::FAILURE, Failure::Protocol.as_str())]).into_response();
    };
    let slot = replica.free_slots.acquire().await;
    let reply = replica.scanner.answer(query).await;
    drop(slot);
    let json = serde_json::to_string(&reply).expect("strings and numbers always serialise");
    ([(CONTENT_TYPE, "application/json")], [(header::LOAD, replica.load())], json).into_response()
}

async fn load(State(replica): State<Arc<Replica>>) -> String {
    replica.load()
}

/// With its id, so that an agent does not take another process on the port for it.
async fn health(State(replica): State<Arc<Replica>>) -> impl IntoResponse {
    let id =
        replica.config.replica.as_ref().map(|id| (HeaderName::from_static(header::REPLICA), id.to_string()));
    (AppendHeaders(id), [(header::LOAD, replica.load())], "ok\n")
}

impl Replica {
    fn load(&self) -> String {
        let frame = LoadFrame {
            boot: self.boot,
            sequence: self.frames.fetch_add(1, Relaxed) + 1,
            state: LoadState::Serving,
            replicas: 1,
            slots: self.config.slots as u32,
            running: (self.config.slots - self.free_slots.available_permits()) as u32,
            queued: 0,
            queued_prefill_tokens: 0,
            kv_free_tokens: 0,
            gpu_free_mib: 0,
            step_us: 0,
            prefill_tokens_per_s: 0,
            decode_tokens_per_s: 0,
        };
        frame.to_string()
    }
}

const TIDY_EACH: Duration = Duration::from_secs(10);
