//! Accepts client connections, bounds their number, and detects the protocol of each.

use super::balancers::Balancers;
use super::client::Client;
use super::round_trips::Distances;
use super::slots::{Owner, Slot, Slots};
use super::socket::{Socket, read_some};
use super::tls::HttpsAcceptor;
use super::tunnels::Tunnels;
use super::{HEAD_DEADLINE, http1, http2, proxy_header};
use crate::base::metrics::Metrics;
use bytes::BytesMut;
use daemon::workers::Workers;
use futures_util::FutureExt;
use pingora_core::protocols::ALPN;
use std::net::{IpAddr, SocketAddr};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Answers requests, with one call for each. All connections share it.
pub(crate) trait Answer: Send + Sync + 'static {
    fn answer(&self, client: &mut Client) -> impl Future<Output = ()> + Send;

    /// What takes the connections of agents that dial out.
    fn tunnels(&self) -> Option<&Tunnels> {
        None
    }
}

/// The state that all client connections share.
pub(crate) struct Listener<A> {
    pub(crate) answerer: A,
    pub(crate) metrics: Arc<Metrics>,
    /// When cancelled, connections finish their current requests and accept no more.
    pub(crate) drain: CancellationToken,
    pub(crate) connections: TaskTracker,
    pub(crate) distances: Arc<Distances>,
    workers: Workers,
    slots: Slots,
    balancers: Balancers,
    /// Connections without requests are closed after this time.
    pub(super) idle: Duration,
    /// Another edge serves the clients of this one after its drain, so they must lose no request.
    pub(crate) has_successor: AtomicBool,
}

impl<A: Answer> Listener<A> {
    pub(crate) fn new(
        answerer: A,
        metrics: Arc<Metrics>,
        drain: CancellationToken,
        balancers: Balancers,
        idle: Duration,
        workers: Workers,
    ) -> Arc<Self> {
        let (connections, slots) = (TaskTracker::new(), Slots::new(metrics.connections.clone()));
        let (distances, has_successor) = Default::default();
        Arc::new(Self {
            answerer,
            metrics,
            drain,
            connections,
            distances,
            workers,
            slots,
            balancers,
            idle,
            has_successor,
        })
    }

    /// How long an HTTP/1.1 connection may be idle during a drain. A request that crosses its closing is lost, so the
    /// client must either use the connection, and be told to close it, or give it up first.
    pub(super) fn idle_in_drain(&self) -> Duration {
        if self.has_successor.load(Relaxed) { CLIENTS_IDLE_MAX } else { ON_ITS_WAY_MAX }
    }

    /// Accepts connections until the drain begins.
    pub(crate) async fn accept(self: Arc<Self>, socket: TcpListener, tls: Option<HttpsAcceptor>) {
        loop {
            let accepted = tokio::select! {
                biased;
                () = self.drain.cancelled() => return,
                accepted = socket.accept() => accepted,
            };
            let Ok((stream, from)) = accepted else {
                // Usually there are too many open files. A pause lets some of them close.
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            // A socket for both families reports IPv4 addresses as IPv6 ones.
            let from = SocketAddr::new(from.ip().to_canonical(), from.port());
            let is_balancer = self.balancers.sends_proxy_header(from.ip());
            let owner = if is_balancer { Owner::Unnamed } else { self.owner(from.ip()) };
            let Some(mut slot) = self.slots.take(owner) else {
                self.refuse(from.ip());
                continue;
            };
            // Behind a proxy, the handshake was with the proxy.
            if matches!(owner, Owner::Address(_)) {
                self.distances.measure(&stream, from.ip());
            }
            // Removes the socket from this thread's runtime, so that another one can take it.
            let Ok(stream) = stream.into_std() else { continue };
            let (listener, tls, assignment) = (self.clone(), tls.clone(), self.workers.assign());
            let runtime = assignment.runtime().clone();
            let connection = async move {
                let Ok(mut stream) = TcpStream::from_std(stream) else { return };
                let client = if is_balancer {
                    listener.client_behind(from, &mut stream, &mut slot).await
                } else {
                    Some(from)
                };
                let Some(client) = client else { return };
                if let Some(tunnels) = listener.answerer.tunnels()
                    && tunnels.is_from_agent(&stream, HEAD_DEADLINE).await
                {
                    return Box::pin(tunnels.adopt(stream)).await;
                }
                // If the connection broke, there is no one left to answer.
                let _ = listener.serve(Socket::new(stream, client), tls).await;
                drop((slot, assignment));
            };
            self.connections.spawn_on(connection, &runtime);
        }
    }

    fn owner(&self, address: IpAddr) -> Owner {
        if self.balancers.forwards(address) { Owner::Shared } else { Owner::Address(address) }
    }

    /// Returns the client's address from the PROXY header, or the load balancer's own if the header has none. `None`
    /// means that the connection must end.
    async fn client_behind(
        &self,
        balancer: SocketAddr,
        stream: &mut TcpStream,
        slot: &mut Slot,
    ) -> Option<SocketAddr> {
        let client = match proxy_header::read(stream).await {
            Ok(client) => client.unwrap_or(balancer),
            Err(error) => {
                if let Some(reason) = error.reason() {
                    self.metrics.proxy_headers_refused.with_label_values(&[reason]).inc();
                }
                return None;
            }
        };
        if !slot.name(self.owner(client.ip())) {
            self.refuse(client.ip());
            return None;
        }
        Some(client)
    }

    /// The client only sees a reset, like that of a broken network, so the first one is logged.
    fn refuse(&self, from: IpAddr) {
        let refused = &self.metrics.connections_refused;
        if refused.get() == 0 {
            tracing::warn!(
                %from,
                "rejecting connections: this address or the edge has as many as it may. If it is a load balancer, \
                 name it in the configuration. Further ones are only counted, in rhumb_edge_connections_refused_total"
            );
        }
        refused.inc();
    }

    /// Returns `None` if the connection broke before its first request.
    async fn serve(self: &Arc<Self>, socket: Socket, tls: Option<HttpsAcceptor>) -> Option<()> {
        let Some(tls) = tls else {
            let mut socket = socket;
            let mut ahead = BytesMut::new();
            let speaks_h2 = tokio::time::timeout(HEAD_DEADLINE, is_h2_preface(&mut socket, &mut ahead));
            if speaks_h2.await.ok()?? {
                socket.put_back(ahead);
                Box::pin(http2::serve(self, Box::new(socket))).await;
            } else {
                http1::serve(self, Box::new(socket), ahead).await;
            }
            return Some(());
        };
        let stream = tokio::time::timeout(HEAD_DEADLINE, Box::pin(tls.accept(socket))).await.ok()??;
        if stream.selected_alpn_proto() == Some(ALPN::H2) {
            Box::pin(http2::serve(self, stream)).await;
        } else {
            http1::serve(self, stream, BytesMut::new()).await;
        }
        Some(())
    }

    /// Answers one request. Returns false if the connection must end, because the response may be incomplete.
    pub(super) async fn answer(&self, client: &mut Client) -> bool {
        client.find_address(&self.balancers);
        let _in_flight = self.metrics.requests_in_flight.guard();
        // The future is on the heap, so that a connection uses this memory only while it has a request.
        let answered = AssertUnwindSafe(Box::pin(self.answerer.answer(client))).catch_unwind().await;
        if answered.is_err() {
            self.metrics.panics.inc();
            tracing::error!("a request panicked; other requests are not affected");
            Box::pin(client.refuse_after_panic()).await;
        }
        client.is_reusable()
    }
}

/// Whether the connection begins with the HTTP/2 preface. All bytes that were read stay in `ahead`.
async fn is_h2_preface(socket: &mut Socket, ahead: &mut BytesMut) -> Option<bool> {
    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    loop {
        if read_some(socket, ahead).await.ok()? == 0 {
            return None;
        }
        let seen = ahead.len().min(PREFACE.len());
        if ahead[..seen] != PREFACE[..seen] {
            return Some(false);
        }
        if seen == PREFACE.len() {
            return Some(true);
        }
    }
}

const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// OpenAI's SDKs keep an idle connection for 5 s in Python, and for 4 s in Node.js.
const CLIENTS_IDLE_MAX: Duration = Duration::from_secs(6);
/// Enough for a request that has already been sent.
const ON_ITS_WAY_MAX: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncWriteExt;

    struct Silent;

    impl Answer for Silent {
        async fn answer(&self, _client: &mut Client) {}
    }

    #[tokio::test]
    async fn connection_counts_for_the_client_in_its_proxy_header() {
        let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let edge = socket.local_addr().unwrap();
        let (balancer, client) = (edge.ip(), IpAddr::from([203, 0, 113, 7]));
        let drain = CancellationToken::new();
        let (workers, _threads) = Workers::start("edge", 2, || ()).unwrap();
        let metrics = Arc::new(Metrics::new(&[]));
        let balancers =
            Balancers { proxy_protocol: vec!["127.0.0.0/8".parse().unwrap()], ..Balancers::default() };
        let listener = Listener::new(Silent, metrics, drain.clone(), balancers, HEAD_DEADLINE, workers);
        let accepting = tokio::spawn(listener.clone().accept(socket, None));
        let header = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\x00\x0c\xcb\x00\x71\x07\xc0\x00\x02\x01\x12\x34\x01\xbb";
        let mut connection = TcpStream::connect(edge).await.unwrap();
        connection.write_all(header).await.unwrap();
        let until_held = async |count| {
            while listener.slots.held_by(client) != count {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(HEAD_DEADLINE, until_held(1)).await.expect("counts soon");
        assert_eq!(listener.slots.held_by(balancer), 0);
        drop(connection);
        tokio::time::timeout(HEAD_DEADLINE, until_held(0)).await.expect("given back soon");
        drain.cancel();
        accepting.await.unwrap();
    }
}
