//! Traffic that stays on other versions of a model than the deployed one.

use super::is_default;
use super::rollout::Rollout;
use crate::{ModelName, ModelVersion, RegionName, TenantName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Divides a model's traffic between versions. The rest goes to the deployed version, and takes part in rollouts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Split {
    pub model: ModelName,
    /// Together at most 100 percent.
    #[serde(default, skip_serializing_if = "is_default")]
    pub shares: Vec<Share>,
    /// Draws whole tenants for `shares`, instead of conversations.
    #[serde(default, skip_serializing_if = "is_default")]
    pub by_tenant: bool,
    /// Gets a copy of some requests. Its responses are dropped, and nobody is billed for them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shadow: Option<Share>,
    /// Tenants that get one version and no other.
    #[serde(default, skip_serializing_if = "is_default")]
    pub pins: BTreeMap<TenantName, ModelVersion>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Share {
    pub version: ModelVersion,
    pub percent: u8,
}

/// All that makes a model run other versions than its deployed one.
#[derive(Debug, Clone, Copy, Default)]
pub struct Traffic<'a> {
    pub rollout: Option<&'a Rollout>,
    pub split: Option<&'a Split>,
}

impl Split {
    pub fn new(model: ModelName) -> Self {
        Self { model, shares: Vec::new(), by_tenant: false, shadow: None, pins: BTreeMap::new() }
    }

    /// A version may come more than once.
    pub fn versions(&self) -> impl Iterator<Item = ModelVersion> {
        self.shares.iter().chain(&self.shadow).map(|share| share.version).chain(self.pins.values().copied())
    }
}

impl Traffic<'_> {
    /// The versions that need replicas, apart from the deployed one.
    pub fn others(&self, deployed: ModelVersion) -> BTreeSet<ModelVersion> {
        let new = self.rollout.filter(|rollout| rollout.is_active()).map(|rollout| rollout.to);
        let all = self.split.into_iter().flat_map(Split::versions).chain(new);
        all.filter(|version| *version != deployed).collect()
    }

    /// The percentage of a region's traffic for which one of them needs replicas. Pinned tenants count as one.
    pub fn reserve(&self, version: ModelVersion, region: &RegionName) -> u8 {
        let new = self.rollout.filter(|rollout| rollout.to == version).map(|rollout| rollout.reserve(region));
        let shares = self.split.into_iter().flat_map(|split| split.shares.iter().chain(&split.shadow));
        let shares = shares.filter(|share| share.version == version).map(|share| share.percent);
        let is_pinned = self.split.is_some_and(|split| split.pins.values().any(|pinned| *pinned == version));
        shares.chain(new).fold(0, u8::saturating_add).clamp(is_pinned.into(), 100)
    }
}
