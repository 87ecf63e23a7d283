//! Counts the wrong API keys of each address, so that a client that tries many is told to slow down.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;
use types::Monotonic;

const WINDOW: Duration = Duration::from_secs(60);
const WRONG_KEYS_MAX: u32 = 100;
const ADDRESSES_MAX: usize = 1 << 16;

#[derive(Default)]
pub(crate) struct WrongKeys {
    since: Monotonic,
    counts: HashMap<IpAddr, u32>,
    /// Addresses that find no room share one count, so that filling the table does not end the throttling.
    others: u32,
}

impl WrongKeys {
    /// Returns how long the address must wait, if it has sent too many.
    pub(crate) fn count(&mut self, address: IpAddr, now: Monotonic) -> Option<Duration> {
        if now.since(self.since) >= WINDOW {
            *self = Self { since: now, ..Self::default() };
        }
        let sender = sender(address);
        let has_room = self.counts.len() < ADDRESSES_MAX || self.counts.contains_key(&sender);
        let count = if has_room { self.counts.entry(sender).or_default() } else { &mut self.others };
        *count = count.saturating_add(1);
        (*count > WRONG_KEYS_MAX).then(|| WINDOW.saturating_sub(now.since(self.since)))
    }
}

/// An IPv6 host can use any address of its /64.
fn sender(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address @ IpAddr::V4(_) => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Monotonic {
        Monotonic::default() + Duration::from_secs(seconds)
    }

    #[test]
    fn a_sender_waits_for_the_rest_of_the_minute_and_its_neighbour_does_not() {
        for [first, same, neighbour] in
            [["10.0.0.1", "::ffff:10.0.0.1", "10.0.0.2"], ["2001:db8::1", "2001:db8::f:2", "2001:db8:0:1::1"]]
        {
            let mut wrong = WrongKeys::default();
            let mut count = |address: &str, seconds| wrong.count(address.parse().unwrap(), at(seconds));
            assert!((0..100).all(|_| count(first, 1).is_none()));
            assert_eq!(count(same, 45), Some(Duration::from_secs(15)));
            assert_eq!(count(neighbour, 45), None);
            assert_eq!(count(first, 60), None);
        }
    }

    #[test]
    fn a_full_table_does_not_grow_and_still_throttles() {
        let mut wrong = WrongKeys::default();
        let waits = (0..70_000u32).filter_map(|number| wrong.count(number.to_be_bytes().into(), at(1)));
        assert_eq!(waits.count(), 70_000 - ADDRESSES_MAX - 100);
        assert_eq!(wrong.counts.len(), ADDRESSES_MAX);
    }
}
