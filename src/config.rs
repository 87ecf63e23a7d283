//! `rhumb host config`: prints a role's configuration file for a production host.
//!
//! Options cover what differs between hosts. Everything else gets its default, to be changed in the file.

mod problems;

use clap::{Args, Subcommand};
use configuration::edge::QuotaFile;
use configuration::settings::Setting;
use configuration::voter::{self, Voter, VoterOption};
use configuration::{Site, annotated, control_plane, dns, edge, region_agent};
use serde::Serialize;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use terminal::failure::WrongUsage;
use terminal::options::Output;
use types::{DialMap, NodeName, RegionName, ZoneName};

#[derive(Debug, Args)]
pub struct Config {
    #[command(subcommand)]
    role: ConfiguredRole,
    /// Print JSON, with the file in the field `toml`
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum ConfiguredRole {
    /// Print the configuration of an edge
    Edge(Edge),
    /// Print the configuration of a region agent
    #[command(name = "agent", alias = "region-agent")]
    RegionAgent(RegionAgent),
    /// Print the configuration of a voter of the control plane
    #[command(name = "voter", alias = "control-plane")]
    ControlPlane(ControlPlane),
    /// Print the configuration of a name server
    Dns(Dns),
}

#[derive(Debug, Args)]
struct Cluster {
    /// Region of this host
    #[arg(long, value_name = "NAME")]
    region: RegionName,
    /// A voter of the control plane; repeat for each voter. Only control-plane files need the IDs. Never give an ID to
    /// another voter
    #[arg(long = "member", alias = "voter", value_name = "[ID:]REGION/NAME=HOST:PORT", required = true)]
    voters: Vec<VoterOption>,
    /// Connect to a different IP address than the configured one, for example behind NAT; can be repeated
    #[arg(long = "dial", value_name = "IP=IP", value_parser = dial)]
    dials: Vec<(IpAddr, IpAddr)>,
}

#[derive(Debug, Args)]
pub struct Edge {
    #[command(flatten)]
    cluster: Cluster,
    /// Name of this edge, unique in its region
    #[arg(long, value_name = "NAME")]
    name: NodeName,
    /// Address for HTTPS clients
    #[arg(long, value_name = "ADDR", default_value = "[::]:8443")]
    tls_listen: SocketAddr,
    /// Do not serve HTTPS, because a proxy in front of the edge does
    #[arg(long, requires = "listen", conflicts_with_all = ["tls_listen", "public"])]
    without_tls: bool,
    /// Address for plain HTTP clients [default: none]
    #[arg(long, value_name = "ADDR")]
    listen: Option<SocketAddr>,
    /// Address for health checks and metrics
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:9101")]
    admin: SocketAddr,
    /// Address or network of load balancers that send the client's address by the PROXY protocol; can be repeated
    #[arg(long, value_name = "IP")]
    proxy_v2_from: Vec<types::Network>,
    /// Unix socket for upgrades: a new edge on this host takes over the listening sockets of the old one
    #[arg(long, value_name = "FILE")]
    handover: Option<PathBuf>,
    /// Admin address of another edge, to ask about requests that this edge has no record of; can be repeated
    #[arg(long = "other-edge", value_name = "ADDR")]
    other_edges: Vec<SocketAddr>,
    /// Redis server through which the edges of this region share limits. The password comes from the environment
    /// variable RHUMB_REDIS_PASSWORD
    #[arg(long, value_name = "URL")]
    redis: Option<String>,
    /// Directory of this edge's own certificate, for agents and the control plane
    #[arg(long, value_name = "DIR", default_value = "/etc/rhumb/edge/identity")]
    identity: PathBuf,
    /// Directory of the certificate for HTTPS clients
    #[arg(long, value_name = "DIR", default_value = "/etc/rhumb/edge/public")]
    public: PathBuf,
    /// Directory for the edge's data
    #[arg(long, value_name = "DIR", default_value = "/var/lib/rhumb/edge")]
    data: PathBuf,
}

#[derive(Debug, Args)]
pub struct RegionAgent {
    #[command(flatten)]
    cluster: Cluster,
    /// Availability zone of this node
    #[arg(long, value_name = "NAME")]
    zone: ZoneName,
    /// Name of this node, unique in its region
    #[arg(long, value_name = "NAME")]
    node: NodeName,
    /// Address for requests from edges
    #[arg(long, value_name = "ADDR", default_value = "[::]:7443")]
    ingress: SocketAddr,
    /// Address for health checks, metrics and the list of replicas
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:9102")]
    admin: SocketAddr,
    /// Address of the first engine; others use the following ports
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:7500")]
    engines_listen: SocketAddr,
    /// Directory of this agent's own certificate
    #[arg(long, value_name = "DIR", default_value = "/etc/rhumb/region-agent/identity")]
    identity: PathBuf,
    /// Directory for the agent's data
    #[arg(long, value_name = "DIR", default_value = "/var/lib/rhumb/region-agent")]
    data: PathBuf,
    /// Directory for the logs of engines
    #[arg(long, value_name = "DIR", default_value = "/var/log/rhumb")]
    logs: PathBuf,
}

#[derive(Debug, Args)]
pub struct ControlPlane {
    #[command(flatten)]
    cluster: Cluster,
    /// Name of this voter; must be among those given with --member
    #[arg(long, value_name = "NAME")]
    name: NodeName,
    /// Address for gRPC [default: all addresses, with the port given in --member]
    #[arg(long, value_name = "ADDR")]
    listen: Option<SocketAddr>,
    /// Address for health checks and metrics
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:9103")]
    admin: SocketAddr,
    /// Directory of this voter's own certificate
    #[arg(long, value_name = "DIR", default_value = "/etc/rhumb/control-plane/identity")]
    identity: PathBuf,
    /// Directory for the voter's log and state
    #[arg(long, value_name = "DIR", default_value = "/var/lib/rhumb/control-plane")]
    data: PathBuf,
    /// Directory of the CA, to renew certificates with
    #[arg(long, value_name = "DIR", default_value = "/etc/rhumb/control-plane/authority")]
    authority: PathBuf,
    /// Let other voters renew certificates
    #[arg(long, conflicts_with = "authority")]
    without_authority: bool,
}

#[derive(Debug, Args)]
pub struct Dns {
    #[command(flatten)]
    cluster: Cluster,
    /// Name of this host, unique in its region
    #[arg(long, value_name = "NAME")]
    name: NodeName,
    /// Address for queries, such as 10.0.0.4:53; can be repeated
    #[arg(long, value_name = "ADDR", required = true)]
    listen: Vec<SocketAddr>,
    /// Address for health checks and metrics
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:9104")]
    admin: SocketAddr,
    /// Directory of this name server's own certificate
    #[arg(long, value_name = "DIR", default_value = "/etc/rhumb/dns/identity")]
    identity: PathBuf,
    /// Directory for the name server's data
    #[arg(long, value_name = "DIR", default_value = "/var/lib/rhumb/dns")]
    data: PathBuf,
}

impl Config {
    pub fn run(self) -> anyhow::Result<()> {
        let text = self.role.text()?;
        Output { json: self.json }.print(&serde_json::json!({ "toml": text }), || text)
    }
}

impl ConfiguredRole {
    fn text(self) -> anyhow::Result<String> {
        match self {
            Self::Edge(edge) => edge.text(),
            Self::RegionAgent(agent) => agent.text(),
            Self::ControlPlane(voter) => voter.text(),
            Self::Dns(server) => server.text(),
        }
    }
}

impl Edge {
    fn text(self) -> anyhow::Result<String> {
        self.cluster.check()?;
        let (voters, full_name) = (self.cluster.nearest_first(), self.cluster.full_name(&self.name));
        let site = self.cluster.site(self.admin, self.identity, self.data);
        let file = edge::File {
            listen: self.listen,
            tls: (!self.without_tls).then(|| edge::tls(self.tls_listen, &self.public)),
            proxy_v2_from: self.proxy_v2_from,
            handover: self.handover,
            other_edges: self.other_edges,
            quota: self.redis.map(|redis| QuotaFile { redis }),
            ..edge::file(site, self.name, &voters)
        };
        usable(problems::edge(file.clone()))?;
        print(&full_name, "edge", &file, &edge::settings())
    }
}

impl RegionAgent {
    fn text(self) -> anyhow::Result<String> {
        self.cluster.check()?;
        let (voters, full_name) = (self.cluster.nearest_first(), self.cluster.full_name(&self.node));
        let site = self.cluster.site(self.admin, self.identity, self.data);
        let file = region_agent::File {
            engines_listen: self.engines_listen,
            commands: BTreeMap::new(),
            ..region_agent::file(site, self.zone, self.node, self.ingress, self.logs, &voters)
        };
        usable(problems::region_agent(file.clone()))?;
        print(&full_name, "region-agent", &file, &region_agent::settings())
    }
}

impl Dns {
    fn text(self) -> anyhow::Result<String> {
        self.cluster.check()?;
        let (voters, full_name) = (self.cluster.nearest_first(), self.cluster.full_name(&self.name));
        let file = dns::file(
            self.cluster.site(self.admin, self.identity, self.data),
            self.name,
            self.listen,
            &voters,
        );
        usable(problems::dns(file.clone()))?;
        print(&full_name, "dns", &file, &dns::settings())
    }
}

impl ControlPlane {
    fn text(self) -> anyhow::Result<String> {
        self.cluster.check()?;
        let voters = self.cluster.with_ids()?;
        let full_name = self.cluster.full_name(&self.name);
        let is_own = |voter: &Voter| voter.region == self.cluster.region && voter.name == self.name;
        let Some((id, own)) = voters.iter().find(|(_, voter)| is_own(voter)).cloned() else {
            let names: Vec<String> =
                voters.iter().map(|(_, voter)| format!("{}/{}", voter.region, voter.name)).collect();
            return wrong(format!(
                "{full_name} is not one of the voters given with --member: {}",
                names.join(", ")
            ));
        };
        let every_address = (std::net::Ipv6Addr::UNSPECIFIED, own.address.port()).into();
        let site = self.cluster.site(self.admin, self.identity, self.data);
        let file = control_plane::File {
            authority: (!self.without_authority).then_some(self.authority),
            ..control_plane::file(site, self.name, id, self.listen.unwrap_or(every_address), voters)
        };
        usable(problems::control_plane(file.clone()))?;
        print(&full_name, "control-plane", &file, &control_plane::settings())
    }
}

impl Cluster {
    fn check(&self) -> anyhow::Result<()> {
        let mut problems = voter::problems(&self.voters);
        for (at, (known, _)) in self.dials.iter().enumerate() {
            if self.dials[..at].iter().any(|(other, _)| other == known) {
                problems.push(format!("--dial: {known} is given twice"));
            }
        }
        usable(problems)
    }

    /// `<region>/<name>`.
    fn full_name(&self, name: &NodeName) -> String {
        format!("{}/{name}", self.region)
    }

    fn nearest_first(&self) -> Vec<Voter> {
        voter::nearest_first(self.voters.iter().map(|option| option.voter.clone()).collect(), &self.region)
    }

    fn with_ids(&self) -> anyhow::Result<Vec<(u64, Voter)>> {
        let mut voters = Vec::new();
        for VoterOption { id, voter } in &self.voters {
            let Some(id) = id else {
                let Voter { region, name, address } = voter;
                return wrong(format!(
                    "--member: {region}/{name} needs an id that no other voter ever had, such as \
                     1:{region}/{name}={address}"
                ));
            };
            voters.push((id.get().into(), voter.clone()));
        }
        Ok(voters)
    }

    fn site(self, admin: SocketAddr, identity: PathBuf, data: PathBuf) -> Site {
        Site { region: self.region, admin, identity, data, dial_map: DialMap::new(self.dials) }
    }
}

/// `CONFIGURED=DIALLED`.
fn dial(text: &str) -> Result<(IpAddr, IpAddr), &'static str> {
    let pair = text.split_once('=').and_then(|(known, dialled)| known.parse().ok().zip(dialled.parse().ok()));
    pair.ok_or("must be two IP addresses, such as 10.0.0.4=192.168.0.4: the configured one, then the one to connect to")
}

fn usable(problems: Vec<String>) -> anyhow::Result<()> {
    if problems.is_empty() { Ok(()) } else { wrong(problems.join("; ")) }
}

fn wrong<T>(words: String) -> anyhow::Result<T> {
    Err(WrongUsage(words).into())
}

fn print(full_name: &str, role: &str, file: &impl Serialize, settings: &[Setting]) -> anyhow::Result<String> {
    let header = format!(
        "Written by `rhumb host config` for {role} {full_name}. To use an optional setting, remove the # before its name.\n\
         Check it on its host: rhumb host check --config {role}.toml --role {role}"
    );
    // All arguments can be written as TOML, except paths that are not UTF-8.
    annotated::toml(&header, file, settings)
        .or_else(|error| wrong(format!("cannot write this as TOML: {error}")))
}

#[cfg(test)]
mod tests;
