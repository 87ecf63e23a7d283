//! A server on loopback, and a driver with an invented clock.

use crate::driver::Platform;
use crate::{Desired, Driver};
use axum::extract::Request;
use axum::response::Response;
use http::HeaderMap;
use serde_json::json;
use std::time::{Duration, Instant};
use types::UnixMs;
use types::fleet::ScalerReport;
use types::intent::{Pool, Revision};

/// 2026-01-01T00:00:00Z, when the clock starts.
pub const START: UnixMs = UnixMs(1_767_225_600_000);

pub struct Leader {
    driver: Driver,
    start: Instant,
    pub revision: Revision,
}

impl Leader {
    pub fn new(platform: Platform) -> Self {
        Self { driver: Driver::with_platform(platform), start: Instant::now(), revision: Revision(7) }
    }

    /// An error comes as its whole chain.
    pub async fn sync(
        &mut self,
        seconds: u64,
        wanted: Option<u32>,
        stopping: &[&str],
    ) -> Result<ScalerReport, String> {
        fn is_send<T: Send>(future: T) -> T {
            future
        }
        let replica = |id| json!({"name": id, "state": "stopping", "spec": 0, "external": {"id": id}});
        let replicas: Vec<_> = stopping.iter().map(replica).collect();
        let pool: Pool =
            serde_json::from_value(json!({"pool": "east/m", "wanted": wanted, "replicas": replicas}))
                .unwrap();
        let elapsed = Duration::from_secs(seconds);
        let desired =
            Desired { pool: &pool, revision: self.revision, reason: "demand", now: START + elapsed };
        is_send(self.driver.sync_at(&desired, self.start + elapsed))
            .await
            .map_err(|error| types::error::chain(&error))
    }
}

/// Returns its URL.
pub async fn serve(respond: impl Fn(&HeaderMap, &str) -> Response + Clone + Send + Sync + 'static) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let handler = move |request: Request| async move {
        let (head, body) = request.into_parts();
        respond(
            &head.headers,
            str::from_utf8(&axum::body::to_bytes(body, usize::MAX).await.unwrap()).unwrap(),
        )
    };
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(handler)).into_future());
    url
}
