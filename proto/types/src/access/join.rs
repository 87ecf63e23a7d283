//! What a host or an operator without a valid certificate may ask a voter: one question and one reply for each
//! connection.

use super::{Grant, Role, Secret, Trust};
use crate::host_port::HostPort;
use crate::intent::NodeKey;
use crate::name::NodeName;
use crate::time::UnixMs;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Question {
    /// Only for the time in the reply.
    Time,
    /// What the token is good for. Uses nothing up.
    Look(Credentials),
    Join(Application),
    /// Renews the expired certificate that this connection has shown. The text is a certificate request in PEM.
    Return(String),
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Credentials {
    pub token: Secret,
    /// Chosen by the caller. With the same claim, a used token works again for the same host until it expires.
    pub claim: Secret,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Application {
    pub credentials: Credentials,
    /// Certificate requests in PEM.
    pub requests: BTreeMap<Role, String>,
    /// `None` for an operator.
    pub host: Option<Applicant>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Applicant {
    pub name: NodeName,
    /// An IP address or a host name.
    pub address: String,
    /// What its ports answer with, if no role listens there yet. It shows that the address leads to this host.
    pub proofs: BTreeMap<Role, Secret>,
    /// The id of the voter whose data it has.
    pub voter: Option<u64>,
    /// A certificate request for the edge's HTTPS port.
    pub public_request: Option<String>,
    #[serde(default)]
    pub public_address: Option<IpAddr>,
    #[serde(default)]
    pub dials_out: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Reply {
    /// By the voter's clock.
    pub unix_ms: UnixMs,
    #[serde(rename = "answer")]
    pub outcome: Outcome,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    Time,
    Offer {
        cluster: String,
        grant: Grant,
        is_for_group: bool,
        /// `None` from older releases.
        #[serde(default)]
        surroundings: Option<Surroundings>,
    },
    Welcome(Welcome),
    /// A certificate in PEM.
    Renewed(String),
    /// Why, and what to do.
    Refused(String),
    /// The same question may succeed in a moment.
    Unavailable(String),
}

/// What a host checks before it uses its token. Addresses are as its region must dial them.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Surroundings {
    pub cluster_version: u32,
    /// The members that respond.
    pub members: Vec<Member>,
    pub edges: Vec<HostPort>,
}

/// Certificates are in PEM.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Welcome {
    pub authority: String,
    pub trust: Trust,
    pub certificates: BTreeMap<Role, String>,
    pub public_certificate: Option<String>,
    /// The control plane, without the new host.
    pub members: Vec<Member>,
    /// The id of the host's own voter.
    pub voter: Option<u64>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Member {
    pub id: u64,
    pub name: NodeKey,
    pub address: HostPort,
    pub votes: bool,
}

impl Applicant {
    /// Where hosts of its own region or of others reach one of its roles. `None` if the address is malformed.
    pub fn address_of(&self, role: Role, is_from_afar: bool) -> Option<HostPort> {
        let public = self.public_address.filter(|_| is_from_afar).map(|public| public.to_string());
        HostPort::from_parts(public.as_ref().unwrap_or(&self.address), port(role))
            .filter(HostPort::is_dialable)
    }
}

/// The port of a role on a host that has joined.
pub fn port(role: Role) -> u16 {
    match role {
        Role::ControlPlane | Role::Operator => 7001,
        Role::Edge => 8443,
        Role::RegionAgent => 7443,
        Role::Dns => 53,
    }
}

/// The roles that other hosts connect to. Only clients connect to edges, maybe from another network.
pub const DIALLED: [Role; 2] = [Role::ControlPlane, Role::RegionAgent];
