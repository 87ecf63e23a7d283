//! Reads the pages of a hosted server once for all edges, which get the result with the load of this node.

use super::Server;
use outbound::probe::Probe;
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::sync::Weak;
use std::time::{Duration, SystemTime};
use stock::hosted::Hosted;
use stock::{Gauges, Listing};
use tokio::time::{Instant, sleep_until};
use types::intent::Dialect;
use types::{Condition, Engine};

#[derive(Default)]
pub(crate) struct Relay(Mutex<Pages>);

#[derive(Default)]
struct Pages {
    /// With its process, and a number that stands for both.
    listing: Option<((Listing, u32), u64)>,
    asked_at: Option<Instant>,
    /// With the time, and the requests that the agent had there then.
    gauges: Option<(Gauges, Instant, u32)>,
}

impl Relay {
    pub(crate) fn note_gauges(&self, gauges: Option<Gauges>, in_flight: u32) {
        self.0.lock().gauges = gauges.map(|gauges| (gauges, Instant::now(), in_flight));
    }

    /// The engine, if its list of models names it.
    pub(crate) fn engine(&self) -> Option<Engine> {
        self.0.lock().listing.as_ref()?.0.0.engine
    }
}

impl Server {
    pub(super) fn for_edges(&self) -> Hosted {
        let (state, in_flight) = (self.state().clone(), self.in_flight.len() as u32);
        let pages = self.relay.0.lock();
        // They have come by another way, or from the agent before this one.
        let foreign = pages.gauges.map_or(0, |(gauges, _, own)| {
            (gauges.running.unwrap_or(0) + gauges.waiting.unwrap_or(0)).saturating_sub(own)
        });
        Hosted {
            state: state.condition.to_string(),
            detail: state.detail,
            listing: pages.listing.as_ref().filter(|((_, starts), _)| *starts == state.starts).map(|it| it.1),
            waiting_ms: pages.asked_at.map_or(0, |at| at.elapsed().as_millis() as u32),
            reading: pages.gauges.and_then(|(gauges, at, _)| gauges.to_reading(at.elapsed())),
            outstanding: foreign + in_flight,
        }
    }
}

/// Returns once the server is gone.
pub(super) async fn keep_listing(server: Weak<Server>) {
    while let Some(server) = server.upgrade() {
        let (began, state) = (Instant::now(), server.state().clone());
        let listing = match state.address.filter(|_| state.condition == Condition::Serving) {
            Some(address) => {
                server.relay.0.lock().asked_at = Some(began);
                list(address).await.map(|listing| (listing, state.starts))
            }
            None => None,
        };
        {
            let mut pages = server.relay.0.lock();
            let known = pages.listing.take().filter(|(known, _)| Some(known) == listing.as_ref());
            (pages.listing, pages.asked_at) = (known.or_else(|| Some((listing?, new_number()))), None);
        }
        drop(server);
        sleep_until(began + LIST_EVERY).await;
    }
}

/// Another agent may have given numbers for the same server before.
fn new_number() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64
}

/// `None` also if it wants a key, which only edges have.
async fn list(address: SocketAddr) -> Option<Listing> {
    let response = Probe::new("/v1/models").send(address).await.ok().filter(|it| it.status().is_success())?;
    Listing::parse(response.body(), Dialect::Auto)
}

/// So an edge learns of a frozen engine as soon as if it asked each second itself.
const LIST_EVERY: Duration = Duration::from_millis(500);
