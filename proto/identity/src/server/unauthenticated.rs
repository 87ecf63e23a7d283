//! Bounds the connections that have not authenticated yet, and the TLS handshakes among them.
//!
//! The bounds also apply per host: a host that opens connections and stays silent uses up its own share and leaves
//! the other hosts theirs.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

pub struct Unauthenticated {
    hosts: Mutex<HashMap<IpAddr, Host>>,
    handshakes: Semaphore,
    handshakes_per_host: usize,
}

struct Host {
    connections: usize,
    handshakes: Arc<Semaphore>,
}

/// One connection that has not authenticated yet. It counts until this is dropped.
#[must_use = "a connection without it is not counted"]
pub struct Slot<'a> {
    all: &'a Unauthenticated,
    host: IpAddr,
    handshakes: Arc<Semaphore>,
}

/// Permission to do a TLS handshake, until it is dropped.
#[must_use]
pub struct Handshake<'a> {
    _of_host: OwnedSemaphorePermit,
    _of_all: SemaphorePermit<'a>,
}

impl Unauthenticated {
    pub fn new(handshakes: usize, handshakes_per_host: usize) -> Self {
        Self { hosts: Mutex::default(), handshakes: Semaphore::new(handshakes), handshakes_per_host }
    }

    /// None if there are too many connections, in total or from this host.
    pub fn enter(&self, from: IpAddr) -> Option<Slot<'_>> {
        let address = host(from);
        let mut hosts = self.hosts.lock();
        if hosts.values().map(|host| host.connections).sum::<usize>() >= UNAUTHENTICATED_MAX {
            return None;
        }
        let host = hosts.entry(address).or_insert_with(|| Host {
            connections: 0,
            handshakes: Arc::new(Semaphore::new(self.handshakes_per_host)),
        });
        if host.connections >= UNAUTHENTICATED_PER_HOST_MAX {
            return None;
        }
        host.connections += 1;
        Some(Slot { all: self, host: address, handshakes: host.handshakes.clone() })
    }
}

impl<'a> Slot<'a> {
    /// Waits for permission to do the handshake; None if that takes too long.
    pub async fn handshake(&self) -> Option<Handshake<'a>> {
        let both = async {
            // The host's own permit first, so that waiting for it does not hold up other hosts.
            let host_permit = self.handshakes.clone().acquire_owned().await.ok()?;
            let shared_permit = self.all.handshakes.acquire().await.ok()?;
            Some(Handshake { _of_host: host_permit, _of_all: shared_permit })
        };
        tokio::time::timeout(HANDSHAKE_WAIT_MAX, both).await.ok()?
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        let mut hosts = self.all.hosts.lock();
        if let Some(host) = hosts.get_mut(&self.host) {
            host.connections -= 1;
            if host.connections == 0 {
                hosts.remove(&self.host);
            }
        }
    }
}

/// One IPv6 host may use every address of its /64 network, so the network counts as the host.
fn host(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(address) => IpAddr::V4(address),
        IpAddr::V6(address) => {
            let network = u128::from(address) >> 64 << 64;
            IpAddr::V6(Ipv6Addr::from(network))
        }
    }
}

/// Each costs some tens of kilobytes. All edges of a large fleet at once are a quarter of it, and refused clients
/// retry with jitter.
pub const UNAUTHENTICATED_MAX: usize = 1024;
/// Everything behind one address: all edges behind a NAT gateway, or a whole sandbox.
pub const UNAUTHENTICATED_PER_HOST_MAX: usize = 256;
/// A client waits no longer for its connection and handshake.
const HANDSHAKE_WAIT_MAX: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests {
    use super::*;

    fn address(number: u16) -> IpAddr {
        IpAddr::from([10, 0, (number / 256) as u8, (number % 256) as u8])
    }

    fn unauthenticated() -> Unauthenticated {
        Unauthenticated::new(256, 64)
    }

    #[test]
    fn one_host_cannot_use_up_the_slots_of_others() {
        let all = unauthenticated();
        let slots: Vec<_> =
            (0..UNAUTHENTICATED_PER_HOST_MAX).map(|_| all.enter(address(1)).unwrap()).collect();
        assert!(all.enter(address(1)).is_none());
        assert!(all.enter(address(2)).is_some());
        drop(slots);
        assert!(all.enter(address(1)).is_some());
        assert!(all.hosts.lock().is_empty(), "hosts without connections are removed");
    }

    #[test]
    fn the_total_is_bounded() {
        let all = unauthenticated();
        let mut slots: Vec<_> =
            (0..UNAUTHENTICATED_MAX as u16).map(|number| all.enter(address(number)).unwrap()).collect();
        assert!(all.enter(address(5000)).is_none());
        slots.pop();
        assert!(all.enter(address(5000)).is_some());
    }

    #[test]
    fn an_ipv6_network_counts_as_one_host() {
        let of = |text: &str| host(text.parse().unwrap());
        assert_eq!(of("2001:db8::1"), of("2001:db8::ffff:1"));
        assert_ne!(of("2001:db8::1"), of("2001:db8:0:1::1"));
        assert_eq!(of("::ffff:10.0.0.1"), of("10.0.0.1"));
    }

    #[tokio::test]
    async fn a_silent_host_holds_only_its_own_handshakes() {
        let all = unauthenticated();
        let slots: Vec<_> = (0..=64).map(|_| all.enter(address(1)).unwrap()).collect();
        let mut handshakes = Vec::new();
        for slot in &slots[1..] {
            handshakes.push(slot.handshake().await.unwrap());
        }
        let waits = tokio::time::timeout(Duration::ZERO, slots[0].handshake()).await.is_err();
        assert!(waits, "the host has no permit left");
        assert!(all.enter(address(2)).unwrap().handshake().await.is_some());
        handshakes.pop();
        assert!(slots[0].handshake().await.is_some());
    }
}
