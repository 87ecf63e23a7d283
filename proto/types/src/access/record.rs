//! What voters store about access.

use super::{ApiToken, AuditEntry, Digest, Holder, Level, Receipt, Role, SignOuts, Trust};
use crate::id::KeyId;
use crate::intent::{Kind, NodeKey};
use crate::name::{NodeName, RegionName, ZoneName};
use crate::time::UnixMs;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

/// One row of the state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Record {
    Invitation(Invitation),
    Host(Host),
    Operator(Operator),
    /// Until then, the roles of a host may renew certificates that have expired.
    Readmission {
        host: NodeKey,
        until_unix_ms: UnixMs,
    },
    /// Changes of these kinds need the approval of a second operator, and so does all that only admins may do.
    ApprovalPolicy(BTreeSet<Kind>),
    ApprovalRequest(ApprovalRequest),
    Trust(Arc<Trust>),
    Audit(Arc<AuditEntry>),
    ApiToken(ApiToken),
    Receipt(Receipt),
    KeyOrigin(KeyOrigin),
    SignOuts(SignOuts),
}

/// Who has created an API key. It is no field of the key, so that no writer can choose it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyOrigin {
    pub key: KeyId,
    pub created_by: Holder,
    /// Only API tokens that are limited to tenants have set its models, limits and expiry, so they may lift them too.
    pub is_self_managed: bool,
}

/// What the holder of a token may become.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    /// The digest of the token's secret, which is stored nowhere.
    pub digest: Digest,
    pub grant: Grant,
    pub expires_unix_ms: UnixMs,
    pub uses: u32,
    pub used: u32,
    pub last_use: Option<Use>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standing: Option<Standing>,
}

/// Makes `uses` the number of hosts that a token has at a time. One that names a host works again when that is gone.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standing {
    /// Its hosts are removed when they have been silent for this long. `None`: never.
    pub silent_seconds: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Grant {
    /// Without a name, the host chooses one that is free. With a name, it takes the place of the host that has it.
    Host { region: RegionName, zone: ZoneName, name: Option<NodeName>, roles: BTreeSet<Role> },
    /// Replaces earlier credentials of this operator.
    Operator { name: NodeName, level: Level, until_unix_ms: Option<UnixMs> },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Use {
    pub unix_ms: UnixMs,
    /// The IP address that the voter saw.
    pub from: String,
}

/// A host that has joined.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    pub name: NodeKey,
    pub roles: BTreeSet<Role>,
    /// An IP address or a host name.
    pub address: String,
    /// Its certificates carry this time, which tells them from earlier ones of the same name.
    pub enrolled_unix_ms: UnixMs,
    /// Identifies its join, which it may repeat if a response was lost.
    pub claim: Digest,
    /// Where hosts of other regions reach it, if not at `address`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub public_address: Option<IpAddr>,
    /// The [standing](Standing) token with which it has joined.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<Digest>,
    /// From that token, which may be withdrawn sooner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silent_seconds: Option<u64>,
}

/// An operator who was invited.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operator {
    pub name: NodeName,
    pub level: Level,
    /// `None`: until an admin removes the operator.
    pub until_unix_ms: Option<UnixMs>,
    pub enrolled_unix_ms: UnixMs,
    pub claim: Digest,
}

/// A change that waits for a second operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApprovalRequest {
    /// The digest of the operator and the whole change, so that the approval fits nothing else.
    pub digest: Digest,
    pub by: Holder,
    pub what: String,
    /// What the change needs, and so the operator who approves it.
    pub level: Level,
    pub expires_unix_ms: UnixMs,
    pub approved_by: Option<Holder>,
}

impl Invitation {
    /// Whether each host that uses it takes the place of the one before.
    pub fn is_reusable(&self) -> bool {
        self.standing.is_some() && matches!(self.grant, Grant::Host { name: Some(_), .. })
    }
}

impl Host {
    /// An IP address or a host name.
    pub fn address_from(&self, region: &RegionName) -> String {
        let public = self.public_address.filter(|_| *region != self.name.region);
        public.map_or_else(|| self.address.clone(), |public| public.to_string())
    }
}

impl Record {
    /// Identifies the row. Keys of one kind sort together, and entries of the audit log by number.
    pub fn key(&self) -> String {
        match self {
            Self::Invitation(invitation) => format!("invitation/{}", invitation.digest),
            Self::Host(host) => format!("host/{}", host.name),
            Self::Operator(operator) => format!("operator/{}", operator.name),
            Self::Readmission { host, .. } => format!("readmission/{host}"),
            Self::ApprovalPolicy(_) => "approval-policy".to_owned(),
            Self::ApprovalRequest(request) => format!("approval-request/{}", request.digest),
            Self::Trust(_) => "trust".to_owned(),
            Self::Audit(entry) => format!("audit/{:020}", entry.number),
            Self::ApiToken(token) => format!("api-token/{}", token.name.operator()),
            Self::Receipt(receipt) => format!("receipt/{}", receipt.of.id),
            Self::KeyOrigin(origin) => format!("key-origin/{}", origin.key),
            Self::SignOuts(ended) => format!("sign-outs/{}", ended.name),
        }
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host { region, name: None, roles, .. } => {
                write!(f, "a host in {region} ({})", Role::list(roles))
            }
            Self::Host { region, name: Some(name), roles, .. } => {
                write!(f, "host {region}/{name} ({})", Role::list(roles))
            }
            Self::Operator { name, level, .. } => write!(f, "operator {name} ({level})"),
        }
    }
}
