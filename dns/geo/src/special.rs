//! Networks that are nowhere in particular, after IANA's registries of special-purpose addresses (RFC 6890).

use ipnet::IpNet;

pub(crate) fn networks() -> impl Iterator<Item = IpNet> {
    NETWORKS.iter().map(|network| network.parse().expect("the list below has only networks"))
}

const NETWORKS: &[&str] = &[
    "0.0.0.0/8",       // this network
    "10.0.0.0/8",      // private
    "100.64.0.0/10",   // carrier-grade NAT
    "127.0.0.0/8",     // loopback
    "169.254.0.0/16",  // link-local
    "172.16.0.0/12",   // private
    "192.0.0.0/24",    // protocol assignments
    "192.0.2.0/24",    // documentation
    "192.88.99.0/24",  // 6to4 relays
    "192.168.0.0/16",  // private
    "198.18.0.0/15",   // benchmarks
    "198.51.100.0/24", // documentation
    "203.0.113.0/24",  // documentation
    "224.0.0.0/3",     // multicast, reserved and broadcast
    "::/3",            // below global unicast: loopback, NAT64
    "2001::/23",       // protocol assignments, such as Teredo
    "2001:db8::/32",   // documentation
    "2002::/16",       // 6to4
    "3fff::/20",       // documentation
    "4000::/2",        // reserved
    "8000::/1",        // reserved, unique local, link-local and multicast
];
