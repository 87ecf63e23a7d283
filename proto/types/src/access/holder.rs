//! Roles, levels of operators, and who holds a certificate.

use crate::intent::NodeKey;
use crate::name::NodeName;
use crate::text::text_form;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The role in a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    ControlPlane,
    Edge,
    RegionAgent,
    Dns,
    /// A person, or a program that acts for one.
    Operator,
}

/// What an operator may do. Each level includes those before it. It is in no certificate, so a change applies immediately.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// Reads.
    Viewer,
    /// Changes the intent.
    Operator,
    /// Changes the cluster itself, and who belongs to it.
    Admin,
}

/// `ROLE/REGION/HOST` or `operator/NAME`. Renewals keep the holder of a certificate.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Holder {
    Process(Role, NodeKey),
    Operator(NodeName),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("must be control-plane, edge, region-agent, dns or operator")]
pub struct BadRole;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("must be viewer, operator or admin")]
pub struct BadLevel;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("must be ROLE/REGION/HOST or operator/NAME, such as edge/eu-west/eu1")]
pub struct BadHolder;

crate::text_enum! { Role {
    ControlPlane: "control-plane",
    Edge: "edge",
    RegionAgent: "region-agent",
    Dns: "dns",
    Operator: "operator",
} or BadRole }

crate::text_enum! { Level {
    Viewer: "viewer",
    Operator: "operator",
    Admin: "admin",
} or BadLevel }

impl Role {
    pub const OF_HOSTS: [Self; 4] = [Self::ControlPlane, Self::Edge, Self::RegionAgent, Self::Dns];
    /// What a host gets unless its roles are named. A name server needs port 53 and a delegation.
    pub const USUAL: [Self; 3] = [Self::ControlPlane, Self::Edge, Self::RegionAgent];

    /// `edge, region-agent`
    pub fn list<'a>(roles: impl IntoIterator<Item = &'a Self>) -> String {
        roles.into_iter().map(|role| role.as_str()).collect::<Vec<_>>().join(", ")
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Process(role, host) => write!(f, "{role}/{host}"),
            Self::Operator(name) => write!(f, "{}/{name}", Role::Operator),
        }
    }
}

impl FromStr for Holder {
    type Err = BadHolder;

    fn from_str(text: &str) -> Result<Self, BadHolder> {
        let (role, name) = text.split_once('/').ok_or(BadHolder)?;
        match role.parse().map_err(|_| BadHolder)? {
            Role::Operator => name.parse().map(Self::Operator).map_err(|_| BadHolder),
            role => name.parse().map(|host| Self::Process(role, host)).map_err(|_| BadHolder),
        }
    }
}

text_form! { Holder }
