//! API keys. The control plane only gets the hash of a secret.

use crate::error::{Failure, Result};
use crate::limits::LimitsChange;
use crate::patch::{Patch, given};
use crate::resources::{Resources, all, check_revision, require};
use crate::seed::Seed;
use crate::{Cluster, Plan};
use client::operator::metering::{KEYS_MAX, KeyHistory};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use types::access::Holder;
use types::intent::{Expect, Key, Limit, Limits, Operation, Resource, ResourceId, Revision, Stored, Tenant};
use types::{ApiKey, KeyId, KeyName, ModelName, TenantName, UnixMs};

#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewKey {
    /// The tenant that is billed for the key's requests.
    pub tenant: TenantName,
    /// What people call the key.
    pub name: Option<KeyName>,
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
    /// What people call the key; null for no name.
    #[serde(deserialize_with = "given")]
    pub name: Patch<KeyName>,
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
    /// What people call the key.
    pub name: Option<KeyName>,
    /// When the key stops working; null for never.
    pub expires_unix_ms: Option<UnixMs>,
    /// The models that the key may use; null for all.
    pub models: Option<Vec<ModelName>>,
    /// They apply in addition to the tenant's limits.
    pub limits: Limits,
    pub created_unix_ms: UnixMs,
    /// The operator or API token that has created the key; null if it is older than cluster version 13.
    pub created_by: Option<Holder>,
    /// The start of the last hour in which the key had usage; null if the ledger has none.
    pub last_used_unix_ms: Option<UnixMs>,
    /// The write that last changed the key.
    pub revision: Revision,
}

impl NewKey {
    /// The write fails if a key with this id exists or was revoked.
    pub fn plan(&self, key: &ApiKey) -> Plan {
        let Self { tenant, name, expires_unix_ms, models, limits } = self.clone();
        let (name, expires_unix_ms, models, limits) =
            (name.into(), expires_unix_ms.into(), models.into(), limits.into());
        Plan::put(
            &Resources::new(),
            [Resource::Key(Key { name, expires_unix_ms, models, limits, ..Key::new(key, tenant) })],
        )
    }
}

impl KeyChange {
    pub fn plan(&self, known: &Resources, id: KeyId, expected: Option<Revision>) -> Result<Plan> {
        let id = ResourceId::Key(id);
        let (kept, stored) = require::<Key>(known, &id)?;
        check_revision(&id, stored.revision, expected)?;
        Ok(Plan::put(known, [Resource::Key(self.apply_to(kept))]))
    }

    /// The first field in which the key would allow more than it does now.
    pub fn loosens(&self, before: &Key) -> Option<&'static str> {
        let after = self.apply_to(before);
        let is_raised = |before: Option<u64>, after: Option<u64>| {
            before.is_some_and(|it| after.is_none_or(|new| new > it))
        };
        let burst = |key: &Key| key.limits.burst_seconds.unwrap_or(Limits::BURST_SECONDS);
        let has_burst = before.limits.requests_per_minute.or(before.limits.tokens_per_minute).is_some();
        let has_more_models = before.models.as_ref().is_some_and(|allowed| {
            after.models.as_ref().is_none_or(|models| models.iter().any(|model| !allowed.contains(model)))
        });
        let [ends, will_end] = [before, &after].map(|key| key.expires_unix_ms.at().map(|at| at.0));
        let limits =
            Limit::ALL.map(|it| (it.field(), is_raised(before.limits.get(it), after.limits.get(it))));
        let others = [
            ("burst_seconds", has_burst && burst(&after) > burst(before)),
            ("models", has_more_models),
            ("expires_unix_ms", is_raised(ends, will_end)),
        ];
        limits.into_iter().chain(others).find_map(|(field, is_looser)| is_looser.then_some(field))
    }

    fn apply_to(&self, kept: &Key) -> Key {
        Key {
            name: self.name.clone().map_or_else(|| kept.name.clone(), Into::into),
            expires_unix_ms: self.expires_unix_ms.map_or(kept.expires_unix_ms, Into::into),
            models: self.models.clone().map_or_else(|| kept.models.clone(), Into::into),
            limits: self.limits.apply_to(*kept.limits).into(),
            ..kept.clone()
        }
    }
}

impl Row {
    /// Without creator and last use, which [`add_histories`] fills in.
    pub fn new((key, stored): (&Key, &Stored)) -> Self {
        Self {
            id: key.id,
            tenant: key.tenant.clone(),
            name: (*key.name).clone(),
            expires_unix_ms: key.expires_unix_ms.at(),
            models: (*key.models).clone(),
            limits: *key.limits,
            created_unix_ms: stored.created_unix_ms,
            created_by: None,
            last_used_unix_ms: None,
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
    let mut row = Row::new(require(&cluster.read(&[&id.to_string()]).await?, &id)?);
    add_histories(cluster, std::slice::from_mut(&mut row)).await.map(|()| row)
}

/// Reads all keys, also for one tenant: voters have no index by tenant.
pub async fn list(cluster: &Cluster, tenant: Option<&TenantName>) -> Result<Vec<Row>> {
    let id = tenant.cloned().map(ResourceId::Tenant);
    let name = id.as_ref().map(ToString::to_string);
    let known = cluster.read(&Vec::from_iter(name.as_deref().into_iter().chain(["key"]))).await?;
    id.map(|id| require::<Tenant>(&known, &id)).transpose()?;
    let mut rows =
        Vec::from_iter(rows(&known).filter(|row| tenant.is_none_or(|tenant| row.tenant == *tenant)));
    add_histories(cluster, &mut rows).await.map(|()| rows)
}

/// Fills in who has created these keys, and when they were last used. Voters of an older release know neither.
pub async fn add_histories(cluster: &Cluster, rows: &mut [Row]) -> Result<()> {
    let mut rows = Vec::from_iter(rows);
    rows.sort_by(|one, other| one.tenant.cmp(&other.tenant));
    for rows in rows.chunks_mut(KEYS_MAX) {
        let keys = Vec::from_iter(rows.iter().map(|row| row.id));
        let histories = match cluster.operator().key_histories(&keys).await {
            Err(error) if error.is_unimplemented() => return Ok(()),
            histories => histories?,
        };
        for (row, KeyHistory { created_by, last_used_hour }) in rows.iter_mut().zip(histories) {
            row.created_by = created_by;
            row.last_used_unix_ms = last_used_hour.map(|hour| UnixMs(u64::from(hour) * 3_600_000));
        }
    }
    Ok(())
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

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn a_change_loosens_a_key_if_any_field_allows_more() {
        let key: Key = from_value(json!({
            "id": "a".repeat(16), "tenant": "acme", "hash": "01".repeat(32),
            "expires_unix_ms": 50, "models": ["a", "b"], "limits": {"requests_per_minute": 10},
        }))
        .unwrap();
        for (change, field) in [
            (
                json!({"name": "ci", "models": ["b"], "expires_unix_ms": 50, "limits": {"tokens_per_day": 1}}),
                None,
            ),
            (json!({"models": null}), Some("models")),
            (json!({"models": ["c"]}), Some("models")),
            (json!({"expires_unix_ms": 51}), Some("expires_unix_ms")),
            (json!({"expires_unix_ms": null}), Some("expires_unix_ms")),
            (json!({"limits": null}), Some("requests_per_minute")),
            (json!({"limits": {"requests_per_minute": 11}}), Some("requests_per_minute")),
            (json!({"limits": {"burst_seconds": 600}}), Some("burst_seconds")),
        ] {
            assert_eq!(from_value::<KeyChange>(change.clone()).unwrap().loosens(&key), field, "{change}");
        }
    }
}
