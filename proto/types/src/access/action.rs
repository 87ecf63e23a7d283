//! Changes of access. They travel with a write, so that a host and its node come and go together.

use super::{Digest, Grant, Holder, Idempotency, Level, Permissions, Standing, TokenName, Trust};
use crate::intent::{Kind, NodeKey};
use crate::name::NodeName;
use crate::time::UnixMs;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;

/// Who makes a write, for the audit log, and what it does besides changing resources. Only voters fill this in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Act {
    pub by: Holder,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub action: Option<Action>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    Order(Order),
    Enrol(Enrolment),
    RequestApproval {
        digest: Digest,
        what: String,
        level: Level,
    },
    /// `level` is that of the operator who approves.
    Approve {
        id: String,
        level: Level,
    },
    /// Certificates of authorities in PEM. The first one signs.
    Trust(Vec<String>),
    /// Only an entry in the audit log.
    Note(String),
    /// Keeps a receipt of the write, and denies it if there is one.
    Once(Idempotency),
    /// A host has another address now.
    Move {
        host: NodeKey,
        address: IpAddr,
    },
    /// Replaces [`Trust::endorsements`].
    Endorse(Vec<String>),
    /// Adds what hosts remember and a restored cluster does not.
    Recall(Trust),
    /// Ends the actor's session of the console that would expire at this time.
    SignOut(UnixMs),
}

/// What an admin asks for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Order {
    Invite {
        digest: Digest,
        grant: Grant,
        seconds: u64,
        uses: u32,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        standing: Option<Standing>,
    },
    /// The id of an invitation.
    Withdraw(String),
    RemoveHost(NodeKey),
    Readmit(NodeKey),
    /// All certificates that the holder has now, with their renewals. An operator is removed.
    Revoke(Holder),
    SetLevel(NodeName, Level),
    /// `None`: nothing needs approval.
    RequireApproval(Option<BTreeSet<Kind>>),
    CreateApiToken {
        name: TokenName,
        digest: Digest,
        salt: Digest,
        permissions: Permissions,
        seconds: u64,
    },
    RevokeApiToken(TokenName),
}

/// A token is used.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enrolment {
    pub invitation: Digest,
    pub claim: Digest,
    /// The address of the host; empty for an operator.
    pub address: String,
    /// The IP address that the voter saw.
    pub from: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub public_address: Option<IpAddr>,
}

impl Order {
    /// Whether it only takes away what may be in the wrong hands. That must not wait for a second operator.
    pub fn is_urgent(&self) -> bool {
        matches!(self, Self::Revoke(_) | Self::Withdraw(_) | Self::RevokeApiToken(_))
    }
}

/// Entries of the audit log contain these texts, and all voters must write the same: they never change.
impl fmt::Display for Order {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Invite { digest, grant, seconds, uses, standing } => {
                write!(f, "invite {grant}: token {}, uses {uses}, valid {seconds} s", digest.short())?;
                match standing {
                    None => Ok(()),
                    Some(Standing { silent_seconds: None }) => write!(f, ", reusable"),
                    Some(Standing { silent_seconds: Some(it) }) => {
                        write!(f, ", reusable, hosts expire after {it} s")
                    }
                }
            }
            Self::Withdraw(id) => write!(f, "withdraw token {id}"),
            Self::RemoveHost(host) => write!(f, "remove host {host}"),
            Self::Readmit(host) => write!(f, "readmit host {host}"),
            Self::Revoke(holder) => write!(f, "revoke the certificates of {holder}"),
            Self::SetLevel(name, level) => write!(f, "give operator {name} level {level}"),
            Self::RequireApproval(None) => write!(f, "require no approval"),
            Self::RequireApproval(Some(kinds)) => {
                write!(f, "require approval for what admins do")?;
                kinds.iter().try_for_each(|kind| write!(f, ", {kind}"))
            }
            Self::CreateApiToken { name, digest, salt: _, permissions, seconds } => {
                write!(f, "create API token {name} ({}): {permissions}, valid {seconds} s", digest.short())
            }
            Self::RevokeApiToken(name) => write!(f, "revoke API token {name}"),
        }
    }
}
