//! Where the files of a host are, and where its roles listen. The units in `packaging/` agree with this.

use anyhow::Context;
use clap::Args;
use client::VoterAddress;
use identity::Role;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use terminal::failure::Problems;
use types::access::join::port;
use types::{DialMap, NodeKey, NodeName};

#[derive(Debug, Clone, Args)]
pub struct Layout {
    /// Use etc/rhumb and var/lib/rhumb below this directory, and leave systemd alone
    #[arg(long, value_name = "DIR", default_value = "/", hide_default_value = true)]
    #[arg(value_parser = |text: &str| std::path::absolute(text))]
    root: PathBuf,
}

/// What the configuration of every role says.
pub struct Configured {
    pub host: NodeKey,
    pub admin: SocketAddr,
    pub identity: PathBuf,
    pub data: PathBuf,
    pub voters: Vec<VoterAddress>,
    pub dial_map: DialMap,
}

impl Layout {
    pub fn is_system(&self) -> bool {
        self.root == Path::new("/")
    }

    pub fn etc(&self) -> PathBuf {
        self.root.join("etc/rhumb")
    }

    pub fn state(&self) -> PathBuf {
        self.root.join("var/lib/rhumb")
    }

    pub fn config(&self, role: Role) -> PathBuf {
        self.etc().join(format!("{role}.toml"))
    }

    /// Belongs to the user of the role.
    pub fn home(&self, role: Role) -> PathBuf {
        self.state().join(role.as_str())
    }

    pub fn identity(&self, role: Role) -> PathBuf {
        self.home(role).join("identity")
    }

    pub fn data(&self, role: Role) -> PathBuf {
        self.home(role).join("data")
    }

    pub fn authority(&self) -> PathBuf {
        self.home(Role::ControlPlane).join("authority")
    }

    /// The directory of the certificate for clients.
    pub fn public(&self) -> PathBuf {
        self.etc().join("edge/public")
    }

    /// What clients trust, until the edge has a certificate from elsewhere.
    pub fn clients_authority(&self) -> PathBuf {
        self.etc().join("ca.pem")
    }

    /// Exists while the host is being set up.
    pub fn staging(&self) -> PathBuf {
        self.state().join(".staging")
    }

    pub fn receipt(&self) -> PathBuf {
        self.state().join("receipt.json")
    }

    /// The cluster that this host has last founded or tried to found, or has had a voter of. It outlasts `rhumb host leave`.
    pub fn last_cluster(&self) -> Option<String> {
        let name = std::fs::read_to_string(self.state().join(LAST_CLUSTER)).ok()?;
        name.parse::<NodeName>().is_ok().then_some(name)
    }

    pub fn set_last_cluster(&self, cluster: &str) -> std::io::Result<()> {
        disk::write_atomically(&self.state().join(LAST_CLUSTER), cluster, disk::Readers::Everybody)
    }

    /// Deletes those of all roles, the configurations first. Returns whether there were any.
    pub fn delete_files(&self) -> anyhow::Result<bool> {
        let files = Role::OF_HOSTS
            .map(|role| self.config(role))
            .into_iter()
            .chain([self.clients_authority(), self.receipt()]);
        let mut were_any = false;
        for path in files.chain(Role::OF_HOSTS.map(|role| self.home(role))).chain([self.staging()]) {
            match if path.is_dir() { std::fs::remove_dir_all(&path) } else { std::fs::remove_file(&path) } {
                Ok(()) => were_any = true,
                // The home of a role may be a disk of its own, which is empty now.
                Err(error) if [ErrorKind::NotFound, ErrorKind::ResourceBusy].contains(&error.kind()) => {}
                Err(error) => return Err(error).with_context(|| format!("cannot delete {}", path.display())),
            }
        }
        Ok(were_any)
    }

    /// The roles that have a configuration.
    pub fn roles(&self) -> Vec<Role> {
        Role::OF_HOSTS.into_iter().filter(|role| self.config(*role).exists()).collect()
    }

    pub fn configured(&self, role: Role) -> anyhow::Result<Configured> {
        Configured::read(&self.config(role), role)
    }

    pub fn require_rights(&self) -> anyhow::Result<()> {
        if self.is_system() && !nix::unistd::geteuid().is_root() {
            return Err(Problems::one(
                "only root can change /etc/rhumb and /var/lib/rhumb",
                "run this with sudo, or use another directory with --root",
            ));
        }
        Ok(())
    }
}

impl Configured {
    pub fn read(path: &Path, role: Role) -> anyhow::Result<Self> {
        Ok(match role {
            Role::ControlPlane => {
                let control_plane::File { region, name, admin, identity, data, voters, dial_map, .. } =
                    configuration::parse(path, role.as_str())?;
                let voters = voters
                    .into_iter()
                    .map(|it| VoterAddress { address: it.address, server_name: it.server_name });
                Self {
                    host: NodeKey { region, node: name },
                    admin,
                    identity,
                    data,
                    voters: voters.collect(),
                    dial_map,
                }
            }
            Role::Edge => {
                let edge::File { region, name, admin, identity, data, control_plane, dial_map, .. } =
                    configuration::parse(path, role.as_str())?;
                Self {
                    host: NodeKey { region, node: name },
                    admin,
                    identity,
                    data,
                    voters: control_plane,
                    dial_map,
                }
            }
            Role::Dns => {
                let dns::File {
                    region, name, admin, identity, data, control_plane: voters, dial_map, ..
                } = configuration::parse(path, role.as_str())?;
                Self { host: NodeKey { region, node: name }, admin, identity, data, voters, dial_map }
            }
            Role::RegionAgent | Role::Operator => {
                let region_agent::File {
                    region, node, admin, identity, data, control_plane, dial_map, ..
                } = configuration::parse(path, role.as_str())?;
                Self {
                    host: NodeKey { region, node },
                    admin,
                    identity,
                    data,
                    voters: control_plane,
                    dial_map,
                }
            }
        })
    }
}

/// Where a role listens for others. A host with a loopback address uses only that one, so that several fit on one
/// machine.
pub fn listen(role: Role, address: &str) -> SocketAddr {
    let has_ipv6 = || TcpListener::bind((Ipv6Addr::UNSPECIFIED, 0)).is_ok();
    let all = || if has_ipv6() { IpAddr::from(Ipv6Addr::UNSPECIFIED) } else { Ipv4Addr::UNSPECIFIED.into() };
    // systemd-resolved has port 53 of a loopback address, so a name server cannot have that of all addresses.
    let own = address.parse().ok().filter(|own| role == Role::Dns && client::own_address::is_own(*own));
    SocketAddr::new(loopback(address).or(own).unwrap_or_else(all), port(role))
}

pub fn admin(role: Role, address: &str) -> SocketAddr {
    let port = match role {
        Role::Edge => 9101,
        Role::RegionAgent => 9102,
        Role::ControlPlane | Role::Operator => 9103,
        Role::Dns => 9104,
    };
    SocketAddr::new(loopback(address).unwrap_or(Ipv4Addr::LOCALHOST.into()), port)
}

fn loopback(address: &str) -> Option<IpAddr> {
    address.parse().ok().filter(IpAddr::is_loopback)
}

const LAST_CLUSTER: &str = "last-cluster";
