//! Checks whether edges accept requests.

use parking_lot::Mutex;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

/// The last answer of one edge. The checks do not cross links, because a real network knows the state of its own
/// sites.
#[derive(Clone, Default)]
pub(super) struct Readiness(Arc<Mutex<Option<Instant>>>);

impl Readiness {
    /// True if the edge was ready within the last second.
    pub(super) fn is_ready(&self) -> bool {
        let ready_at = *self.0.lock();
        ready_at.is_some_and(|at| at.elapsed() < HOLDS)
    }

    /// Checks the edge again and again, forever.
    pub(super) async fn follow(self, admin: SocketAddr) {
        loop {
            let checked = Instant::now();
            let ready_at = match timeout(ANSWER_MAX, is_ready(admin)).await {
                Ok(Ok(true)) => Some(Some(checked)),
                // An edge that refuses or says no is not ready. A slow one was ready a moment ago.
                Ok(Ok(false) | Err(_)) => Some(None),
                Err(_) => None,
            };
            if let Some(ready_at) = ready_at {
                *self.0.lock() = ready_at;
            }
            sleep(PAUSE).await;
        }
    }
}

async fn is_ready(admin: SocketAddr) -> io::Result<bool> {
    let mut stream = TcpStream::connect(admin).await?;
    let request = format!("GET /readyz HTTP/1.1\r\nhost: {admin}\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut status = [0; STATUS.len()];
    stream.read_exact(&mut status).await?;
    Ok(&status == STATUS)
}

const STATUS: &[u8; 12] = b"HTTP/1.1 200";
const HOLDS: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(200);
const ANSWER_MAX: Duration = Duration::from_millis(500);
