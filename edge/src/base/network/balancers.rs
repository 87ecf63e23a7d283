//! The load balancers in front of an edge, and the address of the client behind them.

use std::net::{IpAddr, SocketAddr};
use types::Network;

/// The load balancers that may tell an edge the addresses of its clients.
#[derive(Debug, Clone, Default)]
pub struct Balancers {
    /// They must send a PROXY header. It is not accepted from others.
    pub proxy_protocol: Vec<Network>,
    /// They append to `x-forwarded-for`.
    pub forwarded_for: Vec<Network>,
}

impl Balancers {
    pub(crate) fn sends_proxy_header(&self, address: IpAddr) -> bool {
        self.proxy_protocol.iter().any(|network| network.contains(address))
    }

    pub(crate) fn forwards(&self, address: IpAddr) -> bool {
        self.forwarded_for.iter().any(|network| network.contains(address))
    }

    /// The client of a request from `peer`: the last address that no trusted balancer has. Those before it are whatever
    /// the client has claimed. `headers` are the values of `x-forwarded-for`.
    pub(crate) fn client<'a>(
        &self,
        peer: SocketAddr,
        headers: impl DoubleEndedIterator<Item = &'a [u8]>,
    ) -> SocketAddr {
        let mut hops = headers.flat_map(|header| header.split(|byte| *byte == b',')).rev().map(hop);
        let mut client = peer;
        while self.forwards(client.ip())
            && let Some(Some(hop)) = hops.next()
        {
            client = hop;
        }
        client
    }
}

/// Some balancers add the port.
fn hop(text: &[u8]) -> Option<SocketAddr> {
    let text = str::from_utf8(text).ok()?.trim();
    let hop: SocketAddr = text.parse().or_else(|_| text.parse().map(|ip: IpAddr| (ip, 0).into())).ok()?;
    Some((hop.ip().to_canonical(), hop.port()).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_trusted_balancers_can_name_a_client() {
        let forwarded_for = ["10.0.0.0/8", "::ffff:192.0.2.1"].map(|text| text.parse().unwrap()).into();
        let balancers = Balancers { forwarded_for, ..Balancers::default() };
        for (peer, headers, client) in [
            ("10.1.2.3:9", &["198.51.100.1, 203.0.113.7", "192.0.2.1"][..], "203.0.113.7:0"),
            ("10.1.2.3:9", &["[2001:db8::7]:44"], "[2001:db8::7]:44"),
            ("10.1.2.3:9", &["203.0.113.7, unknown"], "10.1.2.3:9"),
            ("10.1.2.3:9", &[], "10.1.2.3:9"),
            ("203.0.113.7:9", &["10.0.0.1"], "203.0.113.7:9"),
        ] {
            let found =
                balancers.client(peer.parse().unwrap(), headers.iter().map(|header| header.as_bytes()));
            assert_eq!(found.to_string(), client, "{headers:?}");
        }
        assert_eq!("10.0.0.0/33".parse::<Network>(), Err(types::BadNetwork));
    }
}
