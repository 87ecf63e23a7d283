//! An HTTP/2 server under mutual TLS, for processes of the same cluster: voters and region agents run one each.
//!
//! Connections that have not authenticated yet have bounds of their own, so that a peer that never finishes a
//! handshake cannot keep authenticated clients out.

mod unauthenticated;

pub use unauthenticated::{UNAUTHENTICATED_MAX, UNAUTHENTICATED_PER_HOST_MAX, Unauthenticated};

use crate::bootstrap::{self, UnauthenticatedPeer};
use crate::live::Live;
use crate::name::{Name, Subject};
use crate::refusal::{Refusal, Refused as RefusedCertificate, Warnings, remembering, utc};
use crate::tls::{PeerError, subject};
use crate::trusted::Chain;
use hyper::body::{Body, Incoming};
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rustls::pki_types::CertificateDer;
use rustls::server::Acceptor;
use rustls::{CertificateError, ServerConfig};
use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::Poll;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, warn};
use types::access::Role;
use types::access::join::{Question, Reply};

pub struct Server {
    config: Arc<ServerConfig>,
    identity: Arc<Live>,
    cluster: String,
    clients: &'static [Role],
    bounds: Bounds,
    unauthenticated: Unauthenticated,
    connections: Semaphore,
    warnings: Warnings,
    /// They take turns with new connections.
    runtimes: Vec<Handle>,
    turn: AtomicUsize,
}

/// The bounds in which servers differ; the constants below hold for all.
pub struct Bounds {
    /// Connections of authenticated clients.
    pub connections: usize,
    /// TLS handshakes at the same time, in total.
    pub handshakes: usize,
    /// TLS handshakes at the same time, from one host.
    pub handshakes_per_host: usize,
    pub header_list_bytes: u32,
    /// How much of one request's body is buffered before the service reads it.
    pub stream_window: u32,
    /// The same for all requests of a connection together.
    pub connection_window: u32,
}

/// What answers the requests, and counts connections.
pub trait Service: Send + Sync + 'static {
    type Body: Body<Data: Send, Error: Into<Box<dyn std::error::Error + Send + Sync>>> + Send + 'static;

    fn answer(
        self: Arc<Self>,
        peer: Arc<Peer>,
        request: Request<Incoming>,
    ) -> impl Future<Output = Response<Self::Body>> + Send + 'static;

    fn count(&self, event: Event);

    /// Answers a caller that has no valid certificate. Only servers of voters let these in.
    fn receive(
        &self,
        _peer: UnauthenticatedPeer,
        _question: Question,
    ) -> impl Future<Output = Option<Reply>> + Send {
        std::future::ready(None)
    }
}

/// The authenticated client of one connection.
pub struct Peer {
    pub subject: Subject,
    pub from: SocketAddr,
    close: CancellationToken,
    /// Only for a connection that this server has opened: cancelled when another is needed in its place.
    redial: Option<CancellationToken>,
}

/// What happens to connections, for metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    Opened,
    Closed,
    Refused(Refused),
}

/// Why a connection was closed before its first request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refused {
    TooMany,
    Handshake,
    NotAllowed,
}

/// Why a client with a valid certificate may not connect.
#[derive(Debug, thiserror::Error)]
enum NotAllowed {
    #[error("the certificate does not name a process of a cluster")]
    Nameless(#[source] PeerError),
    #[error("this server does not accept connections from {0}")]
    Other(Name),
}

impl Peer {
    /// Closes the connection at once, with all its requests.
    pub fn close(&self) {
        self.close.cancel();
    }

    /// Has this server open another connection to the client, if it has opened this one.
    pub fn redial(&self) {
        self.redial.iter().for_each(CancellationToken::cancel);
    }
}

impl Server {
    /// Accepts these roles of the identity's cluster. New connections see a renewed certificate; open ones stay.
    pub fn new(identity: &Arc<Live>, clients: &'static [Role], bounds: Bounds) -> Self {
        Self {
            config: identity.server_config(),
            identity: identity.clone(),
            cluster: identity.current().name().cluster.clone(),
            clients,
            unauthenticated: Unauthenticated::new(bounds.handshakes, bounds.handshakes_per_host),
            connections: Semaphore::new(bounds.connections),
            warnings: Warnings::default(),
            runtimes: vec![Handle::current()],
            turn: AtomicUsize::new(0),
            bounds,
        }
    }

    /// Serves connections on these runtimes, not on the current one.
    pub fn on(self, runtimes: Vec<Handle>) -> Self {
        Self { runtimes, ..self }
    }

    /// Serves until `stop`, then lets open requests finish and returns when every connection is closed.
    pub async fn serve<S: Service>(
        self: Arc<Self>,
        listener: TcpListener,
        service: Arc<S>,
        stop: CancellationToken,
    ) {
        let tasks = TaskTracker::new();
        loop {
            let accepted = tokio::select! {
                () = stop.cancelled() => break,
                accepted = listener.accept() => accepted,
            };
            match accepted {
                Ok((stream, _)) => drop(self.spawn(&tasks, stream, None, &service, &stop)),
                Err(error) => {
                    // Most likely out of file descriptors; an immediate retry would only use up a core.
                    warn!(error = &error as &dyn std::error::Error, "cannot accept a connection");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
        drop(listener);
        tasks.close();
        tasks.wait().await;
    }

    /// Serves one connection. `redial` is for one that this side has opened.
    pub fn spawn<S: Service>(
        self: &Arc<Self>,
        tasks: &TaskTracker,
        stream: TcpStream,
        redial: Option<CancellationToken>,
        service: &Arc<S>,
        stop: &CancellationToken,
    ) -> JoinHandle<()> {
        let runtime = &self.runtimes[self.turn.fetch_add(1, Relaxed) % self.runtimes.len()];
        // A socket wakes the runtime that has registered it.
        let (from, stream) = (stream.peer_addr(), stream.into_std());
        let (server, service, stop) = (self.clone(), service.clone(), stop.clone());
        let serve = async move {
            if let (Ok(from), Ok(stream)) = (from, stream.and_then(TcpStream::from_std)) {
                server.connection(stream, from, redial, &service, stop).await;
            }
        };
        tasks.spawn_on(serve, runtime)
    }

    /// One connection, from its first byte to its last. A refusal is counted before the client can notice it.
    async fn connection<S: Service>(
        &self,
        stream: TcpStream,
        from: SocketAddr,
        redial: Option<CancellationToken>,
        service: &Arc<S>,
        stop: CancellationToken,
    ) {
        let refuse = |reason| service.count(Event::Refused(reason));
        let too_many = |of| {
            if self.warnings.is_due(of, Instant::now()) {
                warn!(%from, of, "a limit is reached; further connections are closed");
            }
            refuse(Refused::TooMany);
        };
        let Some(slot) = self.unauthenticated.enter(from.ip()) else { return too_many("new connections") };
        let Some(handshake) = slot.handshake().await else { return too_many("handshakes") };
        let (stream, refused) = remembering(self.handshake(stream)).await;
        let stream = match stream {
            Ok(stream) => stream,
            Err((error, stream)) => {
                debug!(%from, error = &error as &dyn std::error::Error, "TLS handshake failed");
                self.warn(from, &error, refused);
                refuse(Refused::Handshake);
                drop(handshake);
                return close(stream).await;
            }
        };
        if stream.get_ref().1.alpn_protocol() == Some(bootstrap::PROTOCOL) {
            drop(handshake);
            // It keeps its slot among the unauthenticated.
            stop.run_until_cancelled(Box::pin(receive(stream, from, service.as_ref()))).await;
            return;
        }
        let subject = match self.authorise(&stream) {
            Ok(subject) => subject,
            // It checks whether an agent is at the address that it has announced.
            Err(NotAllowed::Other(name))
                if name.role == Role::ControlPlane && name.cluster == self.cluster =>
            {
                return refuse(Refused::NotAllowed);
            }
            Err(error) => {
                if self.warnings.is_due(&from.ip().to_string(), Instant::now()) {
                    warn!(%from, error = &error as &dyn std::error::Error, "connection refused");
                }
                return refuse(Refused::NotAllowed);
            }
        };
        drop(handshake);
        drop(slot);
        let Ok(_permit) = self.connections.try_acquire() else { return too_many("open connections") };
        service.count(Event::Opened);
        let peer = Peer { subject, from, close: CancellationToken::new(), redial };
        self.requests(stream, Arc::new(peer), service, stop).await;
        service.count(Event::Closed);
    }

    /// If it fails, returns the socket too, unless the client was too slow.
    async fn handshake(
        &self,
        stream: TcpStream,
    ) -> Result<TlsStream<TcpStream>, (io::Error, Option<TcpStream>)> {
        if let Err(error) = stream.set_nodelay(true) {
            return Err((error, None));
        }
        let handshake = async {
            let mut acceptor = LazyConfigAcceptor::new(Acceptor::default(), stream);
            let begun = match (&mut acceptor).await {
                Ok(begun) => begun,
                Err(error) => return Err((error, acceptor.take_io())),
            };
            let is_bootstrap = self.identity.current().name().role == Role::ControlPlane
                && begun
                    .client_hello()
                    .alpn()
                    .is_some_and(|mut offered| offered.any(|it| it == bootstrap::PROTOCOL));
            let config = if is_bootstrap { bootstrap::config(&self.identity) } else { self.config.clone() };
            begun.into_stream(config).into_fallible().await.map_err(|(error, stream)| (error, Some(stream)))
        };
        timeout(HANDSHAKE_MAX, handshake)
            .await
            .unwrap_or_else(|_| Err((io::ErrorKind::TimedOut.into(), None)))
    }

    /// Warns if the handshake failed because of a certificate.
    fn warn(&self, from: SocketAddr, error: &io::Error, refused: Option<RefusedCertificate>) {
        let name = refused.as_ref().map_or_else(|| from.ip().to_string(), |refused| refused.name.clone());
        let Some(refusal) = Refusal::from_io_error(error) else { return };
        if !self.warnings.is_due(&name, Instant::now()) {
            return;
        }
        match refusal {
            Refusal::Theirs(fault) => {
                let valid_until = refused.map(|refused| utc(refused.not_after));
                warn!(%from, name, reason = %fault, valid_until, "rejected the certificate of a client");
            }
            Refusal::Ours(reason) => {
                let valid_until = utc(self.identity.current().not_after());
                warn!(%from, reason, valid_until, "a client rejects the certificate of this process");
            }
        }
    }

    /// TLS has verified that the cluster's authority signed the certificate; this checks which role it names.
    fn authorise(&self, stream: &TlsStream<TcpStream>) -> Result<Subject, NotAllowed> {
        let first = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let subject =
            first.ok_or(PeerError::NoCertificate).and_then(subject).map_err(NotAllowed::Nameless)?;
        let is_allowed = subject.name.cluster == self.cluster && self.clients.contains(&subject.name.role);
        if is_allowed { Ok(subject) } else { Err(NotAllowed::Other(subject.name)) }
    }

    /// Waits until the certificate of a connection is accepted no more. Returns whether it was revoked; if not, its
    /// authority was replaced.
    async fn distrusted(&self, certificates: &[CertificateDer<'static>]) -> bool {
        let mut changes = self.identity.changes();
        loop {
            let trusted = self.identity.current().trusted.clone();
            let verified = Chain::parse(certificates).and_then(|chain| trusted.verify_timeless(&chain));
            match verified {
                Err(rustls::Error::InvalidCertificate(CertificateError::Revoked)) => return true,
                Err(_) if !trusted.trust().authorities.is_empty() => return false,
                // The sender is part of this server.
                _ => drop(changes.changed().await),
            }
        }
    }

    async fn requests<S: Service>(
        &self,
        stream: TlsStream<TcpStream>,
        peer: Arc<Peer>,
        service: &Arc<S>,
        stop: CancellationToken,
    ) {
        let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        let unanswered = TaskTracker::new();
        let handler = service_fn(|request| {
            let response = unanswered.track_future(service.clone().answer(peer.clone(), request));
            async move { Ok::<_, Infallible>(response.await) }
        });
        let connection = self.settings(&peer).serve_connection(TokioIo::new(stream), handler);
        tokio::pin!(connection);
        let ended = tokio::select! {
            ended = after_others(connection.as_mut(), &unanswered) => ended,
            () = peer.close.cancelled() => return,
            is_revoked = self.distrusted(&certificates) => {
                if is_revoked {
                    warn!(peer = %peer.subject.name, from = %peer.from, "closing a connection whose certificate was revoked");
                }
                // Otherwise the peer has a new certificate, with which it connects again.
                peer.redial();
                connection.as_mut().graceful_shutdown();
                tokio::select! {
                    ended = connection => ended,
                    () = sleep(if is_revoked { REVOKED_LASTS } else { REPLACED_LASTS }) => return,
                }
            }
            () = stop.cancelled() => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        };
        if let Err(error) = ended {
            debug!(peer = %peer.subject.name, error = &error as &dyn std::error::Error, "connection ended");
        }
    }

    fn settings(&self, peer: &Peer) -> http2::Builder<TokioExecutor> {
        let (every, within) = if peer.redial.is_some() { DIALLED_PINGS } else { (PING_EVERY, PONG_MAX) };
        let mut settings = http2::Builder::new(TokioExecutor::new());
        settings
            .timer(TokioTimer::new())
            .max_concurrent_streams(STREAMS_MAX)
            .max_header_list_size(self.bounds.header_list_bytes)
            .initial_stream_window_size(self.bounds.stream_window)
            .initial_connection_window_size(self.bounds.connection_window)
            .adaptive_window(false)
            .max_frame_size(FRAME_MAX)
            .max_send_buf_size(SEND_BUFFER_MAX)
            .max_pending_accept_reset_streams(RESETS_MAX)
            .max_local_error_reset_streams(RESETS_MAX)
            .keep_alive_interval(every)
            .keep_alive_timeout(within);
        settings
    }
}

/// Polls a connection after the other tasks that are ready, while some of its requests are `unanswered`. Tokio would run
/// it right after each response, so that those of one commit would each take a TLS record and a system call.
fn after_others<F: Future>(
    mut connection: Pin<&mut F>,
    unanswered: &TaskTracker,
) -> impl Future<Output = F::Output> {
    let mut yields = false;
    poll_fn(move |cx| {
        yields = !yields && !unanswered.is_empty();
        if !yields {
            return connection.as_mut().poll(cx);
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
}

async fn receive(mut stream: TlsStream<TcpStream>, from: SocketAddr, service: &impl Service) {
    let Ok(Ok((peer, question))) = timeout(HANDSHAKE_MAX, bootstrap::read(&mut stream, from)).await else {
        return;
    };
    let Some(reply) = service.receive(peer, question).await else { return };
    // A caller that has left asks again.
    let _ = timeout(HANDSHAKE_MAX, bootstrap::send(&mut stream, &reply)).await;
}

/// Closes a connection after its handshake failed. Unread data would make the kernel reset it, and the client could
/// lose the alert that says why.
async fn close(stream: Option<TcpStream>) {
    let Some(mut stream) = stream else { return };
    let mut rest = [0; 1024];
    let ended = async {
        stream.shutdown().await?;
        while stream.read(&mut rest).await? > 0 {}
        Ok::<_, io::Error>(())
    };
    // The client may be gone, or never close its side.
    let _ = timeout(CLOSE_MAX, ended).await;
}

/// Several round trips around the world. A silent client holds a slot that others may wait for.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
/// Running responses may finish on a connection from before a change of the authority.
const REPLACED_LASTS: Duration = Duration::from_secs(300);
/// A host that leaves revokes its own certificates, and needs the response to that call.
const REVOKED_LASTS: Duration = Duration::from_secs(1);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// A few round trips around the world.
const CLOSE_MAX: Duration = Duration::from_secs(1);
/// Requests at the same time on one connection: above what voters forward to the leader, and above the queue and all
/// slots of a node, so that the queue's own bound applies first.
pub const STREAMS_MAX: u32 = 1024;
/// A client makes a system call for each frame. This is what TLS takes in one write.
const FRAME_MAX: u32 = 64 * 1024;
/// What is buffered for one response that the client reads slowly.
const SEND_BUFFER_MAX: usize = 64 * 1024;
/// Clients cancel requests by resets, many at once when their own clients leave. A flood of resets ends the connection.
const RESETS_MAX: usize = 256;
/// A client whose host vanished is noticed, and its requests are cancelled, within twenty seconds.
const PING_EVERY: Duration = Duration::from_secs(10);
const PONG_MAX: Duration = Duration::from_secs(10);
/// If a NAT forgets a connection that only this side can open, the client has no other until this side notices.
const DIALLED_PINGS: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(4));
