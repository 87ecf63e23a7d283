//! Follows the host name of a server.
//!
//! A connection that is in steady use never closes, so it would stay with an old address for as long as that answers.
//! The name is looked up again in the background, and connections to an address that it has lost get no further request.
//! The others stay open, which saves their TLS handshakes, and keeps a server in use while the resolver is down.

use parking_lot::{Mutex, MutexGuard};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

#[derive(Default)]
pub(super) struct Lookups(Mutex<State>);

#[derive(Default)]
struct State {
    /// When the latest lookup began.
    began: Option<Instant>,
    /// The resolver may hang, and each lookup takes a thread.
    is_running: bool,
    /// The last response, and when it was asked for.
    resolved: Option<(Vec<IpAddr>, Instant)>,
}

impl Lookups {
    /// Starts a lookup if one is due. Probes call this each second, also if there are no requests.
    pub(super) fn refresh(self: &Arc<Self>, host: &str) {
        let began = Instant::now();
        if !self.state().begin(began) {
            return;
        }
        let (lookups, host) = (self.clone(), host.to_owned());
        tokio::spawn(async move {
            let found = tokio::net::lookup_host((host, 0)).await.into_iter().flatten();
            lookups.state().end(found.map(|address| address.ip()).collect(), began);
        });
    }

    /// Whether the name has lost the address to which a connection was `opened`.
    pub(super) fn has_moved(&self, address: IpAddr, opened: Instant) -> bool {
        self.state().has_moved(address, opened)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl State {
    fn begin(&mut self, now: Instant) -> bool {
        let is_due = !self.is_running && self.began.is_none_or(|began| now >= began + INTERVAL);
        if is_due {
            (self.began, self.is_running) = (Some(now), true);
        }
        is_due
    }

    fn end(&mut self, addresses: Vec<IpAddr>, began: Instant) {
        self.is_running = false;
        if !addresses.is_empty() {
            self.resolved = Some((addresses, began));
        }
    }

    fn has_moved(&self, address: IpAddr, opened: Instant) -> bool {
        // A younger connection has asked the resolver itself.
        self.resolved
            .as_ref()
            .is_some_and(|(addresses, asked)| opened < *asked && !addresses.contains(&address))
    }
}

/// The resolver of the host has the cache, and knows how long a record is valid.
const INTERVAL: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_response_without_its_address_retires_a_connection() {
        let [old, new] = [2, 3].map(|last| IpAddr::from([127, 0, 0, last]));
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut state = State::default();
        for (second, resolved, has_moved) in
            [(5, &[][..], false), (10, &[new, old], false), (15, &[new], true), (20, &[], true)]
        {
            assert!(state.begin(at(second)) && !state.begin(at(second + 60)), "one lookup at a time");
            state.end(resolved.to_vec(), at(second));
            assert!(!state.begin(at(second + 4)));
            assert_eq!(state.has_moved(old, at(0)), has_moved, "{second}");
        }
        assert!(!state.has_moved(new, at(0)) && !state.has_moved(old, at(16)));
    }
}
