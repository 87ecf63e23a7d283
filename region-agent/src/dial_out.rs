//! Opens the connections to edges from this side, for a host that accepts none. After a greeting, each is served like
//! one that the edge has opened. `edge/src/base/network/tunnels.rs` has the protocol.
//!
//! Voters say where the edges are. The list is kept on disk, so that the agent serves without them.

use crate::node::Node;
use client::Dialer;
use client::addresses::random;
use disk::{Readers, write_atomically};
use identity::server::Server;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};
use tracing::{info, warn};
use types::header::DIAL_OUT;
use types::{Backoff, HostPort};

pub(crate) struct DialOut {
    pub(crate) server: Arc<Server>,
    pub(crate) node: Arc<Node>,
    pub(crate) dialer: Dialer,
    /// Has the connections, which outlast the dialling.
    pub(crate) tasks: TaskTracker,
    pub(crate) stop: CancellationToken,
}

/// The edges of the last run.
pub(crate) fn saved(data: &Path) -> Vec<HostPort> {
    let text = std::fs::read_to_string(data.join(FILE)).unwrap_or_default();
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

impl DialOut {
    /// Keeps connections to these edges, until it is dropped.
    pub(crate) async fn run(self, mut edges: watch::Receiver<Vec<HostPort>>, data: PathBuf) {
        let (shared, mut dialling) = (Arc::new(self), BTreeMap::new());
        loop {
            let wanted = edges.borrow_and_update().clone();
            dialling.retain(|edge, _| wanted.contains(edge));
            for edge in &wanted {
                let start = || AbortOnDropHandle::new(tokio::spawn(shared.clone().keep_all(edge.clone())));
                dialling.entry(edge.clone()).or_insert_with(start);
            }
            let data = data.clone();
            let save = move || {
                if saved(&data) == wanted {
                    Ok(())
                } else {
                    write_atomically(
                        &data.join(FILE),
                        String::from_iter(wanted.iter().map(|it| format!("{it}\n"))),
                        Readers::Owner,
                    )
                }
            };
            if let Ok(Err(error)) = tokio::task::spawn_blocking(save).await {
                warn!(%error, "cannot save the list of edges; a restart without a voter begins with the one before");
            }
            if edges.changed().await.is_err() {
                return;
            }
        }
    }

    /// The first connection tells how many the edge wants.
    async fn keep_all(self: Arc<Self>, edge: HostPort) {
        let wanted = watch::Sender::new(1);
        futures_util::future::join_all((0..CONNECTIONS_MAX).map(|number| self.keep(&edge, number, &wanted)))
            .await;
    }

    async fn keep(&self, edge: &HostPort, number: u8, wanted: &watch::Sender<u8>) {
        let mut failures = 0;
        loop {
            // The sender is in view.
            let _ = wanted.subscribe().wait_for(|wanted| number < *wanted).await.map(drop);
            match timeout(GREETING_MAX, self.greet(edge, number))
                .await
                .unwrap_or(Err(io::ErrorKind::TimedOut.into()))
            {
                Ok((stream, count)) => {
                    wanted.send_replace(count);
                    if number == 0 && failures > WARN_AFTER {
                        info!(%edge, "connected to an edge again");
                    }
                    if self.serve(stream).await {
                        failures = 0;
                    }
                }
                Err(error) if number == 0 && failures == WARN_AFTER => {
                    warn!(%edge, %error, "cannot connect to an edge");
                }
                Err(_) => {}
            }
            sleep(PAUSES.jittered(failures, random())).await;
            failures = failures.saturating_add(1);
        }
    }

    async fn greet(&self, edge: &HostPort, number: u8) -> io::Result<(TcpStream, u8)> {
        let (mut stream, name) =
            (self.dialer.open(edge).await?, self.dialer.identity().current().name().host_name());
        stream.write_all(format!("{DIAL_OUT}{name} {number}\n").as_bytes()).await?;
        match stream.read_u8().await {
            Ok(count @ 1..=CONNECTIONS_MAX) => Ok((stream, count)),
            _ => Err(io::Error::other("it does not know this node yet, or runs an older release")),
        }
    }

    /// Returns when the connection has ended, or another is needed in its place; true unless it has
    /// failed right away.
    async fn serve(&self, stream: TcpStream) -> bool {
        let (redial, began) = (CancellationToken::new(), Instant::now());
        let serving = self.server.spawn(&self.tasks, stream, Some(redial.clone()), &self.node, &self.stop);
        redial.run_until_cancelled(serving).await.is_none() || began.elapsed() > PAUSES.max
    }
}

/// In the data directory.
const FILE: &str = "edges";
/// An edge has at most this many workers. The number is below the type of a TLS alert, which other servers would send.
const CONNECTIONS_MAX: u8 = 16;
const GREETING_MAX: Duration = Duration::from_secs(3);
/// Requests for this node fail over until it is connected again.
const PAUSES: Backoff = Backoff { first: Duration::from_millis(20), max: Duration::from_secs(2) };
const WARN_AFTER: u32 = 10;
