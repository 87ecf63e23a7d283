//! Requests to servers without an agent, over connections that are kept open. The one that was used last is preferred.

use super::dialled::Dialled;
use super::lookup::Lookups;
use super::plain_body::{Chunk, Framing};
use super::plain_connection::{Connection, ResponseHead, Stream};
use super::stopwatch;
use super::upstream::UpstreamError;
use crate::base::alarm::timeout;
use arc_swap::ArcSwap;
use bytes::Bytes;
use daemon::workers;
use flate2::write::MultiGzDecoder;
use futures_util::FutureExt;
use outbound::Trust;
use parking_lot::{Mutex, MutexGuard};
use routing::RoutingTable;
use rustls::pki_types::ServerName;
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Write};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::TcpStream;
use tokio::sync::OnceCell;
use tokio_rustls::TlsConnector;
use types::intent::{NodeKind, OpenAiServer};
use types::{BaseUrl, DialMap, SecretName, ServerKey};

/// The connections to all servers without an agent.
pub(super) struct Plain {
    dial_map: DialMap,
    authority: PathBuf,
    servers: ArcSwap<Servers>,
    tls: OnceCell<TlsConnector>,
    dialled: Dialled<Server>,
    workers: usize,
}

type Servers = BTreeMap<BaseUrl, Vec<Arc<Server>>>;

/// Nodes with the same URL and credentials share their connections.
struct Server {
    url: BaseUrl,
    secret: Option<SecretName>,
    key: Option<ServerKey>,
    /// The headers that all requests to this server have.
    headers: Result<String, NoSecret>,
    /// The idle connections of each worker.
    idle: Box<[Mutex<VecDeque<Idle>>]>,
    /// `None` if the URL has an address instead of a name.
    lookups: Option<Arc<Lookups>>,
}

struct Idle {
    connection: Box<Connection>,
    since: Instant,
}

/// A request whose response has begun. If it is dropped early, its connection closes, which tells an HTTP/1.1 server to
/// stop.
pub(super) struct Exchange {
    server: Arc<Server>,
    connection: Box<Connection>,
    status: u16,
    framing: Framing,
    /// Whether the server keeps the connection open after this response.
    keeps: bool,
    /// For a body that is compressed, although no request asks for that.
    unpacker: Option<Box<MultiGzDecoder<Vec<u8>>>>,
}

#[derive(Debug, Clone, thiserror::Error)]
#[error("the environment variable {0} of this edge is missing or not a valid token")]
pub(super) struct NoSecret(SecretName);

/// The server may also speak plain HTTP there.
#[derive(Debug, thiserror::Error)]
#[error("no TLS connection")]
struct NoTls(#[source] io::Error);

impl Plain {
    pub(super) fn new(authority: &Path, dial_map: DialMap, workers: usize) -> Self {
        let authority = authority.to_owned();
        Self {
            dial_map,
            authority,
            servers: ArcSwap::default(),
            tls: OnceCell::new(),
            dialled: Dialled::default(),
            workers,
        }
    }

    /// Keeps the connections to servers that are still in the table.
    pub(super) fn follow(&self, table: &RoutingTable) {
        let (before, mut servers) = (self.servers.load_full(), Servers::new());
        for node in table.nodes.values() {
            if let NodeKind::OpenAi(config) = &node.kind
                && let Some(url) = config.base_url()
                && find(&servers, url, config).is_none()
            {
                let server =
                    find(&before, url, config).unwrap_or_else(|| Server::new(url, config, self.workers));
                servers.entry(url.clone()).or_default().push(server);
            }
        }
        self.servers.store(Arc::new(servers));
    }

    pub(super) fn close_idle(&self) {
        self.dialled.sweep(|server| {
            server.idle.iter().for_each(|idle| idle.lock().retain(|it| it.since.elapsed() < IDLE_MAX));
            // A running request holds the server too, and may return its connection later.
            Arc::strong_count(server) > 2 || server.idle.iter().any(|idle| !idle.lock().is_empty())
        });
    }

    /// Sends a request and waits for the head of the response.
    pub(super) async fn send(
        &self,
        (url, config): (&BaseUrl, &OpenAiServer),
        method: &str,
        path: &str,
        headers: &[(&'static str, &str)],
        body: &[Bytes],
        head_deadline: Duration,
    ) -> Result<Exchange, UpstreamError> {
        let known = find(&self.servers.load(), url, config);
        // The server may be missing if the request still uses an older routing table.
        let server = known.unwrap_or_else(|| Server::new(url, config, self.workers));
        if let Some(lookups) = &server.lookups {
            lookups.refresh(server.url.host());
        }
        let answered = async {
            if let Some(connection) = server.take_idle() {
                let began = Instant::now();
                match exchange(&server, connection, method, path, headers, body).await {
                    // The idle connection may have broken unnoticed. That is no failure of the server, so try once
                    // more.
                    Err(Unanswered { has_reply: false, .. }) if began.elapsed() < UNSEEN_MAX => {}
                    Err(Unanswered { error, .. }) => return Err(error),
                    Ok(exchange) => return Ok(exchange),
                }
            }
            // Boxed, because each future around this one would have room for a TLS handshake.
            let connected = timeout(CONNECT_MAX, Box::pin(self.connect(&server.url))).await;
            let connected = connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
            let connection = connected.map_err(|error| UpstreamError::Connect(error.into()))?;
            stopwatch::restart();
            self.dialled.add(&server);
            exchange(&server, connection, method, path, headers, body).await.map_err(|failed| failed.error)
        };
        let answered = timeout(head_deadline, pin!(answered)).await;
        answered.unwrap_or(Err(UpstreamError::Stalled(head_deadline)))
    }

    async fn connect(&self, url: &BaseUrl) -> io::Result<Box<Connection>> {
        let tcp = match url.host().parse::<IpAddr>() {
            Ok(ip) => TcpStream::connect(self.dial_map.dialled(SocketAddr::new(ip, url.port()))).await?,
            Err(_) => TcpStream::connect((url.host(), url.port())).await?,
        };
        tcp.set_nodelay(true)?;
        daemon::tcp::keep_alive(&tcp)?;
        let peer = tcp.peer_addr()?.ip();
        if !url.is_tls() {
            return Ok(Connection::new(Stream::Tcp(tcp), peer));
        }
        let name = ServerName::try_from(url.host().to_owned()).map_err(io::Error::other)?;
        let tls = self.tls.get_or_try_init(|| connector(self.authority.clone())).await?;
        // A server that speaks plain HTTP there waits for more.
        let stream = timeout(TLS_MAX, tls.connect(name, tcp)).await;
        let stream = stream.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let stream = stream.map_err(|error| io::Error::new(error.kind(), NoTls(error)))?;
        Ok(Connection::new(Stream::Tls(Box::new(stream)), peer))
    }
}

/// Trusts the system's CAs, and that of the cluster, which can also sign certificates of servers.
async fn connector(authority: PathBuf) -> io::Result<TlsConnector> {
    let config = tokio::task::spawn_blocking(move || Trust::SystemAnd(&authority).load()).await?;
    Ok(TlsConnector::from(Arc::new(config.map_err(io::Error::other)?)))
}

fn find(servers: &Servers, url: &BaseUrl, config: &OpenAiServer) -> Option<Arc<Server>> {
    servers
        .get(url)?
        .iter()
        .find(|server| server.secret == config.secret && server.key == config.key)
        .cloned()
}

/// The key to send to a server, if it has one.
pub(super) fn api_key(
    secret: Option<SecretName>,
    key: Option<ServerKey>,
) -> Result<Option<ServerKey>, NoSecret> {
    let secret_value = secret.map(|name| read_secret(name, |name| std::env::var(name).ok())).transpose()?;
    Ok(secret_value.or(key))
}

impl Server {
    fn new(url: &BaseUrl, config: &OpenAiServer, workers: usize) -> Arc<Self> {
        let (url, secret, key) = (url.clone(), config.secret.clone(), config.key.clone());
        let headers = api_key(secret.clone(), key.clone()).map(|key| fixed_headers(&url, key.as_ref()));
        let idle = std::iter::repeat_with(Mutex::default).take(workers).collect();
        let lookups = url.host().parse::<IpAddr>().is_err().then(Arc::default);
        Arc::new(Self { url, secret, key, headers, idle, lookups })
    }

    /// Takes the open connection that was used last, so that the others become idle for long enough to be closed.
    fn take_idle(&self) -> Option<Box<Connection>> {
        loop {
            let Idle { mut connection, since } = self.idle().pop_back()?;
            let lookups = self.lookups.as_ref();
            let has_moved = lookups.is_some_and(|name| name.has_moved(connection.peer, connection.opened));
            if since.elapsed() < IDLE_MAX && !has_moved && connection.is_alive() {
                return Some(connection);
            }
        }
    }

    fn put_idle(&self, connection: Box<Connection>) {
        let now = Instant::now();
        let mut idle = self.idle();
        while idle.len() >= IDLE_CONNECTIONS_MAX
            || idle.front().is_some_and(|oldest| now.duration_since(oldest.since) > IDLE_MAX)
        {
            idle.pop_front();
        }
        idle.push_back(Idle { connection, since: now });
    }

    fn idle(&self) -> MutexGuard<'_, VecDeque<Idle>> {
        self.idle[workers::index()].lock()
    }
}

fn read_secret(name: SecretName, read: impl Fn(&str) -> Option<String>) -> Result<ServerKey, NoSecret> {
    read(name.as_str()).and_then(|value| value.parse().ok()).ok_or(NoSecret(name))
}

fn fixed_headers(url: &BaseUrl, key: Option<&ServerKey>) -> String {
    let key = key.and_then(ServerKey::reveal).map(|key| format!("authorization: Bearer {key}\r\n"));
    let (host, key) = (url.authority(), key.unwrap_or_default());
    format!("host: {host}\r\nuser-agent: rhumb\r\naccept: */*\r\naccept-encoding: identity\r\n{key}")
}

/// Why a request got no response.
struct Unanswered {
    error: UpstreamError,
    /// Whether any byte of a response was received.
    has_reply: bool,
}

async fn exchange(
    server: &Arc<Server>,
    mut connection: Box<Connection>,
    method: &str,
    path: &str,
    headers: &[(&'static str, &str)],
    body: &[Bytes],
) -> Result<Exchange, Unanswered> {
    let unsendable =
        |error: NoSecret| Unanswered { error: UpstreamError::Connect(error.into()), has_reply: true };
    let fixed = server.headers.as_ref().map_err(|error| unsendable(error.clone()))?;
    connection.write_head(server.url.path(), method, path, fixed, headers, body.iter().map(Bytes::len).sum());
    let head = match connection.write(body).await {
        Ok(()) => connection.read_head().await,
        // A server that refuses a request early stops reading, so its response counts more than the failed write. A
        // response that comes much later is ignored, because it would be based on half a request.
        Err(unwritten) => match timeout(EARLY_RESPONSE_TIMEOUT, connection.read_head()).await {
            Ok(Ok(head)) if head.status != 200 => Ok(ResponseHead { keeps: false, ..head }),
            _ => Err(unwritten.into()),
        },
    };
    match head {
        Ok(ResponseHead { status, framing, keeps, is_packed }) => {
            let unpacker = is_packed.then(|| Box::new(MultiGzDecoder::new(Vec::new())));
            Ok(Exchange { server: server.clone(), connection, status, framing, keeps, unpacker })
        }
        Err(error) => {
            let has_reply = connection.has_reply();
            Err(Unanswered { error: UpstreamError::NoHead(error), has_reply })
        }
    }
}

impl Exchange {
    pub(super) fn status(&self) -> u16 {
        self.status
    }

    pub(super) fn header(&self, name: &str) -> Option<&str> {
        // The unpacked body has another length.
        if self.unpacker.is_some() && name == "content-length" {
            return None;
        }
        self.connection.header(name)
    }

    /// Returns the next piece of the body, or `None` at its end.
    pub(super) async fn read(&mut self) -> Result<Option<&[u8]>, UpstreamError> {
        let Self { connection, framing, keeps, unpacker, .. } = self;
        let Some(unpacker) = unpacker else { return connection.read_body(framing, keeps).await };
        unpacker.get_mut().clear();
        while let Some(packed) = connection.read_body(framing, keeps).await? {
            let unpacked = unpacker.write_all(packed).and_then(|()| unpacker.flush());
            unpacked.map_err(|error| UpstreamError::Broken(error.into()))?;
            if !unpacker.get_ref().is_empty() {
                return Ok(Some(unpacker.get_ref()));
            }
        }
        Ok(None)
    }

    /// How much of the current chunk has not been received, if that is worth reads of its own.
    pub(super) fn long_chunk(&self) -> Option<usize> {
        let Framing::Chunked(Chunk::Data(left @ LONG_CHUNK_BYTES_MIN..)) = self.framing else { return None };
        let is_next = self.unpacker.is_none() && !self.connection.has_unread();
        is_next.then(|| usize::try_from(left).unwrap_or(usize::MAX))
    }

    /// Appends a part of a [long chunk](Self::long_chunk) straight from the socket.
    pub(super) async fn read_chunk(&mut self, into: &mut Vec<u8>) -> Result<(), UpstreamError> {
        let Framing::Chunked(Chunk::Data(left)) = &mut self.framing else { return Ok(()) };
        self.connection.read_past_buffer(left, into).await
    }

    pub(super) fn into_duplex(self) -> Box<dyn websocket::Duplex> {
        self.connection.into_duplex()
    }

    /// Tells the server to stop, as dropping does.
    pub(super) fn close(&self) {
        self.connection.close();
    }

    /// Keeps the connection for the next request, if the response has ended or ends soon.
    pub(super) fn release(mut self) {
        match self.rest().now_or_never() {
            Some(true) => self.keep(),
            Some(false) => {}
            // The end of the body may arrive after `[DONE]`.
            None => drop(tokio::spawn(async move {
                if timeout(REST_MAX, self.rest()).await == Ok(true) {
                    self.keep();
                }
            })),
        }
    }

    /// Reads to the end of the response. Returns false if there is more data, or if the connection cannot be kept.
    async fn rest(&mut self) -> bool {
        self.keeps && matches!(self.read().await, Ok(None))
    }

    fn keep(self) {
        let Self { server, mut connection, keeps, .. } = self;
        // If there are bytes after the end of the response, the connection cannot be trusted.
        if keeps && !connection.has_unread() {
            connection.forget();
            server.put_idle(connection);
        }
    }
}

/// Enough for a connection with a TLS handshake to the other side of the world, and one lost packet.
const CONNECT_MAX: Duration = Duration::from_secs(3);
/// Two round trips and a slow signature.
const TLS_MAX: Duration = Duration::from_secs(2);
const EARLY_RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// A closed connection is detected within a round trip. After more time, the server may have worked on the request,
/// so it is not sent again.
const UNSEEN_MAX: Duration = Duration::from_secs(1);
/// The longest time between `[DONE]` and the end of the body.
const REST_MAX: Duration = Duration::from_secs(1);
const IDLE_MAX: Duration = Duration::from_secs(60);
/// The bound for each worker and server. Each connection needs a socket and some 8 KiB.
const IDLE_CONNECTIONS_MAX: usize = 1024;
/// vLLM's first event has the ids of the whole prompt, and is one chunk.
const LONG_CHUNK_BYTES_MIN: u64 = 16 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_secrets_are_refused() {
        let url: BaseUrl = "http://vllm:8000/v1".parse().unwrap();
        let name = || "RHUMB_SECRET_VLLM".parse().unwrap();
        let with = |value: Option<&str>| {
            read_secret(name(), |_| value.map(str::to_owned)).map(|key| fixed_headers(&url, Some(&key)))
        };
        assert!(with(Some("sk-1")).unwrap().ends_with("\r\nauthorization: Bearer sk-1\r\n"));
        assert_eq!(with(Some("sk-1\n")).unwrap(), with(Some("sk-1")).unwrap());
        for unusable in [None, Some(""), Some("two words"), Some("a\r\nx: y"), Some("schlüssel")] {
            let refused = with(unusable).unwrap_err().to_string();
            assert_eq!(
                refused,
                "the environment variable RHUMB_SECRET_VLLM of this edge is missing or not a valid token"
            );
        }
        assert!(!fixed_headers(&url, None).contains("authorization"));
    }
}
