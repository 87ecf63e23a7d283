//! Tokens for the admin API. The secret is generated here; the control plane only gets its hash.

use crate::seed::Seed;
use crate::{Cluster, Result};
use schemars::JsonSchema;
use serde::Serialize;
use std::time::Duration;
use types::access::{ApiToken, Bearer, Digest, Holder, Order, Permissions, Record, Secret, TokenName};
use types::{TenantName, UnixMs};

/// A token that is not stored yet.
pub struct NewToken {
    pub bearer: Bearer,
    /// What makes it valid.
    pub order: Order,
}

/// An API token, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "Token")]
pub struct Row {
    /// The audit log calls it `operator/api-NAME`.
    #[schemars(with = "String")]
    pub name: TokenName,
    #[serde(flatten)]
    pub permissions: Permissions,
    pub expires_unix_ms: UnixMs,
    pub created_by: Holder,
}

impl NewToken {
    pub fn new(name: TokenName, permissions: Permissions, lifetime: Duration, seed: &Seed) -> Self {
        let bearer = Bearer { name: name.clone(), secret: Secret(seed.bytes("secret")) };
        let (digest, salt, seconds) =
            (bearer.secret.digest(), Digest(seed.bytes("salt")), lifetime.as_secs());
        Self { bearer, order: Order::CreateApiToken { name, digest, salt, permissions, seconds } }
    }

    pub async fn create(&self, cluster: &Cluster) -> Result<()> {
        cluster.order(&self.order).await
    }
}

impl From<ApiToken> for Row {
    fn from(
        ApiToken { name, permissions, expires_unix_ms, created_by, digest: _, salt: _ }: ApiToken,
    ) -> Self {
        Self { name, permissions, expires_unix_ms, created_by }
    }
}

/// Includes those that have expired in the last week.
pub async fn list(cluster: &Cluster) -> Result<Vec<Row>> {
    let row = |record| match record {
        Record::ApiToken(token) => Some(token.into()),
        _ => None,
    };
    Ok(cluster.access().await?.into_iter().filter_map(row).collect())
}

/// The tokens that are limited to tenants, and have this one.
pub async fn for_tenant(cluster: &Cluster, tenant: &TenantName) -> Result<Vec<Row>> {
    let mut all = list(cluster).await?;
    all.retain(|row| row.permissions.tenants.as_ref().is_some_and(|tenants| tenants.contains(tenant)));
    Ok(all)
}

/// As voters allow it.
pub const LIFE_MAX: Duration = Duration::from_secs(5 * 366 * 86_400);
