//! Opens streams to agents, over HTTP/2 with mutual TLS.
//!
//! Pingora pools the connections, but their handshake is ours, because it cannot check whether a certificate was revoked.
//! After a renewal or a revocation, new streams use new connections. Those on old ones continue.

use super::tunnels::Tunnels;
use super::upstream::{Cause, UpstreamError};
use super::workers::{self, Workers};
use arc_swap::ArcSwap;
use identity::{Identity, Live};
use parking_lot::Mutex;
use pingora_core::connectors::ConnectorOptions;
use pingora_core::connectors::http::v2::{self, ConnectionRef, Connector, H2HandshakeSettings};
use pingora_core::protocols::http::v2::client::Http2Session;
use pingora_core::protocols::{l4, tls};
use pingora_core::upstreams::peer::{HttpPeer, Peer};
use routing::RoutingTable;
use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use types::DialMap;
use types::intent::{Agent, NodeKind};

pub(super) struct Agents {
    pools: Box<[Pool]>,
    pub(super) tunnels: Arc<Tunnels>,
    identity: Arc<Live>,
    /// The identity and trust of new connections, and a number that keeps them apart from earlier ones.
    generation: ArcSwap<(Arc<Identity>, u64)>,
    tls: TlsConnector,
    dial_map: DialMap,
}

/// The connections of one worker.
struct Pool {
    connector: Connector,
    /// Bounds simultaneous connection attempts, by server name. There is an entry for each node in the routing table.
    dials: Mutex<HashMap<String, Arc<Semaphore>>>,
}

pub(super) struct Opened {
    pub(super) session: Http2Session,
    /// Names the pool that its connection goes back to; `None` for an agent that dials out.
    pub(super) peer: Option<Box<HttpPeer>>,
    pub(super) is_reused: bool,
}

impl Agents {
    /// `authority` is a PEM file that must have been checked before, because pingora panics on a bad one.
    pub(super) fn new(authority: &Path, identity: Arc<Live>, dial_map: DialMap, workers: &Workers) -> Self {
        let mut options = ConnectorOptions::new(IDLE_CONNECTIONS_MAX);
        // Otherwise it loads all CAs of the system, of which none is needed.
        options.ca_file = Some(authority.to_string_lossy().into_owned());
        let pool = || Pool { connector: Connector::new(Some(options.clone())), dials: Mutex::default() };
        let tls = TlsConnector::from(identity.client_config());
        Self {
            pools: std::iter::repeat_with(pool).take(workers.count()).collect(),
            tunnels: Arc::new(Tunnels::new(tls.clone(), workers.clone())),
            generation: ArcSwap::from_pointee((identity.current(), 0)),
            identity,
            tls,
            dial_map,
        }
    }

    /// Forgets the agents that are no longer in the routing table.
    pub(super) fn follow(&self, table: &RoutingTable) {
        let agents = table.nodes.values().filter_map(|node| match &node.kind {
            NodeKind::Agent(agent) => Some(agent),
            NodeKind::OpenAi(_) => None,
        });
        self.tunnels.expect(agents.clone().filter(|agent| agent.dials_out).map(|agent| &agent.server_name));
        let names: HashSet<&String> = agents.map(|agent| &agent.server_name).collect();
        self.pools.iter().for_each(|pool| pool.dials.lock().retain(|name, _| names.contains(name)));
    }

    pub(super) async fn open(&self, agent: &Agent) -> Result<Opened, UpstreamError> {
        if agent.dials_out {
            let session = self.tunnels.open(&agent.server_name).await.map_err(UpstreamError::Connect)?;
            return Ok(Opened { session, peer: None, is_reused: true });
        }
        let (pool, address) = (&self.pools[workers::index()], self.dial_map.dialled(agent.ingress));
        let mut peer = Box::new(HttpPeer::new(address, true, agent.server_name.clone()));
        peer.group_key = self.generation();
        let dials = pool
            .dials
            .lock()
            .entry(peer.sni.clone())
            .or_insert_with(|| Semaphore::new(DIALS_AT_ONCE_MAX).into())
            .clone();
        // Pingora removes a connection from its pool while it opens a stream. Other requests of a burst would all open
        // new connections, but if they wait a moment, they find it again. The timeout is for nodes that do not respond:
        // their requests must not wait one after the other.
        let dial = timeout(CONNECT_WITH_TLS_MAX, dials.acquire_owned()).await;
        let _dial = dial.map_err(|_| UpstreamError::Undialled(CONNECT_WITH_TLS_MAX))?;
        if let Ok(Some(session)) = pool.connector.reused_http_session(&*peer).await {
            return Ok(Opened { session, peer: Some(peer), is_reused: true });
        }
        // On the heap, because the state of a TLS handshake is large and rarely needed.
        let dialled = timeout(CONNECT_WITH_TLS_MAX, Box::pin(self.dial(pool, address, &peer))).await;
        let session = dialled.unwrap_or_else(|_| Err("the TLS handshake took too long".into()));
        Ok(Opened { session: session.map_err(UpstreamError::Connect)?, peer: Some(peer), is_reused: false })
    }

    /// Keeps the connection of a finished request for the next one.
    pub(super) fn release(&self, session: Http2Session, peer: &HttpPeer) {
        self.pools[workers::index()].connector.release_http_session(session, peer, Some(IDLE_MAX));
    }

    async fn dial(&self, pool: &Pool, address: SocketAddr, peer: &HttpPeer) -> Result<Http2Session, Cause> {
        let stream = timeout(CONNECT_MAX, TcpStream::connect(address)).await;
        let stream = stream.map_err(|_| format!("{address} did not respond in time"))?;
        let stream = stream.map_err(|error| format!("{address}: {error}"))?;
        let connection = handshake(&self.tls, stream, &peer.sni, STREAMS_PER_CONNECTION).await?;
        let session = connection.spawn_stream().await?.ok_or("the agent is closing its connections")?;
        pool.connector.in_use_pool().insert(peer.reuse_hash(), connection);
        Ok(session)
    }

    fn generation(&self) -> u64 {
        let (current, known) = (self.identity.current(), self.generation.load());
        if Arc::ptr_eq(&known.0, &current) {
            return known.1;
        }
        // Several requests may do this at the same time, with the same result.
        self.generation.store(Arc::new((current, known.1 + 1)));
        known.1 + 1
    }
}

/// The edge is the client of TLS and HTTP/2, whichever side has opened the connection.
pub(super) async fn handshake(
    connector: &TlsConnector,
    stream: TcpStream,
    server_name: &str,
    streams_max: usize,
) -> Result<ConnectionRef, Cause> {
    stream.set_nodelay(true)?;
    let stream = tls::client::handshake(connector, server_name, l4::stream::Stream::from(stream)).await?;
    let mut settings = H2HandshakeSettings::new();
    (settings.max_streams, settings.ping_interval) = (streams_max, Some(PING_INTERVAL));
    settings.stream_window_size = Some(STREAM_WINDOW_BYTES);
    // Slow clients must not use up the window of the others.
    settings.connection_window_size = Some(STREAM_WINDOW_BYTES * (streams_max as u32 + 28));
    Ok(v2::handshake(Box::new(stream), settings).await?)
}

/// If the first packet is lost, the kernel sends it again after one second.
const CONNECT_MAX: Duration = Duration::from_secs(2);
pub(super) const CONNECT_WITH_TLS_MAX: Duration = Duration::from_secs(3);
const IDLE_MAX: Duration = Duration::from_secs(60);
const PING_INTERVAL: Duration = Duration::from_secs(10);
const IDLE_CONNECTIONS_MAX: usize = 1024;
/// Few enough that a burst shares connections, and enough that one slow handshake does not block the others.
const DIALS_AT_ONCE_MAX: usize = 4;
/// A lost packet delays all streams of its connection, so their number is bounded.
const STREAMS_PER_CONNECTION: usize = 100;
/// Some hundred events. For a slow client, the engine waits instead of filling the edge's memory.
const STREAM_WINDOW_BYTES: u32 = 64 << 10;
