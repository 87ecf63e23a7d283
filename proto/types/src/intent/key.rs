//! API keys, as the control plane and edges have them.

use super::expiry::Expiry;
use super::is_default;
use super::limits::Limits;
use super::rare::{Nothing, Rare};
use crate::api_key::{ApiKey, KeyHash};
use crate::id::KeyId;
use crate::name::{KeyName, ModelName, TenantName};
use crate::network::Network;
use crate::time::UnixMs;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// An API key of a tenant. Only a hash of its secret is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(from = "KeyFields", into = "KeyFields")]
pub struct Key {
    pub id: KeyId,
    pub tenant: TenantName,
    pub name: Rare<Option<KeyName>>,
    pub hash: KeyHash,
    pub expires_unix_ms: Expiry,
    pub models: Rare<Option<Vec<ModelName>>>,
    pub limits: Rare<Limits>,
    pub extras: Rare<KeyExtras>,
    pub suspended: bool,
}

/// Fields of a key that share one pointer, which keeps each of a million stored keys within 128 bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyExtras {
    pub networks: Option<Vec<Network>>,
    pub rotation: Option<Rotation>,
}

/// The secret that a key had before its current one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Rotation {
    pub former_hash: KeyHash,
    /// When the former secret stops working. Absent: it has stopped, whatever a clock says.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overlap_until_unix_ms: Option<UnixMs>,
}

/// An API key of a tenant. Only a hash of its secret is stored.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct KeyFields {
    id: KeyId,
    tenant: TenantName,
    /// What people call the key.
    #[serde(default, skip_serializing_if = "Rare::is_nothing")]
    name: Rare<Option<KeyName>>,
    hash: KeyHash,
    /// When the key stops working. Absent: never.
    #[serde(default, skip_serializing_if = "is_default")]
    expires_unix_ms: Expiry,
    /// The models that the key may use. Absent: all that its tenant may use.
    #[serde(default, skip_serializing_if = "Rare::is_nothing")]
    models: Rare<Option<Vec<ModelName>>>,
    /// In addition to the tenant's limits.
    #[serde(default, skip_serializing_if = "Rare::is_nothing")]
    limits: Rare<Limits>,
    /// The addresses and networks from which the key works. Absent: all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    networks: Option<Vec<Network>>,
    /// Edges reject its requests. Unlike a revocation, that can be undone.
    #[serde(default, skip_serializing_if = "is_default")]
    suspended: bool,
    /// `rhumb key rotate` writes it. `hash` changes only together with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    rotation: Option<Rotation>,
}

impl Key {
    /// Without a name, and restricted only by its tenant.
    pub fn new(key: &ApiKey, tenant: TenantName) -> Self {
        Self {
            id: key.id(),
            tenant,
            name: Rare::default(),
            hash: key.hash(),
            expires_unix_ms: Expiry::NEVER,
            models: Rare::default(),
            limits: Rare::default(),
            extras: Rare::default(),
            suspended: false,
        }
    }

    /// The key with another secret. The current one becomes the former, and an earlier one stops working.
    #[must_use]
    pub fn rotated(&self, hash: KeyHash, overlap_until_unix_ms: Option<UnixMs>) -> Self {
        Self { hash, ..self.with_rotation(Some(Rotation { former_hash: self.hash, overlap_until_unix_ms })) }
    }

    #[must_use]
    pub fn with_rotation(&self, rotation: Option<Rotation>) -> Self {
        Self { extras: KeyExtras { rotation, networks: self.extras.networks.clone() }.into(), ..self.clone() }
    }

    /// An unknown address is in no network.
    pub fn works_from(&self, address: Option<IpAddr>) -> bool {
        let has = |network: &Network| address.is_some_and(|it| network.contains(it.to_canonical()));
        self.extras.networks.as_ref().is_none_or(|networks| networks.iter().any(has))
    }
}

impl Rotation {
    /// Whether the former secret still works.
    pub fn overlaps(&self, now: UnixMs) -> bool {
        self.overlap_until_unix_ms.is_some_and(|until| now < until)
    }
}

impl Nothing for KeyExtras {
    const NOTHING: &'static Self = &Self { networks: None, rotation: None };
}

impl From<KeyFields> for Key {
    fn from(fields: KeyFields) -> Self {
        let KeyFields {
            id,
            tenant,
            name,
            hash,
            expires_unix_ms,
            models,
            limits,
            networks,
            suspended,
            rotation,
        } = fields;
        let extras = KeyExtras { networks, rotation }.into();
        Self { id, tenant, name, hash, expires_unix_ms, models, limits, extras, suspended }
    }
}

impl From<Key> for KeyFields {
    fn from(Key { id, tenant, name, hash, expires_unix_ms, models, limits, extras, suspended }: Key) -> Self {
        let KeyExtras { networks, rotation } = KeyExtras::clone(&extras);
        Self { id, tenant, name, hash, expires_unix_ms, models, limits, networks, suspended, rotation }
    }
}
