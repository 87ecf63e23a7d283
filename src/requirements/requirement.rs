//! One thing that a role needs, as JSON and as text.

use serde::Serialize;
use std::fmt::{self, Display};
use types::access::Role;
use types::{Engine, text_enum};

#[derive(Debug, Serialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum Requirement {
    /// Others connect to the role at these ports.
    Inbound { protocol: Protocol, first_port: u16, last_port: u16, from: Vec<PortUser> },
    /// The role connects to something outside of the cluster. Without a port, the operator chooses it.
    Outbound { protocol: Protocol, port: Option<u16>, to: &'static str },
    /// Rights on the objects whose names begin with `prefix`, after the prefix in the bucket's URL.
    Bucket { bucket: BucketKind, all_regions: bool, prefix: &'static str, rights: &'static [BucketRight] },
    /// A package of PyPI that the engine needs, but does not depend on.
    Package { engine: Engine, name: &'static str },
    /// Space in the role's data directory. The rows of a role add up.
    Disk { bytes: u64, purpose: &'static str },
    /// Memory besides what grows with the load. The rows of a role add up.
    Memory { bytes: u64, purpose: &'static str },
    /// The largest request that a proxy in front of the role must pass.
    RequestBody { bytes: u64 },
}

#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Protocol {
    Tcp,
    Udp,
}

/// Who connects to a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(into = "String")]
pub enum PortUser {
    /// In any region.
    Role(Role),
    /// The engines of the same region, and nobody else: whoever reaches such a port can run code there.
    Engines,
    Clients,
    ApiClients,
    Monitoring,
}

#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum BucketKind {
    Weights,
    Usage,
    Backups,
    Store,
}

#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum BucketRight {
    List,
    Read,
    /// Create and replace objects.
    Write,
    /// Upload in parts, and abort that.
    Multipart,
    Delete,
}

text_enum! { Protocol { Tcp: "TCP", Udp: "UDP", } }
text_enum! { BucketKind { Weights: "weights", Usage: "usage", Backups: "backups", Store: "store", } }
text_enum! { BucketRight { List: "list", Read: "read", Write: "write", Multipart: "multipart", Delete: "delete", } }

impl Requirement {
    /// Whether this is a port that `role` connects to.
    pub fn is_port_for(&self, role: Role) -> bool {
        matches!(self, Self::Inbound { from, .. } if from.contains(&PortUser::Role(role)))
    }
}

impl Display for Requirement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mib = |bytes: &u64| bytes.div_ceil(1 << 20);
        match self {
            Self::Inbound { protocol, first_port, last_port, from } => {
                write!(f, "{protocol} {first_port}")?;
                if last_port != first_port {
                    write!(f, "-{last_port}")?;
                }
                write!(f, " from {}", joined(from))
            }
            Self::Outbound { protocol, port: Some(port), to } => write!(f, "{protocol} {port} to {to}"),
            Self::Outbound { protocol, port: None, to } => write!(f, "{protocol} to {to}"),
            Self::Bucket { bucket, all_regions, prefix, rights } => {
                write!(f, "{bucket} bucket")?;
                if *all_regions {
                    write!(f, " of every region")?;
                }
                if !prefix.is_empty() {
                    write!(f, ", below {prefix}")?;
                }
                write!(f, ": {}", joined(rights))
            }
            Self::Package { engine, name } => write!(f, "package {name} for {engine}"),
            Self::Disk { bytes, purpose } => write!(f, "{} MiB of disk {purpose}", mib(bytes)),
            Self::Memory { bytes, purpose } => write!(f, "{} MiB of memory {purpose}", mib(bytes)),
            Self::RequestBody { bytes } => write!(f, "proxies that pass bodies of {} MiB", mib(bytes)),
        }
    }
}

impl Display for PortUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Role(role) => role.as_str(),
            Self::Engines => "engines",
            Self::Clients => "clients",
            Self::ApiClients => "api-clients",
            Self::Monitoring => "monitoring",
        })
    }
}

impl From<PortUser> for String {
    fn from(user: PortUser) -> Self {
        user.to_string()
    }
}

fn joined(all: &[impl Display]) -> String {
    Vec::from_iter(all.iter().map(ToString::to_string)).join(", ")
}
