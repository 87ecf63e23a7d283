//! Measures how far clients are from this edge, so that name servers can correct their map.

use parking_lot::Mutex;
use pingora_core::protocols::l4::ext::get_tcp_info;
use std::collections::HashMap;
use std::net::IpAddr;
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};
use tokio::net::TcpStream;
use types::Network;
use types::admin::dns::RoundTrips;

/// For each network, its shortest round trip in microseconds, and when that was measured.
#[derive(Debug, Default)]
pub(crate) struct Distances(Mutex<HashMap<Network, (u32, Instant)>>);

impl Distances {
    /// The kernel has timed the handshake of a connection that was just accepted.
    pub(super) fn measure(&self, stream: &TcpStream, client: IpAddr) {
        // It is 0 if the handshake had to be repeated.
        if let Some(info) = get_tcp_info(stream.as_raw_fd()).ok().filter(|info| info.tcpi_rtt > 0) {
            self.record(Network::around(client), info.tcpi_rtt, Instant::now());
        }
    }

    fn record(&self, network: Network, us: u32, now: Instant) {
        let mut known = self.0.lock();
        let is_better = match known.get(&network) {
            // Queues only ever add to a round trip, but a route may change.
            Some((least, at)) => us < *least || now.duration_since(*at) > REPLACED_AFTER,
            None => known.len() < NETWORKS_MAX,
        };
        if is_better {
            known.insert(network, (us, now));
        }
    }

    /// Also makes room for new networks.
    pub(crate) fn report(&self, now: Instant) -> RoundTrips {
        let mut known = self.0.lock();
        let kept = if known.len() < NETWORKS_MAX { FORGOTTEN_AFTER } else { REPLACED_AFTER };
        known.retain(|_, (_, at)| now.duration_since(*at) <= kept);
        let copy = Vec::from_iter(known.iter().map(|(network, (us, _))| (*network, *us)));
        drop(known);
        copy.into_iter().collect()
    }
}

/// The report is then at most 700 kB.
const NETWORKS_MAX: usize = 20_000;
const REPLACED_AFTER: Duration = Duration::from_secs(3_600);
/// This is also how often a client that the map has wrong is sent here again on trial.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(7 * 86_400);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shortest_recent_round_trip_of_a_bounded_number_of_networks_is_kept() {
        let (distances, began) = (Distances::default(), Instant::now());
        let network = |number: usize| Network::around(IpAddr::from(((number as u32) << 8).to_be_bytes()));
        [900, 300, 700].into_iter().for_each(|us| distances.record(network(0), us, began));
        assert_eq!(distances.report(began)[&network(0)], 300);
        (1..=NETWORKS_MAX).for_each(|number| distances.record(network(number), 1, began));
        assert_eq!(distances.report(began).len(), NETWORKS_MAX);
        let later = began + 2 * REPLACED_AFTER;
        distances.record(network(0), 800, later);
        assert_eq!(distances.report(later), [(network(0), 800)].into());
    }
}
