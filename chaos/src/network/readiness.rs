//! Checks whether edges accept requests.

use outbound::probe::{Probe, ProbeError};
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The last response of one edge. The checks do not cross links, because a real network knows the state of its own
/// sites.
#[derive(Clone, Default)]
pub(super) struct Readiness(Arc<Mutex<Option<Instant>>>);

impl Readiness {
    /// True if the edge was ready within the last second.
    pub(super) fn is_ready(&self) -> bool {
        let ready_at = *self.0.lock();
        ready_at.is_some_and(|at| at.elapsed() < HOLDS || daemon::sabotage::is_off("health-checks"))
    }

    /// Checks the edge again and again, forever.
    pub(super) async fn follow(self, admin: SocketAddr) {
        loop {
            let checked = Instant::now();
            match (Probe { timeout: RESPONSE_TIMEOUT, ..Probe::new("/readyz") }).send(admin).await {
                Ok(response) if response.status() == 200 => *self.0.lock() = Some(checked),
                // A slow edge was ready a moment ago.
                Err(ProbeError::Timeout(..)) => {}
                Ok(_) | Err(_) => *self.0.lock() = None,
            }
            sleep(PAUSE).await;
        }
    }
}

const HOLDS: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(200);
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);
