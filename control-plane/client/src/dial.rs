//! Connects to voters of the control plane under mutual TLS.

use crate::addresses::VoterAddress;
use crate::certificates::{Connection, First, Refusals};
use crate::shared::SharedChannels;
use crate::warm::WarmChannel;
use futures_util::future::{join_all, select_ok};
use hyper_util::rt::TokioIo;
use identity::Live;
use parking_lot::Mutex;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint};
use types::{DialMap, HostPort};

/// Connects to voters with the current identity of this process.
#[derive(Clone)]
pub struct Dialer {
    identity: Arc<Live>,
    config: Arc<ClientConfig>,
    configured: DialMap,
    /// With what was learned since.
    dial_map: Arc<Mutex<DialMap>>,
    refusals: Arc<Refusals>,
    shared: Arc<SharedChannels>,
    /// Why followers that reach a voter do not follow it, by their interest.
    pub(crate) stalls: Arc<Mutex<BTreeMap<&'static str, String>>>,
}

impl Dialer {
    pub fn new(identity: Arc<Live>) -> Self {
        let config = identity.client_config();
        Self {
            config,
            identity,
            configured: DialMap::default(),
            dial_map: Arc::default(),
            refusals: Arc::default(),
            shared: Arc::default(),
            stalls: Arc::default(),
        }
    }

    /// Connects to some voters at other addresses than the configured ones.
    pub fn through(self, dial_map: DialMap) -> Self {
        Self { configured: dial_map.clone(), dial_map: Arc::new(Mutex::new(dial_map)), ..self }
    }

    /// Maps the public addresses of hosts in this region to their private ones, for all clones.
    pub fn set_nearby(&self, entries: impl IntoIterator<Item = (IpAddr, IpAddr)>) {
        *self.dial_map.lock() = self.configured.or(entries);
    }

    /// Where a connection to this address goes.
    pub(crate) fn dialled(&self, address: SocketAddr) -> SocketAddr {
        self.dial_map.lock().dialled(address)
    }

    /// Whether certificates keep this process from a voter.
    pub fn is_rejected(&self) -> bool {
        self.refusals.are_any()
    }

    /// Waits until another host's voter says that the certificate of this process was revoked.
    pub async fn until_revoked(&self) {
        self.refusals.revoked.cancelled().await;
    }

    pub fn identity(&self) -> &Arc<Live> {
        &self.identity
    }

    /// A connection that is made on first use, and again after it broke.
    pub fn channel(&self, voter: &VoterAddress) -> Channel {
        let (dialer, voter) = (self.clone(), voter.clone());
        let connector = tower::service_fn(move |_label| {
            let (dialer, voter) = (dialer.clone(), voter.clone());
            async move { dialer.connect(&voter).await.map(TokioIo::new) }
        });
        endpoint().connect_with_connector_lazy(connector)
    }

    /// The same, but one for all callers in this process. It is not for files or other large transfers, which would
    /// delay the others.
    pub fn shared_channel(&self, voter: &VoterAddress) -> Channel {
        self.shared.get(voter, |link| {
            // A channel that held its own list would never be closed.
            let (dialer, voter) = (Self { shared: Arc::default(), ..self.clone() }, voter.clone());
            endpoint().connect_with_connector_lazy(tower::service_fn(move |_label| {
                let (dialer, voter, link) = (dialer.clone(), voter.clone(), link.clone());
                async move {
                    let (connection, heard) = link.connect(dialer.connect(&voter)).await?;
                    Ok::<_, io::Error>(TokioIo::new(connection.noting(heard)))
                }
            }))
        })
    }

    /// A connection that is made now, and again as soon as it breaks. Needs a tokio runtime.
    pub fn warm_channel(&self, voter: &VoterAddress) -> WarmChannel {
        let voter = voter.clone();
        self.warm_channel_to(move |_| Some(voter.clone()))
    }

    /// The same for a voter that may move. `place` is called before each attempt to connect, with the number of
    /// attempts that have failed.
    pub fn warm_channel_to(
        &self,
        place: impl Fn(usize) -> Option<VoterAddress> + Send + Sync + 'static,
    ) -> WarmChannel {
        WarmChannel::hold(self.clone(), place)
    }

    /// Why connections to this voter fail, if a certificate is the reason.
    pub(crate) fn refusal(&self, voter: &VoterAddress) -> Option<String> {
        self.refusals.reason(voter)
    }

    /// Whether packets reach a host. It may refuse the connection, because nothing listens there yet.
    pub async fn reach(&self, address: &HostPort) -> io::Result<()> {
        match self.open(address).await {
            Err(error) if !is_refusal(&error) => Err(error),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Whether a voter refuses connections at all of these places; None if one of them did not respond.
    pub async fn is_refused(&self, places: &[&VoterAddress]) -> Option<bool> {
        let dial_map = self.dial_map.lock().clone();
        let found = join_all(places.iter().map(|place| look_up(&place.address, &dial_map)));
        let found = timeout(REFUSED_WITHIN, found).await.ok()?;
        let found = found.into_iter().collect::<io::Result<Vec<_>>>().ok()?.concat();
        let results = join_all(found.into_iter().map(is_refused_at)).await;
        if results.contains(&Some(false)) {
            Some(false)
        } else {
            (!results.is_empty() && !results.contains(&None)).then_some(true)
        }
    }

    /// Whether the holder of a certificate for this name is there. It need not be a voter.
    pub async fn finds(&self, holder: &VoterAddress) -> bool {
        self.connect(holder).await.is_ok()
    }

    pub(crate) async fn connect(&self, voter: &VoterAddress) -> io::Result<Connection> {
        // The certificate must carry the voter's own name, whatever address is used.
        let name = ServerName::try_from(voter.server_name.clone())
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let tcp = self.open(&voter.address).await?;
        tcp.set_nodelay(true)?;
        let (own, live) = (self.identity.current(), self.identity.clone());
        let first = First { refusals: self.refusals.clone(), voter: voter.clone(), own, live };
        let handshake = TlsConnector::from(self.config.clone()).connect(name, tcp);
        match timeout(HANDSHAKE_MAX, handshake).await {
            Ok(Ok(stream)) => Ok(Connection::new(stream, first)),
            Ok(Err(error)) => {
                first.failed(&error);
                Err(error)
            }
            Err(_) => Err(too_late("the TLS handshake took too long")),
        }
    }

    pub async fn open(&self, address: &HostPort) -> io::Result<TcpStream> {
        let dial_map = self.dial_map.lock().clone();
        open(address, &dial_map).await
    }
}

/// The host appears only in `:authority`; the connector decides where the connection goes.
fn endpoint() -> Endpoint {
    Endpoint::from_static("http://control-plane")
        .http2_keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
}

pub async fn open(address: &HostPort, dial_map: &DialMap) -> io::Result<TcpStream> {
    let opening = async {
        let found = look_up(address, dial_map).await?;
        if found.is_empty() {
            return Err(io::Error::new(io::ErrorKind::NotFound, "the host name has no address"));
        }
        // All at once, because some of them may not answer, such as an IPv6 address where only IPv4 is routed.
        let attempts = found.into_iter().map(|address| Box::pin(TcpStream::connect(address)));
        select_ok(attempts).await.map(|(stream, _)| stream)
    };
    let opened = timeout(CONNECT_MAX, opening).await;
    opened.map_err(|_| too_late("the host did not respond in time"))?
}

/// The addresses to connect to.
async fn look_up(address: &HostPort, dial_map: &DialMap) -> io::Result<Vec<SocketAddr>> {
    let found = match address {
        HostPort::Address(address) => vec![*address],
        HostPort::Name { host, port } => lookup_host((&**host, *port)).await?.take(ADDRESSES_MAX).collect(),
    };
    Ok(found.into_iter().map(|address| dial_map.dialled(address)).collect())
}

async fn is_refused_at(address: SocketAddr) -> Option<bool> {
    let mut tcp = match timeout(REFUSED_WITHIN, TcpStream::connect(address)).await {
        Ok(Ok(tcp)) => tcp,
        Ok(Err(error)) => return is_refusal(&error).then_some(true),
        Err(_) => return None,
    };
    // A voter waits for the client to speak first. A proxy in between may accept the connection before it reaches the
    // voter, and reset it then.
    match timeout(REFUSED_WITHIN, tcp.read_u8()).await {
        Ok(Err(error)) => Some(is_refusal(&error)),
        // A voter with too many connections closes new ones: it is running.
        Ok(Ok(_)) | Err(_) => Some(false),
    }
}

fn too_late(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, what)
}

fn is_refusal(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::ConnectionRefused | io::ErrorKind::ConnectionReset)
}

/// The limit on the addresses of one host name.
const ADDRESSES_MAX: usize = 8;
/// One round trip around the world.
const REFUSED_WITHIN: Duration = Duration::from_millis(500);
/// Three times the longest round trip; a dead voter must not delay the next attempt for long.
const CONNECT_MAX: Duration = Duration::from_secs(1);
/// Two round trips, and the signature of a busy peer.
const HANDSHAKE_MAX: Duration = Duration::from_secs(2);
/// A peer that vanished is noticed within twice this time.
pub(crate) const KEEP_ALIVE: Duration = Duration::from_secs(5);
/// With this, a snapshot of some megabytes crosses a 200 ms link in a few round trips instead of hundreds.
pub(crate) const STREAM_WINDOW: u32 = 2 << 20;
/// Streams that are read slowly must not stop the others on their connection.
pub(crate) const CONNECTION_WINDOW: u32 = 4 * STREAM_WINDOW;
