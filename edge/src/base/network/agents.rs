//! Opens streams to agents, over HTTP/2 with mutual TLS.
//!
//! Handshake and pool are ours. Pingora cannot check whether a certificate was revoked, and its pool starts a thread that
//! wakes up a hundred times a second. After a renewal or a revocation, new streams use new connections. Those on old ones
//! continue.

use super::dialled::Dialled;
use super::stopwatch;
use super::tunnels::Tunnels;
use super::upstream::{Cause, UpstreamError};
use arc_swap::ArcSwap;
use daemon::workers::{self, Workers};
use identity::{Identity, Live};
use parking_lot::{Mutex, MutexGuard};
use pingora_core::connectors::http::v2::{self, ConnectionRef, H2HandshakeSettings};
use pingora_core::protocols::http::v2::client::Http2Session;
use pingora_core::protocols::{l4, tls};
use routing::RoutingTable;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use types::DialMap;
use types::intent::{Agent, NodeKind};

pub(super) struct Agents {
    /// By server name, with a pool for each worker.
    pools: ArcSwap<HashMap<String, Arc<[Pool]>>>,
    dialled: Dialled<[Pool]>,
    pub(super) tunnels: Arc<Tunnels>,
    identity: Arc<Live>,
    tls: TlsConnector,
    dial_map: DialMap,
    workers: usize,
}

/// The connections of one worker to one agent.
struct Pool {
    /// Streams go to the first with room, so that the others become idle for long enough to be closed.
    connections: Mutex<Vec<Pooled>>,
    dials: Semaphore,
}

struct Pooled {
    connection: ConnectionRef,
    address: SocketAddr,
    identity: Arc<Identity>,
    window: Window,
    used: Instant,
}

/// How many bytes of a response an agent may send ahead. HTTP/2 sets that for all streams of a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Window {
    /// Some hundred events. For a slow client, the engine waits instead of filling the edge's memory.
    Narrow = 64 << 10,
    /// For long prompts, whose token ids would take dozens of round trips otherwise, and delay the events of others.
    Wide = 1 << 20,
}

pub(super) struct Opened {
    pub(super) session: Http2Session,
    pub(super) is_reused: bool,
}

impl Agents {
    pub(super) fn new(identity: Arc<Live>, dial_map: DialMap, workers: &Workers) -> Self {
        let tls = TlsConnector::from(identity.client_config());
        let tunnels = Arc::new(Tunnels::new(tls.clone(), workers.clone()));
        Self {
            pools: ArcSwap::default(),
            dialled: Dialled::default(),
            tunnels,
            identity,
            tls,
            dial_map,
            workers: workers.count(),
        }
    }

    /// Forgets the agents that are no longer in the routing table.
    pub(super) fn follow(&self, table: &RoutingTable) {
        let agents = table.nodes.values().filter_map(|node| match &node.kind {
            NodeKind::Agent(agent) => Some(agent),
            NodeKind::OpenAi(_) => None,
        });
        self.tunnels.expect(agents.clone().filter(|agent| agent.dials_out).map(|agent| &agent.server_name));
        let pools = agents.map(|agent| (agent.server_name.clone(), self.pools_of(agent)));
        self.pools.store(Arc::new(pools.collect()));
    }

    pub(super) fn close_idle(&self) {
        let identity = self.identity.current();
        self.dialled
            .sweep(|pools| pools.iter().filter(|pool| !pool.current(&identity).is_empty()).count() > 0);
    }

    pub(super) async fn open(
        self: &Arc<Self>,
        agent: &Agent,
        body_bytes: usize,
    ) -> Result<Opened, UpstreamError> {
        if agent.dials_out {
            let session = self.tunnels.open(&agent.server_name).await.map_err(UpstreamError::Connect)?;
            return Ok(Opened { session, is_reused: true });
        }
        let (pools, identity) = (self.pools_of(agent), self.identity.current());
        let (pool, address) = (&pools[workers::index()], self.dial_map.dialled(agent.ingress));
        let window = if body_bytes < WIDE_FROM_BYTES { Window::Narrow } else { Window::Wide };
        if let Some(opened) = pool.reuse(address, &identity, window).await {
            return Ok(opened);
        }
        // Probes keep the connection of one worker open. That serves for now, and spares the request a handshake.
        for other in pools.iter() {
            let Some(opened) = other.reuse(address, &identity, Window::Narrow).await else { continue };
            if pool.dials.available_permits() == DIALS_AT_ONCE_MAX {
                let (agents, agent) = (self.clone(), agent.clone());
                tokio::spawn(async move { agents.connect(&agent, window).await.map(drop) });
            }
            return Ok(opened);
        }
        self.connect(agent, window).await
    }

    async fn connect(&self, agent: &Agent, window: Window) -> Result<Opened, UpstreamError> {
        let pools = self.pools_of(agent);
        let (pool, address) = (&pools[workers::index()], self.dial_map.dialled(agent.ingress));
        // The requests of a burst would all open new connections, but if they wait a moment, they find one. The timeout
        // is for nodes that do not respond: their requests must not wait one after the other.
        let dial = timeout(CONNECT_WITH_TLS_MAX, pool.dials.acquire()).await;
        let _dial = dial.map_err(|_| UpstreamError::Undialled(CONNECT_WITH_TLS_MAX))?;
        let identity = self.identity.current();
        if let Some(opened) = pool.reuse(address, &identity, window).await {
            return Ok(opened);
        }
        // On the heap, because the state of a TLS handshake is large and rarely needed.
        let dialled =
            timeout(CONNECT_WITH_TLS_MAX, Box::pin(self.dial(address, &agent.server_name, window))).await;
        let dialled = dialled.unwrap_or_else(|_| Err("the TLS handshake took too long".into()));
        let (connection, session) = dialled.map_err(UpstreamError::Connect)?;
        stopwatch::restart();
        pool.connections.lock().push(Pooled { connection, address, identity, window, used: Instant::now() });
        self.dialled.add(&pools);
        Ok(Opened { session, is_reused: false })
    }

    /// An agent of an older routing table gets pools that end with the request.
    fn pools_of(&self, agent: &Agent) -> Arc<[Pool]> {
        let pool = || Pool { connections: Mutex::default(), dials: Semaphore::new(DIALS_AT_ONCE_MAX) };
        let known = self.pools.load().get(&agent.server_name).cloned();
        known.unwrap_or_else(|| std::iter::repeat_with(pool).take(self.workers).collect())
    }

    async fn dial(
        &self,
        address: SocketAddr,
        name: &str,
        window: Window,
    ) -> Result<(ConnectionRef, Http2Session), Cause> {
        let stream = timeout(CONNECT_MAX, TcpStream::connect(address)).await;
        let stream = stream.map_err(|_| format!("{address} did not respond in time"))?;
        let stream = stream.map_err(|error| format!("{address}: {error}"))?;
        let connection = handshake(&self.tls, stream, name, STREAMS_PER_CONNECTION, window).await?;
        let session = connection.spawn_stream().await?.ok_or("the agent is closing its connections")?;
        Ok((connection, session))
    }
}

impl Pool {
    async fn reuse(&self, address: SocketAddr, identity: &Arc<Identity>, window: Window) -> Option<Opened> {
        loop {
            let connection = self.with_room(address, identity, window)?;
            match connection.spawn_stream().await {
                Ok(Some(session)) => return Some(Opened { session, is_reused: true }),
                Ok(None) | Err(_) => connection.mark_shutdown(),
            }
        }
    }

    /// Drops outdated connections first, which close when their last stream ends.
    fn current(&self, identity: &Arc<Identity>) -> MutexGuard<'_, Vec<Pooled>> {
        let mut connections = self.connections.lock();
        connections.retain(|Pooled { connection, used, identity: own, .. }| {
            let is_unused = connection.is_idle() && used.elapsed() > IDLE_MAX;
            let has_ended = connection.is_closed() || connection.is_shutting_down();
            Arc::ptr_eq(own, identity) && !is_unused && !has_ended
        });
        connections
    }

    fn with_room(
        &self,
        address: SocketAddr,
        identity: &Arc<Identity>,
        window: Window,
    ) -> Option<ConnectionRef> {
        let mut connections = self.current(identity);
        connections.retain(|pooled| pooled.address == address);
        let pooled = connections
            .iter_mut()
            .find(|pooled| pooled.window == window && pooled.connection.can_accept_streams(1))?;
        pooled.used = Instant::now();
        Some(pooled.connection.clone())
    }
}

/// The edge is the client of TLS and HTTP/2, whichever side has opened the connection.
pub(super) async fn handshake(
    connector: &TlsConnector,
    stream: TcpStream,
    server_name: &str,
    streams_max: usize,
    window: Window,
) -> Result<ConnectionRef, Cause> {
    stream.set_nodelay(true)?;
    let stream = tls::client::handshake(connector, server_name, l4::stream::Stream::from(stream)).await?;
    let mut settings = H2HandshakeSettings::new();
    (settings.max_streams, settings.ping_interval) = (streams_max, Some(PING_INTERVAL));
    settings.stream_window_size = Some(window as u32);
    // Slow clients must not use up the window of the others.
    settings.connection_window_size = Some(window as u32 * (streams_max as u32 + 28));
    Ok(v2::handshake(Box::new(stream), settings).await?)
}

/// If the first packet is lost, the kernel sends it again after one second.
const CONNECT_MAX: Duration = Duration::from_secs(2);
pub(super) const CONNECT_WITH_TLS_MAX: Duration = Duration::from_secs(3);
const IDLE_MAX: Duration = Duration::from_secs(60);
const PING_INTERVAL: Duration = Duration::from_secs(10);
/// Few enough that a burst shares connections, and enough that one slow handshake does not block the others.
const DIALS_AT_ONCE_MAX: usize = 4;
/// A lost packet delays all streams of its connection, so their number is bounded.
const STREAMS_PER_CONNECTION: usize = 100;
/// A request this long holds so much memory already that its response may take some more.
const WIDE_FROM_BYTES: usize = 256 << 10;
