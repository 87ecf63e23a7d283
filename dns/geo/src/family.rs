//! Addresses of both families as keys of 64 bits: an IPv4 address in the upper half, or the network half of an IPv6
//! address. A prefix of an address is then the same prefix of its key.

use std::net::IpAddr;

use ipnet::IpNet;

/// Also the index into arrays that have an element for each family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Family {
    V4,
    V6,
}

/// A network of keys.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Prefix {
    pub first: u64,
    /// Up to 128. Beyond 64, it only decides which of two prefixes is the longer.
    pub length: u8,
}

impl Family {
    pub const BOTH: [Self; 2] = [Self::V4, Self::V6];

    /// The longest prefix on a map. Resolvers send no more of a client's address (RFC 7871, section 11.1).
    pub fn finest(self) -> u8 {
        match self {
            Self::V4 => 24,
            Self::V6 => 48,
        }
    }
}

impl Prefix {
    pub fn from_network(network: IpNet) -> (Family, Self) {
        let (family, first) = key(network.network());
        let is_mapped = family == Family::V4 && matches!(network, IpNet::V6(_));
        // A shorter prefix than 96 cuts the mark of mapped addresses, so it is not IPv4.
        let length = network.prefix_len() - if is_mapped { 96 } else { 0 };
        (family, Self { first, length })
    }

    pub fn last(self) -> u64 {
        self.first | u64::MAX.checked_shr(self.length.into()).unwrap_or(0)
    }
}

#[inline]
pub(crate) fn key(address: IpAddr) -> (Family, u64) {
    match address.to_canonical() {
        IpAddr::V4(address) => (Family::V4, u64::from(address.to_bits()) << 32),
        IpAddr::V6(address) => (Family::V6, (address.to_bits() >> 64) as u64),
    }
}
