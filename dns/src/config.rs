//! The configuration of a name server: `File` is the file as written, `Config` has been checked.

use client::VoterAddress;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use types::{DialMap, NodeName, RegionName};

/// `dns.toml`. Operators read the comments of these fields in the file that `rhumb config` prints.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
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
    /// regions, or `rhumb geo lookup` puts clients in the wrong place. A new file is in use within seconds.
    pub geo_database: Option<PathBuf>,
    /// Responses over UDP for each /24 or /56 network, so that forged queries cannot flood a victim. Raise it if
    /// `rhumb_dns_rate_limited_total` rises without an attack. 0 turns the limit off.
    #[serde(default = "responses_per_second")]
    pub responses_per_second: u32,
    /// Connect to other IP addresses than the configured ones, for example behind NAT. Ports and names stay the same.
    #[serde(default, skip_serializing_if = "DialMap::is_empty")]
    pub dial_map: DialMap,
}

#[derive(Debug, Clone)]
pub struct Config(pub(crate) File);

/// All problems of a configuration file, one line each.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.join("\n"))]
pub struct BadConfig(pub Vec<String>);

impl TryFrom<File> for Config {
    type Error = BadConfig;

    fn try_from(file: File) -> Result<Self, BadConfig> {
        let File { listen, public_addresses, admin, control_plane, identity, data, .. } = &file;
        let is_public = |address: &IpAddr| !address.is_unspecified() && !address.is_multicast();
        let checks = [
            (
                !(1..=ADDRESSES_MAX).contains(&listen.len()),
                format!("listen: must list from 1 to {ADDRESSES_MAX} addresses"),
            ),
            (
                BTreeSet::from_iter(listen).len() < listen.len(),
                "listen: an address is listed twice".to_owned(),
            ),
            (listen.iter().any(|address| address.port() == 0), "listen: an address has no port".to_owned()),
            (listen.contains(admin), format!("admin: {admin} is already used by listen")),
            (
                public_addresses.len() > ADDRESSES_MAX || !public_addresses.iter().all(is_public),
                format!("public_addresses: must list at most {ADDRESSES_MAX} addresses of hosts"),
            ),
            (control_plane.is_empty(), "control_plane: must list a voter".to_owned()),
            (!identity.is_dir(), format!("identity: {} is not a directory", identity.display())),
            (data.exists() && !data.is_dir(), format!("data: {} is not a directory", data.display())),
        ];
        let problems =
            Vec::from_iter(checks.into_iter().filter_map(|(is_wrong, text)| is_wrong.then_some(text)));
        if problems.is_empty() { Ok(Self(file)) } else { Err(BadConfig(problems)) }
    }
}

impl Config {
    pub fn file(&self) -> &File {
        &self.0
    }

    /// Where resolvers reach it, as far as it knows.
    pub(crate) fn public(&self) -> Vec<SocketAddr> {
        let File { listen, public_addresses, .. } = &self.0;
        let with_port = |ip: &IpAddr| SocketAddr::new(*ip, listen[0].port());
        match public_addresses.is_empty() {
            true => vec![SocketAddr::new(std::net::Ipv4Addr::UNSPECIFIED.into(), listen[0].port())],
            false => public_addresses.iter().map(with_port).collect(),
        }
    }
}

pub fn responses_per_second() -> u32 {
    nameserver::Limits::default().responses_per_second
}

const ADDRESSES_MAX: usize = 8;
