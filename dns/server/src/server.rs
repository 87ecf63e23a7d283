//! Sockets, and the threads and tasks that serve them.

mod batch;
mod connections;
mod rate;
mod tcp;
mod udp;

use std::io;
use std::net::{Shutdown, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use arc_swap::ArcSwap;
use socket2::{Domain, Socket, Type};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use self::connections::Connections;
use self::rate::RateLimiter;
use crate::catalog::Catalog;
use crate::counters::Counters;
use crate::limits::Limits;

/// Dropping it stops it too, without waiting for its sockets to close.
pub struct Server {
    addresses: Vec<SocketAddr>,
    shared: Arc<Shared>,
    udp: Vec<(Arc<Socket>, JoinHandle<()>)>,
    tcp: JoinSet<()>,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot listen for DNS over {protocol} on {address}")]
pub struct ListenError {
    pub address: SocketAddr,
    pub protocol: &'static str,
    pub source: io::Error,
}

struct Shared {
    catalog: Arc<ArcSwap<Catalog>>,
    counters: Arc<Counters>,
    rate: RateLimiter,
    connections: Connections,
    is_stopping: AtomicBool,
}

impl Server {
    /// Starts `threads` threads for UDP on each address, and serves TCP on the current tokio runtime.
    pub fn start(
        addresses: &[SocketAddr],
        threads: usize,
        limits: Limits,
        catalog: Arc<ArcSwap<Catalog>>,
    ) -> Result<Self, ListenError> {
        let bound: Vec<_> =
            addresses.iter().map(|address| bind(*address, threads)).collect::<Result<_, _>>()?;
        let shared = Arc::new(Shared::new(&limits, catalog));
        let mut server = Self { addresses: Vec::new(), shared, udp: Vec::new(), tcp: JoinSet::new() };
        for Bound { address, listener, sockets } in bound {
            server.addresses.push(address);
            server.tcp.spawn(tcp::accept(listener, server.shared.clone()));
            for socket in sockets {
                server.spawn_udp(socket).map_err(|source| ListenError {
                    address,
                    protocol: "UDP",
                    source,
                })?;
            }
        }
        Ok(server)
    }

    /// In the order given, with the ports that the system has chosen for port 0.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    pub fn counters(&self) -> Arc<Counters> {
        self.shared.counters.clone()
    }

    /// Returns once the addresses are free. Open connections are closed; resolvers retry.
    pub async fn stop(mut self) {
        self.stop_udp();
        self.tcp.shutdown().await;
        let udp = std::mem::take(&mut self.udp);
        // A thread that has panicked has already reported it.
        let join = move || udp.into_iter().for_each(|(_, thread)| drop(thread.join()));
        let _ = tokio::task::spawn_blocking(join).await;
    }

    fn spawn_udp(&mut self, socket: Socket) -> io::Result<()> {
        let socket = Arc::new(socket);
        let (served, shared) = (socket.clone(), self.shared.clone());
        let thread = std::thread::Builder::new().name("dns-udp".into());
        self.udp.push((socket, thread.spawn(move || udp::serve(&served, &shared))?));
        Ok(())
    }

    fn stop_udp(&self) {
        self.shared.is_stopping.store(true, Ordering::Release);
        for (socket, _) in &self.udp {
            // Linux reports that the socket is not connected, but still wakes the thread that waits on it.
            let _ = socket.shutdown(Shutdown::Read);
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop_udp();
    }
}

impl Shared {
    fn new(limits: &Limits, catalog: Arc<ArcSwap<Catalog>>) -> Self {
        Self {
            catalog,
            counters: Arc::default(),
            rate: RateLimiter::new(limits),
            connections: Connections::new(limits),
            is_stopping: AtomicBool::new(false),
        }
    }
}

struct Bound {
    address: SocketAddr,
    listener: TcpListener,
    sockets: Vec<Socket>,
}

fn bind(address: SocketAddr, threads: usize) -> Result<Bound, ListenError> {
    // A port that the system chooses for TCP may be taken for UDP.
    let retries = if address.port() == 0 { PORT_RETRIES } else { 0 };
    for _ in 0..retries {
        match bind_once(address, threads) {
            Err(error) if error.source.kind() == io::ErrorKind::AddrInUse => {}
            result => return result,
        }
    }
    bind_once(address, threads)
}

/// TCP comes first and does not share its port. So a second server fails before it can take any UDP queries.
fn bind_once(address: SocketAddr, threads: usize) -> Result<Bound, ListenError> {
    let failed = |protocol| move |source| ListenError { address, protocol, source };
    let listener = tcp::listen(address).map_err(failed("TCP"))?;
    let address = listener.local_addr().map_err(failed("TCP"))?;
    let sockets: io::Result<_> = (0..threads.max(1)).map(|_| udp::bind(address)).collect();
    Ok(Bound { address, listener, sockets: sockets.map_err(failed("UDP"))? })
}

fn socket(address: SocketAddr, kind: Type) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), kind, None)?;
    if address.is_ipv6() {
        // So that `0.0.0.0` and `::` can both be bound.
        socket.set_only_v6(true)?;
    }
    Ok(socket)
}

const PORT_RETRIES: usize = 16;
