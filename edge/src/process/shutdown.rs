//! Ends an edge in three phases: notice, while load balancers find out; drain, while requests finish; stop.

use crate::Edge;
use crate::base::network::listen::Listener;
use crate::base::usage_log::ship::LAST_WITHIN;
use crate::features::transcripts::writer;
use daemon::handover::Offer;
use daemon::workers::Threads;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::task::{AbortHandle, JoinHandle};
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

/// An edge that accepts requests.
pub(crate) struct Running {
    pub(crate) edge: Arc<Edge>,
    pub(crate) listener: Arc<Listener<Arc<Edge>>>,
    /// Lets the next edge take over the listening sockets.
    pub(crate) offer: Option<Offer>,
    pub(crate) notice: Duration,
    pub(crate) drain: Duration,
    pub(crate) tasks: Tasks,
}

/// What runs beside the requests.
pub(crate) struct Tasks {
    pub(crate) threads: Threads,
    pub(crate) admin: AbortHandle,
    pub(crate) probes: AbortHandle,
    /// Tasks that talk to the control plane and to Redis. They end on `stop`.
    pub(crate) background: TaskTracker,
    pub(crate) stop: CancellationToken,
    pub(crate) stop_on_drop: DropGuard,
    /// Sends usage records, also during the drain, which may take long. It sends the last ones on `drained`.
    pub(crate) shipping: JoinHandle<()>,
    pub(crate) drained: CancellationToken,
    /// No request is left, so the last traces are sent.
    pub(crate) emptied: CancellationToken,
}

impl Running {
    /// Serves until `shutdown` or until another edge has taken over, then ends.
    pub(crate) async fn until_ended(self, shutdown: &CancellationToken) {
        let is_replaced = notice(&self.edge, self.offer, shutdown, self.notice).await;
        if is_replaced {
            // The other edge now answers at the admin address and writes the saved intent.
            self.tasks.admin.abort();
            self.tasks.stop.cancel();
        }
        tracing::info!(in_flight = self.edge.metrics.requests_in_flight.get(), is_replaced, "edge draining");
        self.listener.has_successor.store(is_replaced || !self.notice.is_zero(), Relaxed);
        self.listener.drain.cancel();
        if is_replaced {
            self.edge.upstreams.tunnels().redial(true);
        }
        drain(&self.edge, &self.listener, self.drain).await;
        writer::flush_last(&self.edge).await;
        self.tasks.stop().await;
    }
}

/// Waits until this edge has to leave. Returns whether another edge has taken over. If not, `/readyz` reports the
/// shutdown for the time of `notice` while the edge still accepts connections.
async fn notice(edge: &Edge, offer: Option<Offer>, shutdown: &CancellationToken, notice: Duration) -> bool {
    let replaced = async {
        match offer {
            Some(offer) => offer.until_taken().await,
            None => std::future::pending().await,
        }
    };
    let noticed = async {
        shutdown.cancelled().await;
        edge.leaving.cancel();
        tracing::info!(notice_seconds = notice.as_secs(), "edge shutting down; still accepting connections");
        tokio::time::sleep(notice).await;
    };
    tokio::select! {
        () = replaced => {
            edge.leaving.cancel();
            true
        }
        () = noticed => false,
    }
}

/// Waits for requests in progress.
async fn drain(edge: &Edge, listener: &Listener<Arc<Edge>>, max: Duration) {
    listener.connections.close();
    if timeout(max, listener.connections.wait()).await.is_err() {
        edge.is_cutting_off.store(true, Relaxed);
        let in_flight = edge.metrics.requests_in_flight.get();
        tracing::warn!(in_flight, "drain deadline passed; cutting off the remaining requests");
    }
}

impl Tasks {
    /// Ends everything else. Files on disk are complete at any time, so a task that does not end in time loses nothing.
    async fn stop(self) {
        self.stop.cancel();
        self.drained.cancel();
        self.probes.abort();
        self.admin.abort();
        self.background.close();
        let _ = timeout(STOP_MAX, self.threads.end()).await;
        self.emptied.cancel();
        let _ = timeout(STOP_MAX, self.background.wait()).await;
        let _ = timeout(LAST_WITHIN + STOP_MAX, self.shipping).await;
        drop(self.stop_on_drop);
    }
}

const STOP_MAX: Duration = Duration::from_secs(1);
