//! How much one network, and all of them together, may take.

use std::net::IpAddr;

/// A network is a /24 of IPv4 or a /56 of IPv6.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// UDP responses for names that exist, to each network; 0 turns the limit off. NXDOMAIN and errors have a separate
    /// budget of a tenth of this, so that a flood of them does not cost a network its good queries.
    pub responses_per_second: u32,
    /// One in `slip` responses over the limit is sent truncated, so that real clients retry over TCP. The others are
    /// dropped; 0 drops all.
    pub slip: u32,
    /// At this limit, a new connection evicts the one that has been idle longest.
    pub tcp_connections: usize,
    /// At this limit, a new connection is closed.
    pub tcp_connections_per_network: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            // With a TTL of 15 s, this lets the resolvers of one network keep 15,000 combinations of name, type and
            // client subnet cached. Forged queries can aim at most 10 Mbit/s of records at a network.
            responses_per_second: 1000,
            slip: 2,
            // Half of the usual limit of open files.
            tcp_connections: 512,
            tcp_connections_per_network: 64,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Network(u64);

impl Network {
    pub fn containing(address: IpAddr) -> Self {
        match address.to_canonical() {
            // The top bit keeps the families apart.
            IpAddr::V4(address) => Self(1 << 63 | u64::from(address.to_bits() >> (32 - 24))),
            IpAddr::V6(address) => Self((address.to_bits() >> (128 - 56)) as u64),
        }
    }
}
