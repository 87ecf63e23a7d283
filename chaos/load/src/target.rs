//! The servers that get the requests, and the connections to them.

use futures_util::FutureExt;
use http::Uri;
use http_body_util::Full;
use hyper::body::Bytes;
use hyper::client::conn::http1::SendRequest;
use outbound::{ConnectError, Server, Trust};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::{TcpStream, lookup_host};
use tokio_rustls::TlsConnector;
use websocket::{Duplex, WebSocket};

/// An endpoint and its idle connections.
pub struct Target {
    /// None for a URL.
    pub region: Option<String>,
    /// The path of its base URL.
    pub path: String,
    pub server: Server,
    /// Maximum number of idle connections.
    pub idle_max: usize,
    idle: Idle<SendRequest<Full<Bytes>>>,
    idle_sockets: Idle<WebSocket>,
    reasons: Mutex<Reasons>,
}

/// The first error message for each of this client's own codes.
pub type Reasons = BTreeMap<&'static str, String>;

/// The last used connection is at the end and is taken first, so that unneeded ones get old and are closed.
struct Idle<T>(Mutex<VecDeque<(T, Instant)>>);

/// A connection, for one request at a time.
pub struct Connection {
    pub sender: SendRequest<Full<Bytes>>,
    /// It has carried a request before.
    pub is_used: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum UrlError {
    #[error("{0:?} is not a URL such as https://api.example.com/v1")]
    NotUrl(String),
    #[error("{0:?} begins with neither http:// nor https://")]
    Scheme(String),
    #[error("{0:?} has a bad port; it must be a number from 1 to 65535")]
    Port(String),
    #[error(
        "a base URL must end with its path, as in https://api.example.com/v1, without user name or query"
    )]
    Extra,
}

impl Target {
    /// `trust` is only loaded for `https`.
    pub fn new(url: &str, region: Option<String>, trust: Trust<'_>) -> anyhow::Result<Self> {
        let not_url = || UrlError::NotUrl(url.to_owned());
        let uri: Uri = url.parse().map_err(|_| not_url())?;
        let authority = uri.authority().ok_or_else(not_url)?;
        let is_tls = match uri.scheme_str() {
            Some("http") => false,
            Some("https") => true,
            _ => return Err(UrlError::Scheme(url.to_owned()).into()),
        };
        if authority.as_str().contains('@') || uri.query().is_some() {
            return Err(UrlError::Extra.into());
        }
        let host = authority.host().trim_start_matches('[').trim_end_matches(']').to_owned();
        let is_bare = authority.as_str() == authority.host();
        let port = match authority.port_u16() {
            Some(port @ 1..) => port,
            None if is_bare && is_tls => 443,
            None if is_bare => 80,
            _ => return Err(UrlError::Port(url.to_owned()).into()),
        };
        let tls = is_tls.then(|| trust.load()).transpose()?.map(|mut config| {
            config.alpn_protocols = vec![b"http/1.1".to_vec()];
            Arc::new(config)
        });
        Ok(Self {
            region,
            path: uri.path().trim_end_matches('/').to_owned(),
            server: Server { authority: authority.to_string(), host, port, tls, server_name: None },
            idle_max: usize::MAX,
            idle: Idle(Mutex::default()),
            idle_sockets: Idle(Mutex::default()),
            reasons: Mutex::default(),
        })
    }

    pub fn is_tls(&self) -> bool {
        self.server.tls.is_some()
    }

    /// An idle connection that is still open, or a new one.
    pub async fn connection(&self) -> Result<Connection, ConnectError> {
        while let Some(mut sender) = self.idle.take() {
            if sender.ready().await.is_ok() {
                return Ok(Connection { sender, is_used: true });
            }
        }
        self.connect().await
    }

    pub async fn connect(&self) -> Result<Connection, ConnectError> {
        let (sender, _) = self.server.connect().await.inspect_err(|error| self.note(error))?;
        Ok(Connection { sender, is_used: false })
    }

    /// An idle WebSocket that is still open. Looking at it answers the pings that have come meanwhile.
    pub fn socket(&self) -> Option<WebSocket> {
        std::iter::from_fn(|| self.idle_sockets.take())
            .find_map(|mut socket| socket.next().now_or_never().is_none().then_some(socket))
    }

    /// A new connection that speaks no HTTP yet. Those of [`Server::connect`] cannot be upgraded.
    pub async fn stream(&self) -> Result<Box<dyn Duplex>, ConnectError> {
        let Server { host, port, tls, .. } = &self.server;
        let opening = async {
            let addresses = lookup_host((host.as_str(), *port)).await.map_err(ConnectError::LookUp)?;
            let addresses = Vec::from_iter(addresses);
            let stream = TcpStream::connect(addresses.as_slice()).await.map_err(ConnectError::Tcp)?;
            stream.set_nodelay(true).map_err(ConnectError::Tcp)?;
            let Some(tls) = tls.clone() else { return Ok(Box::new(stream) as Box<dyn Duplex>) };
            let name = host.clone().try_into().map_err(|bad| ConnectError::Tls(io::Error::other(bad)))?;
            Ok(Box::new(TlsConnector::from(tls).connect(name, stream).await.map_err(ConnectError::Tls)?))
        };
        opening.await.inspect_err(|error| self.note(error))
    }

    pub fn reasons(&self) -> Reasons {
        self.reasons.lock().clone()
    }

    /// Returns a connection whose response was read to the end.
    pub fn give_back(&self, connection: Connection) {
        self.idle.keep(connection.sender, self.idle_max);
    }

    /// Returns a WebSocket whose turn has ended.
    pub fn give_back_socket(&self, socket: WebSocket) {
        self.idle_sockets.keep(socket, self.idle_max);
    }

    fn note(&self, error: &ConnectError) {
        let (code, reason) = code_and_reason(error);
        self.reasons.lock().entry(code).or_insert_with(|| reason.to_string());
    }
}

impl<T> Idle<T> {
    fn keep(&self, connection: T, most: usize) {
        let mut idle = self.0.lock();
        let is_full = idle.len() >= most;
        if is_full {
            idle.pop_front();
        }
        while idle.front().is_some_and(|(_, since)| since.elapsed() >= IDLE_MAX) {
            idle.pop_front();
        }
        idle.push_back((connection, Instant::now()));
    }

    fn take(&self) -> Option<T> {
        let (connection, since) = self.0.lock().pop_back()?;
        (since.elapsed() < IDLE_MAX).then_some(connection)
    }
}

/// This client's code for a failure, and its cause.
pub fn code_and_reason(error: &ConnectError) -> (&'static str, &dyn std::error::Error) {
    match error {
        ConnectError::LookUp(cause) => ("unknown_host", cause),
        ConnectError::Tcp(cause) if error.is_refused() => ("connect_refused", cause),
        ConnectError::Tcp(cause) => ("connect_failed", cause),
        ConnectError::Tls(cause) => ("tls_failed", cause),
        ConnectError::Http(cause) => ("bad_http", cause),
    }
}

/// Below the 5 s after which common servers (uvicorn) close idle connections: a request that meets that close would be
/// lost, which is not the server's fault.
const IDLE_MAX: Duration = Duration::from_secs(4);

#[cfg(test)]
mod tests {
    use super::*;

    fn target(url: &str) -> anyhow::Result<Target> {
        Target::new(url, None, Trust::System)
    }

    #[test]
    fn a_base_url_is_taken_apart() {
        let parts = |url: &str| {
            let Target { path, server: Server { authority, host, port, .. }, .. } = target(url).unwrap();
            (path, authority, host, port)
        };
        let expected = |authority: &str, host: &str, port| {
            ("/v1".to_owned(), authority.to_owned(), host.to_owned(), port)
        };
        assert_eq!(parts("http://127.0.0.1:8080/v1"), expected("127.0.0.1:8080", "127.0.0.1", 8080));
        assert_eq!(parts("http://example.com/v1/"), expected("example.com", "example.com", 80));
        assert_eq!(parts("http://[::1]:81/v1"), expected("[::1]:81", "::1", 81));
    }

    #[tokio::test]
    async fn an_unknown_host_has_its_own_code() {
        // No label of a host name can be this long, so no DNS server is asked.
        let target = target(&format!("http://{}/v1", "a".repeat(64))).unwrap();
        assert_eq!(target.connect().await.err().map(|error| code_and_reason(&error).0), Some("unknown_host"));
        assert!(target.reasons().contains_key("unknown_host"));
    }

    #[tokio::test]
    async fn no_more_idle_connections_are_kept_than_may_be() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut target = target(&format!("http://{}/v1", listener.local_addr().unwrap())).unwrap();
        target.idle_max = 2;
        for _ in 0..5 {
            target.give_back(target.connect().await.unwrap());
        }
        assert_eq!(target.idle.0.lock().len(), 2);
    }

    #[test]
    fn what_is_no_base_url_is_rejected() {
        for bad in ["", "example.com", "ftp://a/v1", "http://", "http://u:p@a/v1", "http://a/v1?x=1", "/v1"] {
            assert!(target(bad).is_err(), "{bad}");
        }
        for bad in ["http://a:99999/v1", "http://a:0/v1", "http://a:/v1", "http://[::1]:70000/v1"] {
            let error = target(bad).err().map(|error| error.to_string()).unwrap_or_default();
            assert!(error.contains("port"), "{bad}: {error}");
        }
    }
}
