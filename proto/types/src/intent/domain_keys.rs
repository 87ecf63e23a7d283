//! The keys that belong to domains. Each private key goes only to the role that uses it, in Base64.

use super::is_default;
use crate::{DomainName, ServerKey, UnixMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A DNSSEC key. A zone is signed with each key that it has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DnsKey {
    pub domain: DomainName,
    /// The key tag, as in its DS record.
    pub tag: u16,
    /// What the parent zone needs: `TAG 13 2 DIGEST`.
    pub ds: String,
    /// PKCS #8, for name servers.
    pub private_key: ServerKey,
}

impl DnsKey {
    /// A rollover waits this long before resolvers are sure to know a new key.
    pub const TTL_SECONDS: u32 = 3600;
}

/// A certificate that edges show to clients who ask for one of its names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Certificate {
    /// Its domain, or else the first of its names.
    pub name: DomainName,
    /// What it is valid for. These may begin with `*.`.
    pub names: Vec<String>,
    pub begins_unix_ms: UnixMs,
    pub ends_unix_ms: UnixMs,
    /// The ACME directory that issued it. Absent: an operator has added it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub directory: Option<String>,
    /// In PEM, leaf first.
    pub chain: String,
    /// In DER, for edges.
    pub private_key: ServerKey,
}

/// The dealings of a domain with its CA. They are replicated, so that a new leader does not order sooner than the last.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AcmeState {
    pub domain: DomainName,
    /// A digest of the settings and names to which `failures` and `not_before_unix_ms` apply.
    pub settings: String,
    /// The directory that knows the account.
    pub directory: String,
    /// Its credentials, for the leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account: Option<ServerKey>,
    /// What name servers and edges show to the CA while an order is open.
    #[serde(default, skip_serializing_if = "is_default")]
    pub proofs: Vec<Proof>,
    /// Orders since the last one that succeeded.
    pub failures: u32,
    /// The earliest time of the next order.
    pub not_before_unix_ms: UnixMs,
    /// Why the last order failed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub problem: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Proof {
    pub name: DomainName,
    /// SHA-256 of the key authorisation in Base64 for URLs, which is also the value of the TXT record.
    pub digest: String,
}

impl Certificate {
    pub fn covers(&self, name: &str) -> bool {
        let parent = name.split_once('.').map(|(_, parent)| parent);
        self.names.iter().any(|own| own == name || parent.is_some() && own.strip_prefix("*.") == parent)
    }

    /// The time at which this many sixths of its life are over. Lives are getting shorter, so no number of days would do.
    pub fn after_sixths(&self, sixths: u64) -> UnixMs {
        let life_ms = self.ends_unix_ms.0.saturating_sub(self.begins_unix_ms.0);
        self.begins_unix_ms + Duration::from_millis(life_ms / 6 * sixths)
    }
}

impl Proof {
    pub fn record_name(&self) -> Option<DomainName> {
        self.name.below("_acme-challenge").ok()
    }
}
