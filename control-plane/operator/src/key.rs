//! API keys. The control plane only gets the hash of a secret.

use crate::error::{Conflict, Result};
use crate::limits::LimitsChange;
use crate::patch::{Patch, given, or_default};
use crate::resources::{Resources, all, check_revision, require};
use crate::seed::{Seed, random};
use crate::{Cluster, Plan};
use client::operator::metering::{KEYS_MAX, KeyHistory};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
pub use telemetry::abuse::Suspicion;
use telemetry::journal::Current;
use types::access::Holder;
use types::intent::{
    Expect, Key, KeyExtras, Kind, Limit, Limits, Operation, Resource, ResourceId, Revision, Stored, Tenant,
};
use types::{ApiKey, KeyHash, KeyId, KeyName, ModelName, Network, TenantName, UnixMs};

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
    /// The addresses and networks from which the key works; all if absent.
    pub networks: Option<Vec<Network>>,
    /// The key has no secret, so only the tokens of an issuer can stand for it.
    #[serde(default)]
    pub no_secret: bool,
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
    /// The addresses and networks from which the key works; null for all.
    #[serde(deserialize_with = "given")]
    pub networks: Patch<Vec<Network>>,
    /// Whether edges reject its requests.
    #[serde(deserialize_with = "or_default")]
    pub suspended: Option<bool>,
    /// Whether the secret from before the latest rotation stops working now.
    #[serde(deserialize_with = "or_default")]
    pub end_overlap: Option<bool>,
}

/// Another secret for a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewSecret {
    /// How long the current secret goes on working; 0 if it has leaked.
    pub overlap_seconds: u32,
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
    /// The addresses and networks from which the key works; null for all.
    pub networks: Option<Vec<Network>>,
    /// Whether edges reject its requests.
    pub suspended: bool,
    /// When the secret from before its latest rotation stops working; null without an overlap.
    pub overlap_until_unix_ms: Option<UnixMs>,
    /// Whether only the tokens of an issuer can stand for it.
    pub no_secret: bool,
    /// Null unless its use has been far above its own peak within the last day.
    pub suspicion: Option<Suspicion>,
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
        let Self { tenant, name, expires_unix_ms, models, limits, networks, no_secret } = self.clone();
        let hash = if no_secret { KeyHash::NO_SECRET } else { key.hash() };
        let key = Key {
            name: name.into(),
            hash,
            expires_unix_ms: expires_unix_ms.into(),
            models: models.into(),
            limits: limits.into(),
            extras: KeyExtras { networks, rotation: None }.into(),
            ..Key::new(key, tenant)
        };
        Plan::put(&Resources::new(), [Resource::Key(key)])
    }
}

impl NewSecret {
    /// `None` without an overlap.
    pub fn overlap_until(&self, now: UnixMs) -> Option<UnixMs> {
        (self.overlap_seconds > 0).then(|| now + Duration::from_secs(self.overlap_seconds.into()))
    }

    /// Gives the key of `new` that secret. Nothing changes if it has it already.
    pub fn plan(&self, known: &Resources, new: &ApiKey, now: UnixMs) -> Result<Plan> {
        let (kept, _) = require::<Key>(known, &ResourceId::Key(new.id()))?;
        if kept.hash == KeyHash::NO_SECRET {
            return Err(
                Conflict::State(format!("key/{}: has no secret; only tokens stand for it", kept.id)).into()
            );
        }
        if kept.expires_unix_ms.has_passed(now) {
            let why = "has expired, so a new secret would not work; first run `rhumb key set --expires-in`";
            return Err(Conflict::State(format!("key/{}: {why}", kept.id)).into());
        }
        let until = self.overlap_until(now);
        let rotated = (kept.hash != new.hash()).then(|| Resource::Key(kept.rotated(new.hash(), until)));
        Ok(Plan::put(known, rotated))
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
        // The pattern has no `..`, so a new field does not compile until it is compared below.
        let Self {
            name: _,
            expires_unix_ms: _,
            models: _,
            limits: _,
            networks: _,
            suspended: _,
            end_overlap: _,
        } = self;
        let after = self.apply_to(before);
        let is_raised = |before: Option<u64>, after: Option<u64>| {
            before.is_some_and(|it| after.is_none_or(|new| new > it))
        };
        let burst = |key: &Key| key.limits.burst_seconds.unwrap_or(Limits::BURST_SECONDS);
        let has_burst = before.limits.requests_per_minute.or(before.limits.tokens_per_minute).is_some();
        let has_more_models = before.models.as_ref().is_some_and(|allowed| {
            after.models.as_ref().is_none_or(|models| models.iter().any(|model| !allowed.contains(model)))
        });
        let has_more_networks = before.extras.networks.as_ref().is_some_and(|allowed| {
            let is_new = |network: &Network| !allowed.iter().any(|it| it.covers(*network));
            after.extras.networks.as_ref().is_none_or(|networks| networks.iter().any(is_new))
        });
        let [ends, will_end] = [before, &after].map(|key| key.expires_unix_ms.at().map(|at| at.0));
        let limits =
            Limit::ALL.map(|it| (it.field(), is_raised(before.limits.get(it), after.limits.get(it))));
        let has_more_budget = after.limits.extra_budget.is_some_and(|new| {
            before.limits.extra_budget.is_none_or(|old| new.month != old.month || new.amount > old.amount)
        });
        let others = [
            ("extra_budget", has_more_budget),
            ("burst_seconds", has_burst && burst(&after) > burst(before)),
            ("models", has_more_models),
            ("networks", has_more_networks),
            ("suspended", before.suspended && !after.suspended),
            ("expires_unix_ms", is_raised(ends, will_end)),
        ];
        limits.into_iter().chain(others).find_map(|(field, is_looser)| is_looser.then_some(field))
    }

    fn apply_to(&self, kept: &Key) -> Key {
        let mut extras = KeyExtras::clone(&kept.extras);
        extras.networks = self.networks.clone().unwrap_or(extras.networks);
        if let Some(rotation) = &mut extras.rotation
            && self.end_overlap == Some(true)
        {
            rotation.overlap_until_unix_ms = None;
        }
        Key {
            name: self.name.clone().map_or_else(|| kept.name.clone(), Into::into),
            expires_unix_ms: self.expires_unix_ms.map_or(kept.expires_unix_ms, Into::into),
            models: self.models.clone().map_or_else(|| kept.models.clone(), Into::into),
            limits: self.limits.apply_to(*kept.limits).into(),
            extras: extras.into(),
            suspended: self.suspended.unwrap_or(kept.suspended),
            ..kept.clone()
        }
    }
}

impl Row {
    /// Without creator, last use and suspicion, which [`add_histories`] fills in.
    pub fn new((key, stored): (&Key, &Stored)) -> Self {
        Self {
            id: key.id,
            tenant: key.tenant.clone(),
            name: (*key.name).clone(),
            expires_unix_ms: key.expires_unix_ms.at(),
            models: (*key.models).clone(),
            limits: *key.limits,
            networks: key.extras.networks.clone(),
            overlap_until_unix_ms: key.extras.rotation.and_then(|it| it.overlap_until_unix_ms),
            suspended: key.suspended,
            no_secret: key.hash == KeyHash::NO_SECRET,
            suspicion: None,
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
    let mut row = Row::new(require(&cluster.read_ids(&[&id]).await?, &id)?);
    add_histories(cluster, std::slice::from_mut(&mut row)).await.map(|()| row)
}

/// Reads all keys, also for one tenant: voters have no index by tenant.
pub async fn list(cluster: &Cluster, tenant: Option<&TenantName>) -> Result<Vec<Row>> {
    let id = tenant.cloned().map(ResourceId::Tenant);
    let known = cluster.read_ids_and_kinds(id.as_ref().as_slice(), &[Kind::Key]).await?;
    id.map(|id| require::<Tenant>(&known, &id)).transpose()?;
    let mut rows =
        Vec::from_iter(rows(&known).filter(|row| tenant.is_none_or(|tenant| row.tenant == *tenant)));
    add_histories(cluster, &mut rows).await.map(|()| rows)
}

/// Reads only the keys that voters suspect.
pub async fn list_suspicious(cluster: &Cluster, tenant: Option<&TenantName>) -> Result<Vec<Row>> {
    let suspected =
        suspicions(cluster).await?.into_values().filter(|it| tenant.is_none_or(|name| it.tenant == *name));
    let id = tenant.cloned().map(ResourceId::Tenant);
    let ids = Vec::from_iter(suspected.map(|it| ResourceId::Key(it.key)).chain(id.clone()));
    let mut known = Resources::new();
    for ids in ids.chunks(READ_IDS_MAX) {
        known.extend(cluster.read_ids(&Vec::from_iter(ids)).await?);
    }
    id.map(|id| require::<Tenant>(&known, &id)).transpose()?;
    let mut rows = Vec::from_iter(rows(&known));
    add_histories(cluster, &mut rows).await.map(|()| rows)
}

/// What any voter suspects, since one that is new knows less than the others.
pub async fn suspicions(cluster: &Cluster) -> Result<BTreeMap<KeyId, Suspicion>> {
    let all = match cluster.operator().show_each("findings", "", |_: &Current| OTHER_VOTERS_WITHIN).await {
        Err(error) if error.is_unimplemented() => Vec::new(),
        all => all?,
    };
    Ok(all.into_iter().rev().flat_map(|it| it.suspicions).map(|it| (it.key, it)).collect())
}

/// Fills in who has created these keys, when they were last used, and why they are suspicious. Voters of an older
/// release know none of that.
pub async fn add_histories(cluster: &Cluster, rows: &mut [Row]) -> Result<()> {
    let mut suspicions = suspicions(cluster).await.unwrap_or_default();
    rows.iter_mut().for_each(|row| row.suspicion = suspicions.remove(&row.id));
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
    change.plan(&cluster.read_ids(&[&ResourceId::Key(id)]).await?, id, expected)
}

/// Reads nothing, so that without `expected` no concurrent change of the key can make a revocation fail.
pub fn plan_revoke(id: KeyId, expected: Option<Revision>) -> Plan {
    Plan::single(expected.map_or(Expect::Anything, Expect::Revision), Operation::Delete(ResourceId::Key(id)))
}

/// What a voter accepts in one call.
const READ_IDS_MAX: usize = 1_000;
const OTHER_VOTERS_WITHIN: Duration = Duration::from_millis(50);

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn a_change_loosens_a_key_if_any_field_allows_more() {
        let key: Key = from_value(json!({
            "id": "a".repeat(16), "tenant": "acme", "hash": "01".repeat(32),
            "expires_unix_ms": 50, "models": ["a", "b"], "limits": {"requests_per_minute": 10},
            "networks": ["10.0.0.0/8"], "suspended": true,
        }))
        .unwrap();
        for (change, field) in [
            (
                json!({"name": "ci", "models": ["b"], "expires_unix_ms": 50, "limits": {"tokens_per_day": 1}}),
                None,
            ),
            (json!({"networks": ["10.1.0.0/16", "10.2.3.4"], "suspended": true}), None),
            (json!({"networks": ["10.0.0.0/7"]}), Some("networks")),
            (json!({"networks": null}), Some("networks")),
            (json!({"suspended": null}), Some("suspended")),
            (json!({"models": null}), Some("models")),
            (json!({"models": ["c"]}), Some("models")),
            (json!({"expires_unix_ms": 51}), Some("expires_unix_ms")),
            (json!({"expires_unix_ms": null}), Some("expires_unix_ms")),
            (json!({"limits": null}), Some("requests_per_minute")),
            (json!({"limits": {"requests_per_minute": 11}}), Some("requests_per_minute")),
            (json!({"limits": {"extra_budget": {"month": "2026-11", "amount": "1"}}}), Some("extra_budget")),
            (json!({"limits": {"burst_seconds": 600}}), Some("burst_seconds")),
        ] {
            assert_eq!(from_value::<KeyChange>(change.clone()).unwrap().loosens(&key), field, "{change}");
        }
    }
}
