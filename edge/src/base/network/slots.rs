//! Bounds the number of client connections: in total, for each address, and for load balancers that have not sent the
//! client's address yet.

use parking_lot::Mutex;
use prometheus::IntGauge;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

pub(super) struct Slots {
    taken: Arc<Mutex<Taken>>,
    connections: IntGauge,
}

/// The right to one connection. It is returned when this is dropped.
pub(super) struct Slot {
    taken: Arc<Mutex<Taken>>,
    connections: IntGauge,
    of: Owner,
}

/// What a connection counts for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Owner {
    Address(IpAddr),
    /// A load balancer that has not sent the client's address yet.
    Unnamed,
    /// A load balancer whose connections carry the requests of all clients. Only the total bounds them.
    Shared,
}

#[derive(Default)]
struct Taken {
    total: usize,
    unnamed: usize,
    by_address: HashMap<IpAddr, usize>,
}

impl Slots {
    /// The gauge shows the number of open connections.
    pub(super) fn new(connections: IntGauge) -> Self {
        Self { taken: Arc::default(), connections }
    }

    /// Returns `None` if one of the bounds is reached.
    pub(super) fn take(&self, of: Owner) -> Option<Slot> {
        let mut taken = self.taken.lock();
        if taken.total >= CONNECTIONS_MAX || !taken.add(of) {
            return None;
        }
        taken.total += 1;
        self.connections.inc();
        Some(Slot { taken: self.taken.clone(), connections: self.connections.clone(), of })
    }

    #[cfg(test)]
    pub(super) fn held_by(&self, address: IpAddr) -> usize {
        self.taken.lock().by_address.get(&address).copied().unwrap_or_default()
    }
}

impl Slot {
    /// Counts the connection for another owner. Returns false if that already has as many as it may have.
    pub(super) fn name(&mut self, named: Owner) -> bool {
        let mut taken = self.taken.lock();
        if !taken.add(named) {
            return false;
        }
        taken.remove(self.of);
        self.of = named;
        true
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut taken = self.taken.lock();
        taken.total -= 1;
        taken.remove(self.of);
        self.connections.dec();
    }
}

impl Taken {
    fn add(&mut self, of: Owner) -> bool {
        let (held, max) = match of {
            Owner::Address(address) => {
                (self.by_address.entry(address).or_default(), CONNECTIONS_PER_ADDRESS_MAX)
            }
            Owner::Unnamed => (&mut self.unnamed, UNNAMED_MAX),
            Owner::Shared => return true,
        };
        let fits = *held < max;
        *held += usize::from(fits);
        fits
    }

    fn remove(&mut self, of: Owner) {
        match of {
            Owner::Unnamed => self.unnamed -= 1,
            Owner::Shared => {}
            Owner::Address(address) => {
                let Some(held) = self.by_address.get_mut(&address) else { return };
                *held -= 1;
                if *held == 0 {
                    self.by_address.remove(&address);
                }
            }
        }
    }
}

/// An idle connection costs some 40 KiB (measured with 5,000), which is 0.8 GiB at the bound. One with many HTTP/2
/// streams costs a few MiB.
const CONNECTIONS_MAX: usize = 20_000;
/// Enough for a large service behind one address, but one address cannot take all connections.
const CONNECTIONS_PER_ADDRESS_MAX: usize = 12_000;
/// A PROXY header arrives right after its connection opens, so even a load balancer on the other side of the world
/// can open 5,000 connections a second.
const UNNAMED_MAX: usize = 1_024;

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: Owner = Owner::Address(IpAddr::V4(std::net::Ipv4Addr::new(203, 0, 113, 1)));
    const OTHER: Owner = Owner::Address(IpAddr::V4(std::net::Ipv4Addr::new(203, 0, 113, 2)));

    fn slots() -> Slots {
        Slots::new(IntGauge::new("connections", "open").unwrap())
    }

    fn take(slots: &Slots, of: Owner, count: usize) -> Vec<Slot> {
        std::iter::repeat_with(|| slots.take(of)).map_while(|slot| slot).take(count).collect()
    }

    #[test]
    fn connections_are_bounded_in_total_and_for_each_address() {
        let slots = slots();
        let mut own_slots = take(&slots, ONE, usize::MAX);
        assert_eq!(own_slots.len(), CONNECTIONS_PER_ADDRESS_MAX);
        let other_slots = take(&slots, OTHER, usize::MAX);
        assert_eq!(own_slots.len() + other_slots.len(), CONNECTIONS_MAX);
        assert!(slots.take(Owner::Unnamed).is_none(), "nor is there room for a balancer");
        own_slots.pop();
        assert!(slots.take(OTHER).is_some() && slots.take(ONE).is_some());
    }

    #[test]
    fn clients_behind_a_load_balancer_are_bounded_separately() {
        let slots = slots();
        let mut named = Vec::new();
        loop {
            let mut slot = slots.take(Owner::Unnamed).unwrap();
            if !slot.name(ONE) {
                break;
            }
            named.push(slot);
        }
        assert_eq!(named.len(), CONNECTIONS_PER_ADDRESS_MAX);
        let mut slot = slots.take(Owner::Unnamed).unwrap();
        assert!(slot.name(OTHER), "the balancer's other clients are let in");
        drop((named, slot));
        let taken = slots.taken.lock();
        assert_eq!((taken.total, taken.unnamed, taken.by_address.len()), (0, 0, 0), "nothing is kept");
        assert_eq!(slots.connections.get(), 0);
    }

    #[test]
    fn connections_without_a_client_address_are_bounded() {
        let slots = slots();
        let mut unnamed = take(&slots, Owner::Unnamed, usize::MAX);
        assert_eq!(unnamed.len(), UNNAMED_MAX);
        assert!(unnamed[0].name(Owner::Address([203, 0, 113, 1].into())));
        assert!(slots.take(Owner::Unnamed).is_some());
    }
}
