//! Accepts connections on the admin port. A load balancer that uses the PROXY protocol sends its header before health
//! checks too.

use super::balancers::Balancers;
use super::{HEAD_DEADLINE, proxy_header};
use axum::serve::Listener;
use std::net::SocketAddr;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

pub(crate) struct AdminPort {
    socket: TcpListener,
    balancers: Balancers,
    /// Connections of balancers whose first bytes have not arrived.
    waiting: JoinSet<Option<(TcpStream, SocketAddr)>>,
}

impl AdminPort {
    pub(crate) fn new(socket: TcpListener, balancers: Balancers) -> Self {
        Self { socket, balancers, waiting: JoinSet::new() }
    }
}

impl Listener for AdminPort {
    type Io = TcpStream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (TcpStream, SocketAddr) {
        loop {
            tokio::select! {
                Some(ended) = self.waiting.join_next() => {
                    if let Ok(Some(ready)) = ended {
                        return ready;
                    }
                }
                (stream, from) = Listener::accept(&mut self.socket) => {
                    if !self.balancers.sends_proxy_header(from.ip().to_canonical()) {
                        return (stream, from);
                    }
                    if self.waiting.len() < WAITING_MAX {
                        self.waiting.spawn(async move { Some((without_header(stream).await?, from)) });
                    }
                }
            }
        }
    }

    fn local_addr(&self) -> std::io::Result<SocketAddr> {
        self.socket.local_addr()
    }
}

/// The header is optional here, because Prometheus may be in the same network as the balancers.
async fn without_header(mut stream: TcpStream) -> Option<TcpStream> {
    let mut first = [0; 2];
    timeout(HEAD_DEADLINE, stream.peek(&mut first)).await.ok()?.ok()?;
    if matches!(&first, [b'\r', _] | b"PR") {
        proxy_header::read(&mut stream).await.ok()?;
    }
    Some(stream)
}

const WAITING_MAX: usize = 256;
