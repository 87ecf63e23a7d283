//! Serves DNS over TCP (RFC 7766). The handshake proves the client's address, so responses have no rate limit.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use socket2::Type;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tracing::warn;

use super::Shared;
use super::connections::{Admitted, Connection};
use crate::counters::Counts;
use crate::limits::Network;
use crate::response::{Transport, respond};

pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = super::socket(address, Type::STREAM)?;
    // A restart must not wait for old connections to time out.
    socket.set_reuse_address(true)?;
    // Accepted connections inherit it.
    socket.set_tcp_nodelay(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// Cancelling it closes its connections too.
pub(super) async fn accept(listener: TcpListener, shared: Arc<Shared>) {
    let mut tasks = JoinSet::new();
    loop {
        let (mut stream, client) = match listener.accept().await {
            Ok((stream, peer)) => (stream, peer.ip()),
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => continue,
            Err(error) => {
                warn!(%error, "cannot accept a DNS connection");
                tokio::time::sleep(PAUSE_AFTER_ERROR).await;
                continue;
            }
        };
        while tasks.try_join_next().is_some() {}
        let admitted = shared.connections.admit(Network::containing(client));
        if admitted.as_ref().is_none_or(|admitted| admitted.has_evicted) {
            shared.counters.add(&Counts { tcp_rejected: 1, ..Counts::default() });
        }
        let Some(Admitted { connection, .. }) = admitted else { continue };
        let shared = shared.clone();
        tasks.spawn(async move {
            tokio::select! {
                () = converse(&mut stream, client, &connection, &shared) => {}
                () = connection.evicted() => {}
            }
            // Before the stream closes, so that a client that reconnects finds its place free.
            shared.connections.release(connection);
            drop(stream);
        });
    }
}

/// Answers queries in order. Each takes microseconds, so none holds up those behind it.
async fn converse(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    client: IpAddr,
    connection: &Connection,
    shared: &Shared,
) {
    let mut stream = BufReader::with_capacity(QUERY_BYTES_MAX, stream);
    let end = Instant::now() + LIFETIME;
    while Instant::now() < end {
        let exchanged = timeout(EXCHANGE_TIMEOUT, exchange(&mut stream, client, connection, shared)).await;
        if !matches!(exchanged, Ok(Ok(()))) {
            return;
        }
    }
}

async fn exchange(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    client: IpAddr,
    connection: &Connection,
    shared: &Shared,
) -> io::Result<()> {
    let length = usize::from(stream.read_u16().await?);
    if length > QUERY_BYTES_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut query = vec![0; length];
    stream.read_exact(&mut query).await?;
    connection.record_query();
    let mut response = Vec::new();
    let outcome =
        respond(&shared.catalog.load(), &query, client, Transport::Tcp, fastrand::u32(..), &mut response);
    let mut counts = Counts { tcp: 1, ignored: outcome.is_none().into(), ..Counts::default() };
    if let Some(outcome) = outcome {
        counts.record(outcome);
    }
    shared.counters.add(&counts);
    if outcome.is_none() {
        return Err(io::ErrorKind::InvalidData.into());
    }
    stream.write_all(&[&(response.len() as u16).to_be_bytes()[..], &response].concat()).await
}

/// For the wait, the query and its response together, so that sending or reading byte by byte gains nothing.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// After this, the exchange in progress is the last.
const LIFETIME: Duration = Duration::from_secs(120);
/// The longest name with all usual options and padding takes less than 1 KiB.
const QUERY_BYTES_MAX: usize = 4096;
const BACKLOG: i32 = 1024;
/// The usual error is a lack of file descriptors, which an immediate retry does not fix.
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::Limits;

    /// How long the server keeps a connection whose client sends `bytes` every 4 seconds and never reads.
    async fn kept_seconds(bytes: &'static [u8], buffer_bytes: usize) -> u64 {
        let shared = Shared::new(&Limits::default(), Arc::default());
        let client = IpAddr::from([192, 0, 2, 1]);
        let connection = shared.connections.admit(Network::containing(client)).unwrap().connection;
        let (ours, mut theirs) = tokio::io::duplex(buffer_bytes);
        tokio::spawn(async move {
            while theirs.write_all(bytes).await.is_ok() {
                tokio::time::sleep(Duration::from_secs(4)).await;
            }
        });
        let start = Instant::now();
        converse(ours, client, &connection, &shared).await;
        start.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn no_client_keeps_a_connection_for_long() {
        const HEADER: &[u8] = &[0, 12, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        assert_eq!(kept_seconds(&[], 4096).await, 10, "silent");
        assert_eq!(kept_seconds(&[1], 4096).await, 10, "byte by byte");
        assert_eq!(kept_seconds(HEADER, 8).await, 10, "does not read");
        assert_eq!(kept_seconds(HEADER, 4096).await, 120, "busy");
        assert_eq!(kept_seconds(&[0xff, 0xff], 4096).await, 0, "too long");
    }
}
