//! What edges and name servers tell each other and operators about the global name.

use super::Word;
use crate::{DomainName, Network, NodeKey, Place, RegionName, UnixMs};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

/// The health check of an edge, on its port for clients.
pub const READY_PATH: &str = "/readyz";
/// The page of an edge with its [`RoundTrips`].
pub const ROUND_TRIPS_PATH: &str = "/round-trips";

/// What [`READY_PATH`] returns. Anybody can read it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Readiness {
    pub ready: bool,
    pub region: RegionName,
    /// Whether any node responds to this edge.
    pub reaches_nodes: bool,
    /// The edge's clock. Earlier releases do not tell it.
    #[serde(default)]
    pub unix_ms: Option<UnixMs>,
}

/// The shortest recent round trip between an edge and each network of clients, in microseconds.
pub type RoundTrips = BTreeMap<Network, u32>;

/// One address of edges, as a name server sees it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct EdgeSeen {
    pub address: SocketAddr,
    pub hosts: Vec<NodeKey>,
    pub state: Word,
    /// Why its health check fails, or why clients reject its certificate.
    pub problem: Option<String>,
    /// For each domain, the weight that it has now, which follows the configured one gradually.
    pub percent: BTreeMap<DomainName, u8>,
}

/// Where a name server sends a client, and why.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Lookup {
    pub address: IpAddr,
    /// The name and date of the map.
    pub map: String,
    /// Absent if the map does not have the address, as with private ones.
    pub found: Option<OnMap>,
    pub round_trips_ms: BTreeMap<RegionName, f64>,
    pub domains: Vec<DomainLookup>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct OnMap {
    pub network: String,
    pub country: Option<String>,
    pub place: Place,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DomainLookup {
    pub domain: DomainName,
    /// What has decided: `override`, `measured`, `map`, or `name-server` if nothing else is known.
    pub by: Word,
    pub nearest: Vec<RegionName>,
    /// The length of the prefix for which resolvers may cache the response.
    pub scope: u8,
    /// For each name, the percentage of such clients that goes to each address.
    pub answers: BTreeMap<DomainName, BTreeMap<IpAddr, f64>>,
}
