//! The global name: its settings, what the parent zone needs, and what name servers see. [`dnssec`] has its keys, and
//! [`tls`] the certificates for clients.

pub mod dnssec;
pub mod tls;

use crate::error::{Error, Invalid, Unknown};
use crate::resources::{Resources, all, find};
use crate::{Cluster, Plan, Result};
pub use delegation::{Finding, Options as CheckOptions, Report, Severity};
use futures_util::future::join_all;
use identity::Role;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use types::admin::dns::{EdgeSeen, Lookup};
use types::intent::{Certificate, DnsKey, Domain, Frontend, Kind, Resource, ResourceId};
use types::{DomainName, NodeKey, RegionName};

/// A domain, with all that belongs to it.
#[derive(Debug, Clone, Serialize)]
pub struct Described {
    #[serde(flatten)]
    pub domain: Domain,
    pub name_servers: BTreeMap<DomainName, Vec<SocketAddr>>,
    pub edges: BTreeMap<NodeKey, Vec<SocketAddr>>,
    /// The DS records of its DNSSEC keys, oldest first.
    pub ds: Vec<String>,
    /// What the parent zone needs, in the form of a zone file.
    pub parent_records: Vec<String>,
}

/// Reads all domains, and what belongs to them.
pub async fn read(cluster: &Cluster) -> Result<Resources> {
    cluster
        .read(&[Kind::Region, Kind::Domain, Kind::Frontend, Kind::DnsKey, Kind::Certificate, Kind::Acme])
        .await
}

/// The domain of this name, or else the only one.
pub fn select<'a>(known: &'a Resources, name: Option<&DomainName>) -> Result<&'a Domain> {
    match (name, &Vec::from_iter(all::<Domain>(known))[..]) {
        (Some(name), _) => {
            let id = ResourceId::Domain(name.clone());
            find(known, &id).ok_or(Error::NotFound(id))
        }
        (None, [(only, _)]) => Ok(only),
        (None, []) => Err(Unknown::Domain.into()),
        (None, several) => {
            Err(Invalid::WhichDomain(several.iter().map(|(it, _)| it.name.to_string()).collect()).into())
        }
    }
}

/// The URL of a CA's directory, from its short name or that URL.
pub fn directory_of(ca: String) -> String {
    match ca.as_str() {
        "letsencrypt" => "https://acme-v02.api.letsencrypt.org/directory".to_owned(),
        "letsencrypt-staging" => "https://acme-staging-v02.api.letsencrypt.org/directory".to_owned(),
        _ => ca,
    }
}

pub fn plan_put(known: &Resources, domain: Domain) -> Plan {
    Plan::put(known, [Resource::Domain(domain.into())])
}

/// With its DNSSEC keys, and the certificate that was ordered for it.
pub fn plan_remove(known: &Resources, name: &DomainName) -> Plan {
    let keys = dnssec::keys(known, name).into_iter().map(|(_, stored)| stored);
    let ordered = all::<Certificate>(known).filter(|(it, _)| it.name == *name && it.directory.is_some());
    let domain = known.get(&ResourceId::Domain(name.clone()));
    Plan::remove(keys.chain(ordered.map(|(_, stored)| stored)).chain(domain))
}

impl Described {
    pub fn new(known: &Resources, domain: &Domain) -> Self {
        let frontends = || all::<Frontend>(known).map(|(frontend, _)| frontend);
        let server = |it: &Frontend| Some((domain.name_server(&it.host)?, it.dns.clone()));
        let name_servers: BTreeMap<_, _> =
            frontends().filter(|it| !it.dns.is_empty()).filter_map(server).collect();
        let edges = frontends().filter(|it| !it.edge.is_empty()).map(|it| (it.host.clone(), it.edge.clone()));
        let ds = Vec::from_iter(
            dnssec::keys(known, &domain.name).into_iter().map(|(DnsKey { ds, .. }, _)| ds.clone()),
        );
        let name = &domain.name;
        let glue = name_servers.iter().flat_map(|(server, addresses)| {
            addresses.iter().map(move |it| {
                format!("{server}. IN {} {}", if it.is_ipv4() { "A" } else { "AAAA" }, it.ip())
            })
        });
        let servers = name_servers.keys().map(|server| format!("{name}. IN NS {server}."));
        let current = dnssec::for_parent(known, name, crate::moment::now());
        let parent_records =
            servers.chain(glue).chain(current.map(|ds| format!("{name}. IN DS {ds}"))).collect();
        Self { domain: domain.clone(), name_servers, edges: edges.collect(), ds, parent_records }
    }

    /// Asks the name servers, the parent zone and a resolver, from this machine.
    pub async fn check(&self, options: &CheckOptions) -> Report {
        let server = |(name, addresses): (&DomainName, &Vec<_>)| delegation::NameServer {
            name: name.to_string(),
            addresses: addresses.clone(),
        };
        let (domain, name_servers) =
            (self.domain.name.to_string(), self.name_servers.iter().map(server).collect());
        delegation::check(&delegation::Expected { domain, name_servers, ds: self.ds.clone() }, options).await
    }

    /// Whether another provider answers for it.
    pub fn is_published(&self) -> bool {
        is_published(&self.domain)
    }
}

pub fn is_published(domain: &Domain) -> bool {
    domain.route53_zone.is_some() || domain.webhook.is_some()
}

/// The edges as each name server sees them, for those that reach a voter.
pub async fn edges_seen(cluster: &Cluster) -> BTreeMap<NodeKey, Vec<EdgeSeen>> {
    ask_name_servers(cluster, "/edges").await
}

/// Where a name server sends a client. `None` if none in that region, or none at all, reaches a voter.
pub async fn look_up(
    cluster: &Cluster,
    address: IpAddr,
    from: Option<&RegionName>,
) -> Option<(NodeKey, Lookup)> {
    let all = ask_name_servers(cluster, &format!("/geo?address={address}")).await;
    all.into_iter().find(|(host, _)| from.is_none_or(|region| host.region == *region))
}

async fn ask_name_servers<T: DeserializeOwned>(cluster: &Cluster, path: &str) -> BTreeMap<NodeKey, T> {
    let mut servers = cluster.operator().processes().await;
    servers.retain(|process| process.role == Role::Dns);
    let pages = join_all(servers.iter().map(|server| server.page(path))).await;
    let parsed = pages.into_iter().map(|page| serde_json::from_slice(&page.ok()?.body).ok());
    servers.into_iter().zip(parsed).filter_map(|(server, page)| Some((server.host, page?))).collect()
}
