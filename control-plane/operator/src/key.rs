//! API keys. The control plane only gets the hash of a secret.

use crate::error::{Failure, Result};
use crate::limits::LimitsChange;
use crate::patch::{Patch, given};
use crate::resources::{Resources, all, check_revision, require};
use crate::seed::Seed;
use crate::{Cluster, Plan};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use types::intent::{Expect, Key, Limits, Operation, Resource, ResourceId, Revision, Stored, Tenant};
use types::{ApiKey, KeyId, ModelName, TenantName, UnixMs};

#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewKey {
    /// The tenant that is billed for the key's requests.
    pub tenant: TenantName,
    /// When the key stops working; never if absent.
    pub expires_unix_ms: Option<UnixMs>,
    /// The models that the key may use; all if absent.
    pub models: Option<Vec<ModelName>>,
    /// They apply in addition to the tenant's limits, and cannot be higher.
    #[serde(default)]
    pub limits: Limits,
}

/// An absent field keeps its value.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct KeyChange {
    /// When the key stops working; null for never.
    #[serde(deserialize_with = "given")]
    pub expires_unix_ms: Patch<UnixMs>,
    /// The models that the key may use; null for all.
    #[serde(deserialize_with = "given")]
    pub models: Patch<Vec<ModelName>>,
    #[serde(deserialize_with = "LimitsChange::or_none")]
    #[schemars(with = "Option<LimitsChange>")]
    pub limits: LimitsChange,
}

/// A key, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "KeySummary")]
pub struct Row {
    /// The 16 characters after `rk_`.
    pub id: KeyId,
    /// The tenant that is billed for the key's requests.
    pub tenant: TenantName,
    /// When the key stops working; null for never.
    pub expires_unix_ms: Option<UnixMs>,
    /// The models that the key may use; null for all.
    pub models: Option<Vec<ModelName>>,
    /// They apply in addition to the tenant's limits.
    pub limits: Limits,
    pub created_unix_ms: UnixMs,
    /// The write that last changed the key.
    pub revision: Revision,
}

impl NewKey {
    /// The write fails if a key with this id exists or was revoked.
    pub fn plan(&self, key: &ApiKey) -> Plan {
        let Self { tenant, expires_unix_ms, models, limits } = self.clone();
        let (id, hash, models, limits) = (key.id(), key.hash(), models.into(), limits.into());
        Plan::put(
            &Resources::new(),
            [Resource::Key(Key { id, tenant, hash, expires_unix_ms, models, limits })],
        )
    }
}

impl KeyChange {
    pub fn plan(&self, known: &Resources, id: KeyId, expected: Option<Revision>) -> Result<Plan> {
        let id = ResourceId::Key(id);
        let (kept, stored) = require::<Key>(known, &id)?;
        check_revision(&id, stored.revision, expected)?;
        let key = Key {
            expires_unix_ms: self.expires_unix_ms.unwrap_or(kept.expires_unix_ms),
            models: self.models.clone().map_or_else(|| kept.models.clone(), Into::into),
            limits: self.limits.apply_to(*kept.limits).into(),
            ..kept.clone()
        };
        Ok(Plan::put(known, [Resource::Key(key)]))
    }
}

impl Row {
    pub fn new((key, stored): (&Key, &Stored)) -> Self {
        Self {
            id: key.id,
            tenant: key.tenant.clone(),
            expires_unix_ms: key.expires_unix_ms,
            models: (*key.models).clone(),
            limits: *key.limits,
            created_unix_ms: stored.created_unix_ms,
            revision: stored.revision,
        }
    }
}

/// A new random key.
pub fn generate() -> Result<ApiKey> {
    Ok(ApiKey::from_random(random()?, random()?))
}

pub fn from_seed(seed: &Seed) -> ApiKey {
    ApiKey::from_random(seed.bytes("id"), seed.bytes("secret"))
}

pub async fn get(cluster: &Cluster, id: KeyId) -> Result<Row> {
    let id = ResourceId::Key(id);
    require(&cluster.read(&[&id.to_string()]).await?, &id).map(Row::new)
}

/// Reads all keys, also for one tenant: voters have no index by tenant.
pub async fn list(cluster: &Cluster, tenant: Option<&TenantName>) -> Result<Vec<Row>> {
    let Some(tenant) = tenant else { return Ok(rows(&cluster.read(&["key"]).await?).collect()) };
    let id = ResourceId::Tenant(tenant.clone());
    let known = cluster.read(&[&id.to_string(), "key"]).await?;
    require::<Tenant>(&known, &id)?;
    Ok(rows(&known).filter(|row| row.tenant == *tenant).collect())
}

pub fn rows(known: &Resources) -> impl Iterator<Item = Row> {
    all(known).map(Row::new)
}

pub async fn plan_change(
    cluster: &Cluster,
    id: KeyId,
    change: &KeyChange,
    expected: Option<Revision>,
) -> Result<Plan> {
    change.plan(&cluster.read(&[&ResourceId::Key(id).to_string()]).await?, id, expected)
}

/// Reads nothing, so that without `expected` no concurrent change of the key can make a revocation fail.
pub fn plan_revoke(id: KeyId, expected: Option<Revision>) -> Plan {
    Plan::single(expected.map_or(Expect::Anything, Expect::Revision), Operation::Delete(ResourceId::Key(id)))
}

pub(crate) fn random<const N: usize>() -> Result<[u8; N]> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(Failure::Random)?;
    Ok(bytes)
}
