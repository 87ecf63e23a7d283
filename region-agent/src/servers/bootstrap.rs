//! Lets other hosts reach the bootstrap server of a prefill replica. SGLang opens it beside its API, on loopback.

use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// Passes connections to `public` on to the `engine`, for as long as it is polled.
pub(crate) async fn relay(public: SocketAddr, engine: SocketAddr) -> ! {
    let mut connections = JoinSet::new();
    loop {
        // The agent before this one has the port until it exits.
        if let Ok(listener) = TcpListener::bind(public).await {
            while let Ok((mut peer, _)) = listener.accept().await {
                while connections.try_join_next().is_some() {}
                if connections.len() < CONNECTIONS_MAX {
                    connections.spawn(timeout(CONNECTION_MAX, async move {
                        copy_bidirectional(&mut peer, &mut TcpStream::connect(engine).await?).await
                    }));
                }
            }
        }
        sleep(BIND_AGAIN_AFTER).await;
    }
}

/// Each rank of each decode replica has one at most.
const CONNECTIONS_MAX: usize = 1024;
/// They carry a few small requests, and are opened again when needed.
const CONNECTION_MAX: Duration = Duration::from_secs(600);
const BIND_AGAIN_AFTER: Duration = Duration::from_millis(250);
