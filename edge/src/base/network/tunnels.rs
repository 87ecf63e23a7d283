//! Holds the connections of agents that dial out. They come to the port for clients, one for each worker, or fewer
//! if there are hundreds of such agents.
//!
//! ```text
//! agent                                      edge
//!   |-- DIAL_OUT, server name, number, LF -->|
//!   |<-- one byte: how many it wants --------|  0: its routing table has no such agent
//!   |<== TLS and HTTP/2, as if it had dialled|
//! ```
//!
//! The greeting proves nothing, so a connection takes the place of another only after its handshake. One that
//! fills up is replaced too, and ends with its last stream.

use super::agents::{CONNECT_WITH_TLS_MAX, Window, handshake};
use super::upstream::Cause;
use arc_swap::ArcSwap;
use daemon::workers::{self, Workers};
use identity::server::STREAMS_MAX;
use parking_lot::Mutex;
use pingora_core::connectors::http::v2::ConnectionRef;
use pingora_core::protocols::http::v2::client::Http2Session;
use pingora_http::RequestHeader;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use types::header::{DIAL_OUT, REDIAL_PATH};

pub(crate) struct Tunnels {
    /// By server name.
    agents: ArcSwap<HashMap<String, Arc<Tunnel>>>,
    tls: TlsConnector,
    workers: Workers,
}

struct Tunnel {
    by_worker: Box<[Mutex<Option<ConnectionRef>>]>,
    /// For each of them, whether the agent has been asked for another because it is nearly full.
    is_filling: Box<[AtomicBool]>,
    arrived: Notify,
}

impl Tunnels {
    pub(super) fn new(tls: TlsConnector, workers: Workers) -> Self {
        Self { agents: ArcSwap::default(), tls, workers }
    }

    pub(super) fn expect<'a>(&self, names: impl Iterator<Item = &'a String>) {
        let before = self.agents.load();
        let new = || Tunnel {
            by_worker: (0..self.workers.count()).map(|_| Mutex::default()).collect(),
            is_filling: (0..self.workers.count()).map(|_| AtomicBool::new(false)).collect(),
            arrived: Notify::new(),
        };
        let tunnel =
            |name: &String| (name.clone(), before.get(name).cloned().unwrap_or_else(|| Arc::new(new())));
        self.agents.store(Arc::new(names.map(tunnel).collect()));
    }

    /// Waits for the first byte of a connection, but only in a cluster with such agents.
    pub(super) async fn is_from_agent(&self, stream: &TcpStream, within: Duration) -> bool {
        let mut first = [0];
        !self.agents.load().is_empty()
            && matches!(timeout(within, stream.peek(&mut first)).await, Ok(Ok(1)))
            && DIAL_OUT.as_bytes().starts_with(&first)
    }

    /// Returns when the agent has proven its name, or has failed to.
    pub(super) async fn adopt(&self, stream: TcpStream) {
        if let Ok(Err(error)) = timeout(2 * CONNECT_WITH_TLS_MAX, self.greet(stream)).await {
            tracing::debug!(%error, "connection of an agent rejected");
        }
    }

    async fn greet(&self, mut stream: TcpStream) -> Result<(), Cause> {
        let mut line = Vec::new();
        while !line.ends_with(b"\n") {
            if line.len() >= GREETING_BYTES_MAX || stream.read_buf(&mut line).await? == 0 {
                return Err("the greeting has no end".into());
            }
        }
        let words =
            str::from_utf8(&line)?.strip_prefix(DIAL_OUT).and_then(|rest| rest.trim_end().split_once(' '));
        let (name, number) = words.ok_or("the greeting is malformed")?;
        let (name, number, agents) = (name.to_owned(), number.parse::<u8>()?, self.agents.load_full());
        let index = (Workers::turn_of(&name) + usize::from(number)) % self.workers.count();
        let tunnel = agents.get(&name).cloned();
        stream.write_u8(tunnel.as_ref().map_or(0, |_| wanted(agents.len(), self.workers.count()))).await?;
        let (tunnel, stream, tls) =
            (tunnel.ok_or("no such agent dials out")?, stream.into_std()?, self.tls.clone());
        let on_its_worker = self.workers.by_turn(index).spawn(async move {
            let shaken =
                handshake(&tls, TcpStream::from_std(stream)?, &name, STREAMS_MAX as usize, Window::Narrow);
            let connection = timeout(CONNECT_WITH_TLS_MAX, shaken).await??;
            *tunnel.by_worker[index].lock() = Some(connection);
            tunnel.is_filling[index].store(false, Relaxed);
            tunnel.arrived.notify_waiters();
            Ok(())
        });
        on_its_worker.await?
    }

    /// Prefers the connection of this worker. Waits briefly if there is none, as after a handover of either side.
    pub(super) async fn open(&self, server_name: &str) -> Result<Http2Session, Cause> {
        let tunnel = self.agents.load().get(server_name).cloned().ok_or(NOT_CONNECTED)?;
        let deadline = tokio::time::Instant::now() + ARRIVES_WITHIN;
        loop {
            let arrived = tunnel.arrived.notified();
            let own = workers::index();
            for index in (own..tunnel.by_worker.len()).chain(0..own) {
                let connection = tunnel.by_worker[index].lock().clone().filter(|it| it.can_accept_streams(1));
                let Some(connection) = connection else { continue };
                if !connection.can_accept_streams(SPARE_STREAMS)
                    && !tunnel.is_filling[index].swap(true, Relaxed)
                {
                    let asked = ask_to_redial(connection.clone(), server_name.to_owned());
                    let tunnel = tunnel.clone();
                    tokio::spawn(async move {
                        if !matches!(timeout(CONNECT_WITH_TLS_MAX, asked).await, Ok(Ok(()))) {
                            tunnel.is_filling[index].store(false, Relaxed);
                        }
                    });
                }
                // The last stream is kept for that request.
                if connection.can_accept_streams(2)
                    && let Ok(Some(session)) = connection.spawn_stream().await
                {
                    return Ok(session);
                }
            }
            tokio::time::timeout_at(deadline, arrived).await.map_err(|_| NOT_CONNECTED)?;
            super::stopwatch::restart();
        }
    }

    /// Asks all agents for new connections. Unless `keeps_using`, no further stream is opened on the present ones.
    pub(crate) fn redial(&self, keeps_using: bool) {
        for (name, tunnel) in self.agents.load().iter() {
            for (index, place) in tunnel.by_worker.iter().enumerate() {
                let connection = if keeps_using { place.lock().clone() } else { place.lock().take() };
                let Some(connection) = connection else { continue };
                let asked = ask_to_redial(connection, name.clone());
                // If the connection has ended, the agent dials again anyway.
                self.workers.by_turn(index).spawn(async { timeout(CONNECT_WITH_TLS_MAX, asked).await });
            }
        }
    }
}

/// How many connections each agent should keep. Each costs memory and pings, also while it is unused.
fn wanted(agents: usize, workers: usize) -> u8 {
    (CONNECTIONS_WANTED / agents).clamp(1, workers) as u8
}

async fn ask_to_redial(connection: ConnectionRef, server_name: String) -> Result<(), Cause> {
    let Some(mut session) = connection.spawn_stream().await? else { return Ok(()) };
    let mut head = RequestHeader::build_no_case("POST", REDIAL_PATH.as_bytes(), None)?;
    head.insert_header("host", server_name)?;
    session.write_request_header(Box::new(head), true)?;
    Ok(session.read_response_header().await?)
}

/// For all agents together. Beyond it, requests share the connection of another worker, which costs some CPU time.
const CONNECTIONS_WANTED: usize = 4_096;
/// For the requests that arrive while the next connection is made.
const SPARE_STREAMS: usize = STREAMS_MAX as usize / 4;
const NOT_CONNECTED: &str = "its agent dials out, and has no connection to this edge";
/// Four round trips across a continent, and the pause before the agent dials again.
const ARRIVES_WITHIN: Duration = Duration::from_secs(1);
const GREETING_BYTES_MAX: usize = 300;

#[cfg(test)]
mod tests {
    #[test]
    fn connections_are_shared_once_there_are_many_agents() {
        assert_eq!([1, 256, 1_000, 10_000].map(|agents| super::wanted(agents, 16)), [16, 16, 4, 1]);
    }
}
