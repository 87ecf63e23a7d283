//! What `rhumb init` and `rhumb join` are told about the host itself.

use super::layout;
use anyhow::Context;
use clap::Args;
use identity::Role;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::net::{IpAddr, SocketAddr};
use terminal::failure::WrongUsage;
use toml::{Table, Value};
use types::{HostPort, NodeName};

/// The names of the fields are those of the options.
#[derive(Debug, Clone, Default, Args, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct OwnOptions {
    /// Name of this host in its region [default: from its host name]
    #[arg(long)]
    pub name: Option<NodeName>,
    /// IP address or host name at which other hosts reach this one [default: that of its route to the cluster]
    #[arg(long, value_name = "HOST", value_parser = host_only)]
    pub address: Option<String>,
    /// IP address at which other regions reach it instead, as behind 1:1 NAT
    #[arg(long, value_name = "IP", value_parser = host_address)]
    pub public_address: Option<IpAddr>,
    /// IP address on which the roles listen for clients and other hosts [default: all]
    #[arg(long, value_name = "IP")]
    pub listen_address: Option<IpAddr>,
    /// IP address for health checks and metrics, which need no credentials [default: 127.0.0.1]
    #[arg(long, value_name = "IP")]
    pub admin_address: Option<IpAddr>,
    /// A setting for the file of a role, with its value in TOML, such as edge.idle_seconds=900; can be repeated
    #[arg(long, value_name = "ROLE.NAME=VALUE", value_parser = setting)]
    pub set: Vec<(Role, Table)>,
    #[arg(skip)]
    pub dial_out: bool,
}

impl OwnOptions {
    pub fn listen(&self, role: Role, address: &str) -> SocketAddr {
        let usual = layout::listen(role, address);
        match self.listen_address {
            _ if self.dial_out && role == Role::RegionAgent => {
                SocketAddr::new(layout::admin(role, address).ip(), usual.port())
            }
            given => SocketAddr::new(given.unwrap_or(usual.ip()), usual.port()),
        }
    }

    /// `kept` is what the role has had so far.
    pub fn admin(&self, role: Role, address: &str, kept: Option<SocketAddr>) -> SocketAddr {
        let usual = kept.unwrap_or(layout::admin(role, address));
        SocketAddr::new(self.admin_address.unwrap_or(usual.ip()), usual.port())
    }

    /// The file of a role, with what `--set` says. `C` is what the role makes of it.
    pub fn customised<F, C>(&self, role: Role, file: F) -> anyhow::Result<F>
    where
        F: Serialize + DeserializeOwned + Clone,
        C: TryFrom<F, Error: ToString>,
    {
        let wrong = |why: &str| WrongUsage(format!("--set for the {role}: {}", why.trim()));
        let problems = |file: F| C::try_from(file).err().map(|bad| bad.to_string()).unwrap_or_default();
        let mut table = Table::try_from(&file)?;
        self.set.iter().filter(|(of, _)| *of == role).for_each(|(_, setting)| merge(&mut table, setting));
        let changed: F = table.try_into().map_err(|error: toml::de::Error| wrong(error.message()))?;
        // A draft has problems of its own, such as no voters.
        let before = problems(file);
        match problems(changed.clone()).lines().rfind(|problem| !before.contains(problem)) {
            Some(new) => Err(wrong(new).into()),
            None => Ok(changed),
        }
    }
}

pub(super) fn merge(table: &mut Table, changes: &Table) {
    for (name, change) in changes {
        match (table.get_mut(name), change) {
            (Some(Value::Table(inner)), Value::Table(changes)) => merge(inner, changes),
            _ => drop(table.insert(name.clone(), change.clone())),
        }
    }
}

/// A value that is not TOML is a string, because shells remove quotes.
fn setting(text: &str) -> Result<(Role, Table), &'static str> {
    let wrong = "must be like edge.idle_seconds=900, for control-plane, edge, region-agent or dns";
    let (role, assignment) = text.split_once('.').ok_or(wrong)?;
    let role = role.parse().ok().filter(|role| Role::OF_HOSTS.contains(role)).ok_or(wrong)?;
    let (name, value) = assignment.split_once('=').ok_or(wrong)?;
    let table = assignment.parse().or_else(|_| format!("{name}={}", Value::from(value)).parse());
    let table: Table = table.map_err(|_| wrong)?;
    if FROM_CLUSTER.iter().any(|name| table.contains_key(*name)) {
        Err("must not change what the host is or where its files are; the token and the cluster decide that")
    } else {
        Ok((role, table))
    }
}

fn host_address(text: &str) -> Result<IpAddr, &'static str> {
    let address = text.trim_matches(['[', ']']).parse().ok();
    address
        .filter(|it: &IpAddr| !it.is_unspecified() && !it.is_multicast())
        .ok_or("must be the IP address of a host")
}

/// The first label of the host name, made to fit.
pub fn own_name(suffix: Option<&str>) -> anyhow::Result<NodeName> {
    let host_name = host_name();
    as_name(&host_name, suffix)
        .with_context(|| format!("the host name {host_name:?} is not usable as a name; give one with --name"))
}

pub fn as_name(text: &str, suffix: Option<&str>) -> Option<NodeName> {
    let label =
        text.split('.').next()?.to_ascii_lowercase().replace(|it: char| !it.is_ascii_alphanumeric(), "-");
    let prefix = if label.starts_with(|first: char| first.is_ascii_digit()) { "h" } else { "" };
    let suffix = suffix.map(|suffix| format!("-{suffix}")).unwrap_or_default();
    let start: String = prefix.chars().chain(label.chars()).take(NAME_CHARS_MAX - suffix.len()).collect();
    format!("{}{suffix}", start.trim_end_matches('-')).parse().ok()
}

fn host_only(text: &str) -> Result<String, &'static str> {
    let host = text.trim_matches(['[', ']']).to_ascii_lowercase();
    let is_usable = HostPort::from_parts(&host, 1).is_some_and(|address| address.is_dialable());
    is_usable
        .then_some(host)
        .ok_or("must be an IP address or a host name at which other hosts reach this one, without a port")
}

pub fn host_name() -> String {
    std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned()
}

const FROM_CLUSTER: [&str; 10] =
    ["region", "zone", "name", "node", "id", "voters", "control_plane", "identity", "data", "authority"];
const NAME_CHARS_MAX: usize = 32;

/// Also takes the words of `rhumb run` and `rhumb logs`.
pub fn role(text: &str) -> anyhow::Result<Role> {
    match text {
        "voter" => Ok(Role::ControlPlane),
        "agent" => Ok(Role::RegionAgent),
        other => Ok(other.parse()?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_merged_into_the_file_of_their_role() {
        let given = [
            "edge.tls.key=/etc/my key.pem",
            "edge.from=['10.0.0.0/8']",
            "edge.idle = 9",
            "region-agent.idle=1",
        ];
        let own =
            OwnOptions { set: given.map(|text| setting(text).unwrap()).into(), ..OwnOptions::default() };
        let file = |text: &str| text.parse::<Table>().unwrap();
        assert_eq!(
            own.customised::<_, Table>(Role::Edge, file("idle = 620\ntls = { listen = 'all', key = 'old' }"))
                .unwrap(),
            file("idle = 9\nfrom = ['10.0.0.0/8']\ntls = { listen = 'all', key = '/etc/my key.pem' }")
        );
        assert!(["edge", "edge.idle", "operator.a=1", "edge.=1"].iter().all(|text| setting(text).is_err()));
    }

    #[test]
    fn host_names_of_clouds_become_names() {
        let name = |text, suffix| as_name(text, suffix).map(String::from);
        assert_eq!(name("GPU_07.eu.example.net", None).unwrap(), "gpu-07");
        assert_eq!(name("3f2a9c", None).unwrap(), "h3f2a9c");
        assert_eq!(
            name("gke-production-cluster-gpu-pool-1a2b3c4d-x7k2", Some("9f3e")).unwrap(),
            "gke-production-cluster-gpu-9f3e"
        );
        assert_eq!(name("", None), None);
    }
}
