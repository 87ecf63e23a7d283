//! The configuration of a name server.

use crate::settings::{self, Setting};
use crate::voter::Voter;
use crate::{DIAL_MAP, Site};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use types::{DialMap, NodeName, RegionName, VoterAddress, field_order};

/// `dns.toml`. Operators read the comments of these fields in the file that `rhumb host config` prints.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("order" = field_order::<Self>()))]
pub struct File {
    /// Region of this name server. Clients that no map knows, as in private networks, are taken to be near it.
    pub region: RegionName,
    /// Name of this host, unique in its region.
    pub name: NodeName,
    /// Addresses for queries, over UDP and TCP. Resolvers only ask port 53.
    pub listen: Vec<SocketAddr>,
    /// IP addresses at which resolvers reach this name server, for its records and the parent zone's glue. Default: the
    /// public address of its host, or else the address that the cluster dials.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub public_addresses: Vec<IpAddr>,
    /// Address for health checks and metrics, in plain HTTP. Keep it private.
    pub admin: SocketAddr,
    /// Directory with ca.pem, cert.pem and key.pem: this name server's own certificate, for the control plane. It renews
    /// it, so it needs write access.
    pub identity: PathBuf,
    /// The voters of the control plane, nearest first.
    pub control_plane: Vec<VoterAddress>,
    /// Directory for the last known zones and their DNSSEC keys, which it serves if no voter can be reached.
    pub data: PathBuf,
    /// An mmdb file, such as GeoLite2 City, instead of the built-in table of countries. Set it if one country has several
    /// regions, or `rhumb domain geo lookup` puts clients in the wrong place. A new file is in use within seconds.
    pub geo_database: Option<PathBuf>,
    /// Responses over UDP for each /24 or /56 network, so that forged queries cannot flood a victim. Raise it if
    /// `rhumb_dns_rate_limited_total` rises without an attack. 0 turns the limit off.
    #[serde(default = "responses_per_second")]
    pub responses_per_second: u32,
    /// Connect to other IP addresses than the configured ones, for example behind NAT. Ports and names stay the same.
    #[serde(default, skip_serializing_if = "DialMap::is_empty")]
    pub dial_map: DialMap,
}

/// The file of a name server with the defaults. `voters` are nearest first.
pub fn file(site: Site, name: NodeName, listen: Vec<SocketAddr>, voters: &[Voter]) -> File {
    let Site { region, admin, identity, data, dial_map } = site;
    File {
        region,
        name,
        listen,
        public_addresses: Vec::new(),
        admin,
        identity,
        control_plane: voters.iter().map(Voter::listed).collect(),
        data,
        geo_database: None,
        responses_per_second: responses_per_second(),
        dial_map,
    }
}

pub fn settings() -> Vec<Setting> {
    settings::from_schema::<File>(EXAMPLES)
}

/// `nameserver::Limits` explains this number.
fn responses_per_second() -> u32 {
    1000
}

const EXAMPLES: &[(&str, &str)] = &[
    ("public_addresses", "[\"203.0.113.53\", \"2001:db8::53\"]"),
    ("geo_database", "\"/var/lib/GeoIP/GeoLite2-City.mmdb\""),
    DIAL_MAP,
];
