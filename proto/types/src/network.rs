//! A range of IP addresses.

use crate::text::text_form;
use ipnet::IpNet;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// An address, or a network such as `35.191.0.0/16`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Network(IpNet);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid IP address or network; write it like 10.0.0.9 or 35.191.0.0/16")]
pub struct BadNetwork;

impl Network {
    /// The /24 or /48 around an address. Smaller networks are not routed, and resolvers do not tell them.
    pub fn around(address: IpAddr) -> Self {
        let address = address.to_canonical();
        Self(IpNet::new_assert(address, if address.is_ipv4() { 24 } else { 48 }).trunc())
    }

    /// Whether all addresses of the other network are in this one.
    pub fn covers(self, other: Self) -> bool {
        self.0.contains(&other.0)
    }

    pub fn contains(self, address: IpAddr) -> bool {
        self.0.contains(&address)
    }

    pub fn range(self) -> IpNet {
        self.0
    }
}

impl From<IpAddr> for Network {
    /// The same IPv4 address can be written in two ways.
    fn from(address: IpAddr) -> Self {
        Self(address.to_canonical().into())
    }
}

impl FromStr for Network {
    type Err = BadNetwork;

    fn from_str(text: &str) -> Result<Self, BadNetwork> {
        text.parse::<IpAddr>()
            .map(Self::from)
            .or_else(|_| text.parse().map(|network: IpNet| Self(network.trunc())).map_err(|_| BadNetwork))
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.prefix_len() == self.0.max_prefix_len() { self.0.addr().fmt(f) } else { self.0.fmt(f) }
    }
}

text_form! { Network }
