//! A change to a deployment. An absent field keeps its value. Pure.

use crate::error::Invalid;
use crate::patch::{Patch, given};
use crate::resources::{Resources, find};
use crate::version::{deployed, versions};
use serde::Deserialize;
use std::collections::BTreeMap;
use types::intent::{
    Deployment, EngineKind, EngineSettings, Needs, Placement, Prefill, Reservation, ResourceId, Scaling,
    ScheduledMin, Targets, Version,
};
use types::{ModelName, ModelVersion, Money, RegionName, TenantName};

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct DeploymentChange {
    /// The built-in engine needs it in a new deployment, unless the model has only one.
    pub version: Option<ModelVersion>,
    /// Regions that are not listed run no replicas. A new deployment needs it.
    pub regions: Option<Vec<RegionChange>>,
    /// The price of one replica for an hour, in all regions that `prices` leaves out.
    pub price: Option<Money>,
    pub prices: BTreeMap<RegionName, Money>,
    pub engine: EngineChange,
    pub needs: NeedsChange,
    pub scaling: ScalingChange,
    /// All of its entries.
    pub schedule: Option<Vec<ScheduledMin>>,
    /// The concurrent requests to reserve for each of these tenants. 0 removes a reservation.
    pub reserve: BTreeMap<TenantName, u32>,
    /// Null removes the prefill replicas.
    #[serde(deserialize_with = "given")]
    pub prefill: Patch<PrefillChange>,
}

/// See [`Prefill`]. New prefill replicas need `max`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PrefillChange {
    pub max: Option<u32>,
    pub min: Option<u32>,
    pub gpus: Option<u16>,
    pub args: Option<Vec<String>>,
    pub from_tokens: Option<u32>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RegionChange {
    pub region: RegionName,
    /// Absent: the region has only the replicas of the planner.
    pub replicas_per_node: Option<u16>,
}

/// See [`EngineSettings`]. Another `kind` starts from its own defaults.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EngineChange {
    pub kind: Option<EngineKind>,
    pub args: Option<Vec<String>>,
    pub env: Option<BTreeMap<String, String>>,
    pub sleep: Option<bool>,
    pub slots: Option<u32>,
    pub threads: Option<u32>,
    pub kv_tokens: Option<u64>,
    pub step_time_ms: Option<u64>,
}

/// See [`Needs`].
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NeedsChange {
    pub gpus: Option<u16>,
    pub gpu_type: Option<String>,
    /// With 0, replicas take whole GPUs again.
    pub gpu_share_mib: Option<u32>,
    /// Empty removes it.
    pub gpu_group: Option<String>,
    pub memory_gib: Option<u32>,
    pub nodes: Option<u16>,
    pub labels: Option<BTreeMap<String, String>>,
}

/// See [`Scaling`]. A deployment becomes scaled when it gets a `max`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ScalingChange {
    pub min: Option<u32>,
    pub max: Option<u32>,
    #[serde(deserialize_with = "given")]
    pub budget_per_hour: Patch<Money>,
    pub scale_down_seconds: Option<u32>,
    pub idle_seconds: Option<u32>,
    pub hold_seconds: Option<u32>,
    pub warm: Option<u32>,
    pub headroom: Option<bool>,
    pub priority: Option<u32>,
    /// With 0, that target is removed.
    pub first_token_ms: Option<u32>,
    pub each_token_ms: Option<u32>,
    pub percentile: Option<u32>,
}

impl DeploymentChange {
    fn reservations(&self, kept: &[Reservation]) -> Vec<Reservation> {
        let mut all = kept.to_vec();
        for (tenant, requests) in &self.reserve {
            match all.iter_mut().find(|it| it.tenant == *tenant) {
                Some(known) => known.requests = *requests,
                None => all.push(Reservation { tenant: tenant.clone(), requests: *requests }),
            }
        }
        all.retain(|it| it.requests > 0);
        all
    }

    /// The deployment after the change. Voters check it.
    pub(super) fn applied(&self, known: &Resources, model: &ModelName) -> Result<Deployment, Invalid> {
        let kept = deployed(known, model);
        let kept_engine = kept.map(|kept| kept.engine.clone()).unwrap_or_default();
        let kind = self.engine.kind.unwrap_or(kept_engine.kind);
        let same_engine = kept.filter(|kept| kept.engine.kind == kind);
        let version = match self.version.or(same_engine.and_then(|kept| kept.version)) {
            None if kind == EngineKind::BuiltIn => Some(only_version(known, model)?),
            version => version,
        };
        let scaling = kept.and_then(|kept| kept.scaling).or(self.scaling.max.map(Scaling::up_to));
        let lacks_number = self.regions.iter().flatten().any(|it| it.replicas_per_node.is_none());
        if scaling.is_none() && (lacks_number || self.scaling != ScalingChange::default()) {
            return Err(Invalid::NoMaximum(model.clone()));
        }
        let mut deployment = Deployment {
            model: model.clone(),
            version,
            placements: self.placements(model, kept)?,
            engine: kept_engine,
            needs: kept.map(|kept| kept.needs.clone()).unwrap_or_default(),
            hardware: kept.map(|kept| kept.hardware.clone()).unwrap_or_default(),
            scaling: scaling.map(|scaling| self.scaling.applied(scaling)),
            schedule: self.schedule.clone().or_else(|| Some(kept?.schedule.clone())).unwrap_or_default(),
            reservations: self.reservations(kept.map_or(&[], |kept| &kept.reservations)),
            prefill: match (self.prefill.clone(), kept.and_then(|kept| kept.prefill.clone())) {
                (None, kept) => kept,
                (Some(change), kept) => change.map(|change| change.applied(kept)).transpose()?,
            },
        };
        let described = |version| find::<Version>(known, &ResourceId::Version(version));
        if let Some(new) = version.and_then(described) {
            // The engine of the previous version goes with it.
            if new.engine.is_none()
                && kept.and_then(|it| described(it.version?)).is_some_and(|it| it.engine.is_some())
            {
                deployment.engine = EngineSettings::default();
            }
            deployment = deployment.with_version(new);
        }
        // After the version's, so that voters reject flags which differ from those.
        deployment.engine = self.engine.clone().applied(deployment.engine);
        deployment.needs = self.needs.clone().applied(deployment.needs);
        Ok(deployment)
    }

    fn placements(&self, model: &ModelName, kept: Option<&Deployment>) -> Result<Vec<Placement>, Invalid> {
        let placement = |RegionChange { region, replicas_per_node }: &RegionChange| {
            let all = kept.into_iter().flat_map(|kept| &kept.placements);
            let mut own = Vec::from_iter(all.filter(|it| it.region == *region).cloned());
            if own.is_empty() {
                own.push(Placement::per_node(region.clone(), 0));
            }
            let replicas_per_node = replicas_per_node.unwrap_or(0);
            own.into_iter().map(move |kept| Placement { replicas_per_node, ..kept })
        };
        let mut placements: Vec<Placement> = match &self.regions {
            Some(regions) => regions.iter().flat_map(placement).collect(),
            None => kept.ok_or_else(|| Invalid::NoPlacements(model.clone()))?.placements.clone(),
        };
        if let Some(region) = self
            .prices
            .keys()
            .find(|priced| placements.iter().all(|it| it.region != **priced || it.hardware.is_some()))
        {
            return Err(Invalid::NotPlaced { model: model.clone(), region: region.clone() });
        }
        // Each named kind has its own price.
        for placement in placements.iter_mut().filter(|placement| placement.hardware.is_none()) {
            let given = self.prices.get(&placement.region).copied().or(self.price);
            placement.price_per_hour = given.or(placement.price_per_hour);
        }
        Ok(placements)
    }
}

impl EngineChange {
    fn applied(self, kept: EngineSettings) -> EngineSettings {
        let kept = self.kind.filter(|kind| *kind != kept.kind).map_or(kept, EngineSettings::new);
        EngineSettings {
            args: self.args.unwrap_or(kept.args),
            env: self.env.unwrap_or(kept.env),
            sleep: self.sleep.unwrap_or(kept.sleep),
            slots: self.slots.unwrap_or(kept.slots),
            threads: self.threads.unwrap_or(kept.threads),
            kv_tokens: self.kv_tokens.or(kept.kv_tokens),
            step_time_ms: self.step_time_ms.unwrap_or(kept.step_time_ms),
            ..kept
        }
    }
}

impl NeedsChange {
    fn applied(self, kept: Needs) -> Needs {
        let kept = if self.gpus == Some(0) { kept.without_gpus() } else { kept };
        let gpu_share_mib = self.gpu_share_mib.unwrap_or(kept.gpu_share_mib);
        let kept_group = if gpu_share_mib > 0 { kept.gpu_group } else { None };
        Needs {
            // A share implies the GPU that it is of.
            gpus: self.gpus.unwrap_or(kept.gpus.max((gpu_share_mib > 0).into())),
            gpu_share_mib,
            gpu_group: self.gpu_group.or(kept_group).filter(|group| !group.is_empty()),
            gpu_type: self.gpu_type.or(kept.gpu_type),
            memory_gib: self.memory_gib.unwrap_or(kept.memory_gib),
            nodes: self.nodes.unwrap_or(kept.nodes),
            labels: self.labels.unwrap_or(kept.labels),
            ..kept
        }
    }
}

impl PrefillChange {
    fn applied(self, kept: Option<Prefill>) -> Result<Prefill, Invalid> {
        let max = self.max.or(kept.as_ref().map(|kept| kept.max)).ok_or(Invalid::NoPrefillMaximum)?;
        let kept = kept.unwrap_or_default();
        Ok(Prefill {
            max,
            min: self.min.unwrap_or(kept.min),
            gpus: self.gpus.or(kept.gpus),
            args: self.args.unwrap_or(kept.args),
            from_tokens: self.from_tokens.or(kept.from_tokens),
        })
    }
}

impl ScalingChange {
    fn applied(&self, kept: Scaling) -> Scaling {
        Scaling {
            min: self.min.unwrap_or(kept.min),
            max: self.max.unwrap_or(kept.max),
            budget_per_hour: self.budget_per_hour.unwrap_or(kept.budget_per_hour),
            scale_down_seconds: self.scale_down_seconds.unwrap_or(kept.scale_down_seconds),
            idle_seconds: self.idle_seconds.or(kept.idle_seconds),
            hold_seconds: self.hold_seconds.unwrap_or(kept.hold_seconds),
            warm: self.warm.unwrap_or(kept.warm),
            headroom: self.headroom.unwrap_or(kept.headroom),
            priority: self.priority.unwrap_or(kept.priority),
            targets: self.targets(kept.targets.unwrap_or_default()),
            ..kept
        }
    }

    fn targets(&self, kept: Targets) -> Option<Targets> {
        let targets = Targets {
            first_token_ms: self.first_token_ms.or(kept.first_token_ms).filter(|ms| *ms > 0),
            each_token_ms: self.each_token_ms.or(kept.each_token_ms).filter(|ms| *ms > 0),
            percentile: self.percentile.unwrap_or(kept.percentile),
        };
        // Voters say what a percentile without a time lacks.
        targets.first_token_ms.or(targets.each_token_ms).or(self.percentile).map(|_| targets)
    }
}

fn only_version(known: &Resources, model: &ModelName) -> Result<ModelVersion, Invalid> {
    // Nodes cannot load a version that exists only on servers without an agent.
    let loadable = versions(known, model)
        .filter(|(it, _)| !it.source.is_empty() || it.origin.is_some() || it.engine.is_some());
    let versions: Vec<ModelVersion> = loadable.map(|(version, _)| version.version).collect();
    match versions[..] {
        [] if model.as_str() == Version::SEARCH_MODEL => Ok(ModelVersion::SEARCH),
        [version] => Ok(version),
        _ => Err(Invalid::Version { model: model.clone(), versions }),
    }
}
