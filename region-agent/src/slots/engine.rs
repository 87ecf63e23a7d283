//! One engine as its agent sees it: its address, idle connections, and the load that it last reported.
//!
//! The agent manages connections itself instead of using a pooling client, because a slot belongs to a connection: the
//! slot is free when the response has ended or the connection is closed, and not before.

use super::Slot;
use crate::dispatch::Capacity;
use crate::upload::{Upload, UploadStatus};
use daemon::workers;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;
use types::{LoadFrame, ModelVersion, ReplicaId};

/// One start of an engine. A restarted one has another id and new connections.
pub struct Engine {
    pub replica: ReplicaId,
    pub version: ModelVersion,
    pub address: SocketAddr,
    /// Requests that it runs at once.
    pub slots: u32,
    /// Notified when a connection broke, so that the engine is probed at once.
    pub probe_now: Notify,
    /// Set by each part of a response, and cleared by each probe.
    pub(crate) has_output: AtomicBool,
    /// Holds a token for each slot that is taken.
    taken: TaskTracker,
    idle: Mutex<Vec<Connection>>,
    load: Mutex<Option<LoadFrame>>,
    /// The size of its KV cache, known as the most that was ever free: an engine is idle when it becomes ready.
    kv_tokens: AtomicU64,
}

/// Why an engine sent no response.
#[derive(Debug, thiserror::Error)]
pub enum NoResponse {
    #[error("cannot connect to the engine")]
    Connect(#[source] io::Error),
    #[error("the engine closed the connection before it responded")]
    Lost(#[source] hyper::Error),
}

impl Engine {
    pub fn new(replica: ReplicaId, version: ModelVersion, address: SocketAddr, slots: u32) -> Arc<Self> {
        let (idle, load) = (Mutex::default(), Mutex::default());
        let (probe_now, taken) = (Notify::new(), TaskTracker::new());
        let (has_output, kv_tokens) = Default::default();
        Arc::new(Self {
            replica,
            version,
            address,
            slots,
            probe_now,
            has_output,
            taken,
            idle,
            load,
            kv_tokens,
        })
    }

    /// One of its slots is taken for as long as the token lives.
    pub(crate) fn take_slot(&self) -> TaskTrackerToken {
        self.taken.token()
    }

    pub(crate) fn is_busy(&self) -> bool {
        !self.taken.is_empty()
    }

    /// Waits until no slot is taken. For an engine that gets no more requests.
    pub(crate) async fn wait_idle(&self) {
        self.taken.close();
        self.taken.wait().await;
    }

    /// Sends a request and waits for the head of the response. From here on the connection holds the slot.
    pub async fn send(
        slot: Slot,
        mut request: Request<Upload>,
        upload: &UploadStatus,
    ) -> Result<(Response<Incoming>, Connection), NoResponse> {
        let (engine, slots, ticket) = (slot.engine.clone(), slot.slots.clone(), slot.ticket);
        let mut slot = slot;
        loop {
            let mut connection = match engine.connection().await {
                Ok(connection) => connection,
                Err(error) => {
                    slots.suspect(&engine);
                    slots.prompt_counted(engine.version, ticket, 0);
                    return Err(NoResponse::Connect(error));
                }
            };
            connection.hold(slot);
            let mut failed = match connection.sender.try_send_request(request).await {
                Ok(response) => return Ok((response, connection)),
                Err(failed) => failed,
            };
            // The engine may close an idle connection at any moment. The request was not sent then, and can be sent
            // again.
            if let Some(unsent) = failed.take_message()
                && connection.was_idle
            {
                request = unsent;
                slot = connection.release().expect("it holds the slot from above");
                continue;
            }
            // Before the slot is free, so that the next request does not get it.
            if upload.is_engine_fault() {
                slots.suspect(&engine);
            }
            slots.prompt_counted(engine.version, ticket, 0);
            return Err(NoResponse::Lost(failed.into_error()));
        }
    }

    /// Stores a reported load, unless a newer one of the same process is known. Returns whether it shows a larger KV
    /// cache than was known.
    pub fn observe(&self, frame: LoadFrame) -> bool {
        let kv_before = self.kv_tokens.fetch_max(frame.kv_free_tokens, Ordering::Relaxed);
        let mut load = self.load.lock();
        let is_older = load.is_some_and(|known| known.boot == frame.boot && known.sequence > frame.sequence);
        if !is_older {
            *load = Some(frame);
        }
        frame.kv_free_tokens > kv_before
    }

    pub fn capacity(&self) -> Capacity {
        Capacity { slots: self.slots, kv_tokens: self.kv_tokens.load(Ordering::Relaxed) }
    }

    pub fn load(&self) -> Option<LoadFrame> {
        *self.load.lock()
    }

    async fn connection(&self) -> io::Result<Connection> {
        match self.idle_connection().await {
            Some(connection) => Ok(connection),
            None => self.connect().await,
        }
    }

    async fn connect(&self) -> io::Result<Connection> {
        let connecting = tokio::time::timeout(CONNECT_MAX, TcpStream::connect(self.address));
        let stream = connecting.await.map_err(|_| io::ErrorKind::TimedOut)??;
        stream.set_nodelay(true)?;
        let (sender, driver) = http1::Builder::new()
            .max_headers(HEADERS_MAX)
            .max_buf_size(READ_BUFFER_MAX)
            .handshake(TokioIo::new(stream))
            .await
            .map_err(io::Error::other)?;
        let slot: HeldSlot = Arc::default();
        let socket = Socket { driver, _slot: slot.clone() };
        let driver = tokio::spawn(async move {
            let mut socket = socket;
            // The response reports any error.
            let _ = (&mut socket.driver).await;
        });
        Ok(Connection {
            sender,
            slot,
            driver: driver.abort_handle(),
            was_idle: false,
            worker: workers::index(),
        })
    }

    async fn idle_connection(&self) -> Option<Connection> {
        loop {
            let mut connection = {
                let mut idle = self.idle.lock();
                idle.iter().rposition(|it| it.worker == workers::index()).map(|at| idle.remove(at))?
            };
            let ready = tokio::time::timeout(SETTLE_MAX, connection.sender.ready());
            if matches!(ready.await, Ok(Ok(()))) {
                connection.was_idle = true;
                return Some(connection);
            }
        }
    }
}

/// A connection to an engine. Dropping it closes it, which makes the engine stop an unfinished response.
pub struct Connection {
    sender: SendRequest<Upload>,
    slot: HeldSlot,
    driver: AbortHandle,
    /// It has served a request before.
    was_idle: bool,
    /// The worker that reads its socket. Requests of other workers do not use it, or each event would change threads.
    worker: usize,
}

/// The slot that a connection holds, shared with the task that owns the socket. When a connection is dropped, the slot
/// is freed by whichever of the two ends last.
type HeldSlot = Arc<Mutex<Option<Slot>>>;

impl Connection {
    /// The response has ended: frees the slot and keeps the connection for the next request.
    pub fn finish(self) {
        let Some(slot) = self.release() else { return };
        let mut idle = slot.engine.idle.lock();
        // More connections than slots are never busy at once.
        if idle.len() >= slot.engine.slots.max(1) as usize {
            idle.remove(0);
        }
        idle.push(self);
    }

    fn hold(&self, slot: Slot) {
        *self.slot.lock() = Some(slot);
    }

    fn release(&self) -> Option<Slot> {
        self.slot.lock().take()
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

/// Fields are dropped in order: first the socket closes, then the slot is free.
struct Socket {
    driver: http1::Connection<TokioIo<TcpStream>, Upload>,
    _slot: HeldSlot,
}

/// Engines listen on loopback, which connects in microseconds unless the engine hangs and its backlog is full.
const CONNECT_MAX: Duration = Duration::from_secs(1);
/// A connection whose response has just ended needs a moment to be ready for the next request.
const SETTLE_MAX: Duration = Duration::from_millis(5);
const HEADERS_MAX: usize = 64;
/// Bounds the head of a response, and what is read ahead of a slow edge.
const READ_BUFFER_MAX: usize = 64 * 1024;
