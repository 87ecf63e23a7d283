//! Replaces addresses before connecting. Used behind network address translation, and in the sandbox, where regions
//! reach each other through emulated links.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

/// Maps the public address of a host to the one that this process connects to; ports stay. TLS still verifies the
/// original name. Addresses that are not in the map are used unchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct DialMap(BTreeMap<IpAddr, IpAddr>);

impl DialMap {
    pub fn new(entries: impl IntoIterator<Item = (IpAddr, IpAddr)>) -> Self {
        Self(entries.into_iter().collect())
    }

    /// This map, and the `entries` for addresses that it lacks.
    pub fn or(&self, entries: impl IntoIterator<Item = (IpAddr, IpAddr)>) -> Self {
        Self(entries.into_iter().chain(self.0.clone()).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The address to connect to instead of `known`.
    pub fn dialled(&self, known: SocketAddr) -> SocketAddr {
        self.0.get(&known.ip()).map_or(known, |ip| SocketAddr::new(*ip, known.port()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_change_and_ports_stay() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let at = |text: &str| text.parse::<SocketAddr>().unwrap();
        let map = DialMap::new([(ip("127.0.2.1"), ip("127.0.1.12"))]);
        assert_eq!(map.dialled(at("127.0.2.1:7443")), at("127.0.1.12:7443"));
        assert_eq!(map.dialled(at("127.0.1.1:7443")), at("127.0.1.1:7443"));
        assert_eq!(DialMap::default().dialled(at("127.0.2.1:7001")), at("127.0.2.1:7001"));
    }
}
