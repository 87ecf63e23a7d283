//! The global name of a cluster, and the public addresses that it leads to.

use super::dns_record::DnsRecord;
use super::is_default;
use super::resource_id::{DrainScope, NodeKey};
use super::scaler::Webhook;
use crate::{DomainName, Network, RegionName, ResidencyName, SecretName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// A name that leads each client to its nearest healthy edges, and the DNS zone of that name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Domain {
    pub name: DomainName,
    /// How long resolvers keep the addresses of edges. Clients leave a dead edge within 5 s more than this.
    #[serde(default = "ttl_seconds")]
    pub ttl_seconds: u32,
    /// How long an edge that returns, or whose weight changes from 0 to 100, takes to get all of its clients.
    #[serde(default = "shift_seconds")]
    pub shift_seconds: u32,
    /// More names, each with the only regions that it leads to. `eu` stands for `eu.<name>`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub residency: BTreeMap<ResidencyName, Vec<RegionName>>,
    /// By `REGION` or `REGION/HOST`: the percentage of its clients that it keeps. Absent: 100.
    #[serde(default, skip_serializing_if = "is_default")]
    pub weights: BTreeMap<DrainScope, u8>,
    /// The nearest region of these clients, whatever maps and measurements say.
    #[serde(default, skip_serializing_if = "is_default")]
    pub networks: BTreeMap<Network, RegionName>,
    /// The zone's other records.
    #[serde(default, skip_serializing_if = "is_default")]
    pub records: Vec<DnsRecord>,
    /// The CA that issues the certificate for all of its names. Absent: none is ordered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acme: Option<Acme>,
    /// The id of a hosted zone in Route 53, to which the leader publishes the edges.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub route53_zone: Option<String>,
    /// Receives the edges with their weights and health whenever these change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub webhook: Option<Webhook>,
}

/// A CA that speaks ACME, such as Let's Encrypt. Naming it accepts its terms of service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Acme {
    /// The URL of its directory.
    pub directory: String,
    /// An e-mail address for the CA's notices.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub contact: Option<String>,
    #[serde(default)]
    pub challenge: Challenge,
    /// In PEM: the CA of a private directory's own TLS certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub directory_ca: Option<String>,
    /// For a CA that requires external account binding: the id of the key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub eab_key_id: Option<String>,
    /// The environment variable of voters that holds this key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub eab_secret: Option<SecretName>,
}

/// How the cluster proves to the CA that a name is its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub enum Challenge {
    /// By a TXT record at its own name servers.
    #[default]
    #[serde(rename = "dns-01")]
    Dns,
    /// By a TLS handshake on port 443 of any edge.
    #[serde(rename = "tls-alpn-01")]
    TlsAlpn,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("must be dns-01 or tls-alpn-01")]
pub struct BadChallenge;

crate::text_enum! { Challenge {
    Dns: "dns-01",
    TlsAlpn: "tls-alpn-01",
} or BadChallenge }

/// Where clients and resolvers reach a host. The leader writes it from what the host's processes report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Frontend {
    pub host: NodeKey,
    /// The addresses of its edge. Edges behind one load balancer have the same.
    #[serde(default, skip_serializing_if = "is_default")]
    pub edge: Vec<SocketAddr>,
    /// Whether these speak HTTPS.
    #[serde(default)]
    pub tls: bool,
    /// The addresses of its name server.
    #[serde(default, skip_serializing_if = "is_default")]
    pub dns: Vec<SocketAddr>,
}

impl Domain {
    /// Name servers are `<host>.<region>.ns.<name>`.
    pub const NAME_SERVERS: &str = "ns";
    /// In Route 53, the edges of a region are `<region>.edges.<name>`.
    pub const REGIONS: &str = "edges";
    /// Leaves room for the longest name of a name server.
    pub const NAME_BYTES_MAX: usize = 180;

    pub fn named(name: DomainName) -> Self {
        Self {
            name,
            ttl_seconds: ttl_seconds(),
            shift_seconds: shift_seconds(),
            residency: BTreeMap::new(),
            weights: BTreeMap::new(),
            networks: BTreeMap::new(),
            records: Vec::new(),
            acme: None,
            route53_zone: None,
            webhook: None,
        }
    }

    /// The names that lead to edges, its own first, with the regions to which each is limited.
    pub fn names(&self) -> impl Iterator<Item = (DomainName, Option<&[RegionName]>)> {
        let limited = self.residency.iter().filter_map(|(label, regions)| {
            Some((self.name.below(label.as_str()).ok()?, Some(regions.as_slice())))
        });
        [(self.name.clone(), None)].into_iter().chain(limited)
    }

    /// The weights of the region and of the host, multiplied: from 0 to 1.
    pub fn weight_of(&self, host: &NodeKey) -> f64 {
        let scopes = [DrainScope::Region(host.region.clone()), DrainScope::Node(host.clone())];
        scopes.iter().filter_map(|scope| self.weights.get(scope)).map(|it| f64::from(*it) / 100.0).product()
    }

    pub fn name_server(&self, NodeKey { region, node }: &NodeKey) -> Option<DomainName> {
        // A label of a host name does not end with a hyphen, but the name of a node or region may.
        let [node, region] = [node.as_str(), region.as_str()].map(|label| label.trim_end_matches('-'));
        self.name.below(&format!("{node}.{region}.{}", Self::NAME_SERVERS)).ok()
    }
}

/// With 5 s to notice a failure, clients have moved after 20 s.
const fn ttl_seconds() -> u32 {
    15
}

/// Gives prefix caches time to fill, and the planner time to add replicas.
const fn shift_seconds() -> u32 {
    60
}
