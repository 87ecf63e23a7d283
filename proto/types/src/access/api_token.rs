//! Tokens with which programs call the admin API, and the receipts that make their creates safe to repeat.

use super::{Digest, Holder, Level, Secret};
use crate::ClusterVersion;
use crate::intent::Revision;
use crate::name::{NodeName, TenantName};
use crate::time::UnixMs;
use data_encoding::BASE32_NOPAD;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

/// What voters store of a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiToken {
    pub name: TokenName,
    /// The digest of the secret, which is stored nowhere.
    pub digest: Digest,
    /// Random, and known only to voters. Keys are derived from it, so a leaked token does not reveal the keys that it
    /// has created.
    pub salt: Digest,
    pub permissions: Permissions,
    pub expires_unix_ms: UnixMs,
    pub created_by: Holder,
}

/// What a token may do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Permissions {
    pub level: Level,
    pub scope: Scope,
    /// Only these tenants, with their keys and usage. Null: all.
    pub tenants: Option<BTreeSet<TenantName>>,
}

/// The part of the API that a token may use. Each scope includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Scope {
    /// Keys. Tenants and their usage can only be read.
    Keys,
    /// Tenants, keys and usage.
    Tenants,
    /// Everything but transcripts.
    Cluster,
    /// Also exports of transcripts, which have the text of tenants.
    Transcripts,
}

/// The name of a token. The token acts as the operator `api-NAME`, so older releases can read its audit entries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct TokenName(NodeName);

/// A whole token, as a program has it: `rha1_<name>_<26 characters of base32>`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bearer {
    pub name: TokenName,
    pub secret: Secret,
}

/// Identifies a create by its `Idempotency-Key`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Idempotency {
    /// The digest of the token and the idempotency key.
    pub id: Digest,
    /// The digest of the request, to notice an idempotency key that is used for another one.
    pub request: Digest,
}

/// Stored together with what a create has written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    pub of: Idempotency,
    pub revision: Revision,
    pub unix_ms: UnixMs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the name of an API token must match [a-z][a-z0-9-]{{0,27}}")]
pub struct BadTokenName;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("must be keys, tenants, cluster or transcripts")]
pub struct BadScope;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "this is not an API token; API tokens begin with {} and come from `rhumb access api-token create`",
    Bearer::PREFIX
)]
pub struct BadBearer;

crate::text_enum! { Scope {
    Keys: "keys",
    Tenants: "tenants",
    Cluster: "cluster",
    Transcripts: "transcripts",
} or BadScope }

impl Scope {
    pub fn since(self) -> ClusterVersion {
        match self {
            Self::Keys | Self::Tenants | Self::Cluster => ClusterVersion::ISSUES_API_TOKENS,
            Self::Transcripts => ClusterVersion::KEEPS_TRANSCRIPTS,
        }
    }
}

impl Permissions {
    pub fn includes(&self, tenant: &TenantName) -> bool {
        self.tenants.as_ref().is_none_or(|tenants| tenants.contains(tenant))
    }
}

/// Entries of the audit log contain this text, so it never changes.
impl fmt::Display for Permissions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "level {}, scope {}", self.level, self.scope)?;
        self.tenants.iter().flatten().try_for_each(|tenant| write!(f, ", tenant/{tenant}"))
    }
}

impl TokenName {
    const OPERATOR_PREFIX: &str = "api-";

    pub fn operator(&self) -> &NodeName {
        &self.0
    }
}

impl FromStr for TokenName {
    type Err = BadTokenName;

    fn from_str(name: &str) -> Result<Self, BadTokenName> {
        let operator = format!("{}{name}", Self::OPERATOR_PREFIX).parse().ok();
        operator.filter(|_| crate::name::is_label(name)).map(Self).ok_or(BadTokenName)
    }
}

impl fmt::Display for TokenName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.as_str()[Self::OPERATOR_PREFIX.len()..])
    }
}

crate::text::text_form! { TokenName }

impl Bearer {
    pub const PREFIX: &str = "rha1_";

    /// The whole token, to be shown once.
    pub fn reveal(&self) -> String {
        format!("{}{}_{}", Self::PREFIX, self.name, BASE32_NOPAD.encode(&self.secret.0).to_ascii_lowercase())
    }
}

impl FromStr for Bearer {
    type Err = BadBearer;

    fn from_str(text: &str) -> Result<Self, BadBearer> {
        let read = || {
            let (name, secret) = text.strip_prefix(Self::PREFIX)?.split_once('_')?;
            let secret = BASE32_NOPAD.decode(secret.to_ascii_uppercase().as_bytes()).ok()?;
            Some(Self { name: name.parse().ok()?, secret: Secret(secret.try_into().ok()?) })
        };
        read().ok_or(BadBearer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn token_is_read_whole_or_not_at_all(name in "[a-z][a-z0-9-]{0,27}", secret: [u8; 16], cut in 1_usize..27, junk in "\\PC*") {
            let bearer = Bearer { name: name.parse().unwrap(), secret: Secret(secret) };
            let text = bearer.reveal();
            prop_assert_eq!(text.parse(), Ok(bearer));
            prop_assert_eq!(text[..text.len() - cut].parse::<Bearer>(), Err(BadBearer));
            let prefixed = format!("rha1_{junk}");
            prop_assert_eq!(prefixed.parse::<Bearer>(), Err(BadBearer));
        }
    }
}
