//! Models and their versions.

pub mod audience;
pub mod prefetch;
pub mod upload;

use crate::error::Conflict;
use crate::resources::{Resources, all, find, require};
use crate::version::{deployed, versions};
use crate::{Cluster, Plan, Result};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

use types::intent::{
    Deployment, Kind, Model, ModelFile, Node, Resource, ResourceId, Revision, Stored, Version, VersionEngine,
    VersionSettings,
};
use types::{ModelName, ModelVersion, Price, RegionName, UnixMs, VersionName};

/// An absent field keeps its value.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Timeouts {
    /// How long a request may wait for its first token: 1 to 600.
    pub first_token_seconds: Option<u32>,
    /// How long a stream may stall: 1 to 600.
    pub stall_seconds: Option<u32>,
}

/// A version of a model; see [`Version`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewVersion {
    pub model: ModelName,
    pub version: ModelVersion,
    /// Where nodes may have its files, as `file:///path`, or empty.
    pub source: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<VersionName>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub engine: Option<VersionEngine>,
    #[serde(default, skip_serializing_if = "has_none")]
    pub settings: VersionSettings,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub files: BTreeMap<String, ModelFile>,
}

/// An absent field keeps its value.
#[derive(Debug, Clone, Default)]
pub struct ModelChange {
    pub fallbacks: Option<Vec<ModelName>>,
    pub long_context: Option<Option<ModelName>>,
    pub batch_price_percent: Option<u32>,
    /// `None` removes that of a region.
    pub provider_prices: Vec<(RegionName, Option<Price>)>,
    /// Other models lose these names.
    pub aliases: Option<Vec<ModelName>>,
    pub default_max_tokens: Option<Option<u32>>,
    pub largest_max_tokens: Option<Option<u32>>,
    /// An empty one removes it.
    pub query_prefix: Option<String>,
    pub document_prefix: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Row {
    pub name: ModelName,
    /// The deployed version.
    pub deployed: Option<ModelVersion>,
    pub versions: Vec<VersionRow>,
    pub first_token_seconds: u32,
    pub stall_seconds: u32,
    pub fallbacks: Vec<ModelName>,
    pub long_context: Option<ModelName>,
    pub batch_price_percent: u32,
    pub provider_prices: BTreeMap<RegionName, Price>,
    pub aliases: Vec<ModelName>,
    pub default_max_tokens: Option<u32>,
    pub largest_max_tokens: Option<u32>,
    pub query_prefix: Option<String>,
    pub document_prefix: Option<String>,
    /// It exists only for the tenants that have it in `private_models`.
    pub private: bool,
    pub created_unix_ms: UnixMs,
    pub revision: Revision,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct VersionRow {
    pub version: ModelVersion,
    pub name: Option<types::VersionName>,
    pub source: String,
    pub origin: Option<String>,
    /// Null for the built-in engine, and for servers that operators start.
    pub engine: Option<types::intent::VersionEngine>,
    /// Those of the built-in engine. Absent if it has none.
    #[serde(skip_serializing_if = "has_none")]
    pub settings: VersionSettings,
    /// The replicas and servers that serve it, by region. Only for a single model, and absent if no voter can tell.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub serving: Option<BTreeMap<RegionName, u32>>,
    /// Null if it is free.
    pub price: Option<Price>,
    pub created_unix_ms: UnixMs,
    pub revision: Revision,
}

impl Timeouts {
    fn apply_to(self, known: &Resources, name: &ModelName) -> Model {
        let kept = find(known, &ResourceId::Model(name.clone())).cloned();
        let model = kept.unwrap_or_else(|| Model::named(name.clone()));
        Model {
            first_token_seconds: self.first_token_seconds.or(model.first_token_seconds),
            stall_seconds: self.stall_seconds.or(model.stall_seconds),
            ..model
        }
    }
}

impl NewVersion {
    /// A version that exists keeps what is not given again. With an origin, its files may have moved.
    fn over(self, before: Option<&Version>) -> Version {
        let Self { model, version, source, name, origin, engine, settings, files } = self;
        let kept = before.cloned().unwrap_or_else(|| Version::new(version, model.clone(), source.clone()));
        Version {
            model,
            source: if origin.is_some() { kept.source } else { source },
            name: name.or(kept.name),
            origin: origin.or(kept.origin),
            engine,
            settings,
            files: if files.is_empty() { kept.files } else { files },
            ..kept
        }
    }
}

impl Row {
    fn new(known: &Resources, (model, stored): (&Model, &Stored)) -> Self {
        let row = |(version, stored): (&Version, &Stored)| VersionRow {
            version: version.version,
            name: version.name.clone(),
            source: version.source.clone(),
            origin: version.origin.clone(),
            engine: version.engine.clone(),
            settings: version.settings.clone(),
            serving: None,
            price: version.price,
            created_unix_ms: stored.created_unix_ms,
            revision: stored.revision,
        };
        let mut versions: Vec<_> = versions(known, &model.name).map(row).collect();
        versions.sort_by_key(|row| row.revision);
        Self {
            name: model.name.clone(),
            deployed: deployed(known, &model.name).and_then(|deployment| deployment.version),
            versions,
            first_token_seconds: model.first_token_seconds.unwrap_or(Model::FIRST_TOKEN_SECONDS),
            stall_seconds: model.stall_seconds.unwrap_or(Model::STALL_SECONDS),
            fallbacks: model.fallbacks.to_vec(),
            long_context: model.long_context.clone(),
            batch_price_percent: model.batch_price_percent.unwrap_or(100),
            provider_prices: model
                .provider_prices
                .iter()
                .map(|(region, price)| (region.clone(), *price))
                .collect(),
            aliases: model.aliases.to_vec(),
            default_max_tokens: model.default_max_tokens,
            largest_max_tokens: model.largest_max_tokens,
            query_prefix: (*model.query_prefix).clone(),
            document_prefix: (*model.document_prefix).clone(),
            private: model.private,
            created_unix_ms: stored.created_unix_ms,
            revision: stored.revision,
        }
    }
}

fn has_none(settings: &VersionSettings) -> bool {
    *settings == VersionSettings::default()
}

/// Removes a model with what only describes it. Voters reject that while anything else names it, such as an alias or a guard.
pub async fn plan_remove(cluster: &Cluster, name: &ModelName) -> Result<Plan> {
    let id = ResourceId::Model(name.clone());
    let known = cluster
        .read_ids_and_kinds(
            &[&id],
            &[Kind::Version, Kind::Split, Kind::Rollout, Kind::Deployment, Kind::Node],
        )
        .await?;
    require::<Model>(&known, &id)?;
    let is_deployed = known.contains_key(&ResourceId::Deployment(name.clone()));
    let serving =
        all::<Node>(&known).filter(|(node, _)| node.server().is_some_and(|it| it.models.contains(name)));
    let servers = Vec::from_iter(serving.map(|(node, _)| node.key.clone()));
    if is_deployed || !servers.is_empty() {
        return Err(Conflict::StillServed { model: name.clone(), is_deployed, servers }.into());
    }
    let is_part = |stored: &&Stored| match &stored.resource {
        Resource::Version(version) => version.model == *name,
        Resource::Split(split) => split.model == *name,
        Resource::Rollout(rollout) => rollout.model == *name,
        other => other.id() == id,
    };
    Ok(Plan::remove(known.values().filter(is_part)))
}

pub async fn list(cluster: &Cluster) -> Result<Vec<Row>> {
    let known = cluster.read(KINDS).await?;
    Ok(all(&known).map(|model| Row::new(&known, model)).collect())
}

/// The regions that have a deployment or a server of each model. An adapter has those of its base.
pub async fn regions(cluster: &Cluster) -> Result<BTreeMap<ModelName, BTreeSet<RegionName>>> {
    let known = cluster.read(&[Kind::Deployment, Kind::Node, Kind::Version]).await?;
    let mut regions: BTreeMap<ModelName, BTreeSet<RegionName>> = BTreeMap::new();
    for (deployment, _) in all::<Deployment>(&known) {
        let placed = deployment.placements.iter().map(|it| it.region.clone());
        regions.entry(deployment.model.clone()).or_default().extend(placed);
    }
    for (node, _) in all::<Node>(&known) {
        for model in node.server().iter().flat_map(|server| &server.models) {
            regions.entry(model.clone()).or_default().insert(node.key.region.clone());
        }
    }
    for (version, _) in all::<Version>(&known) {
        if let Some(of_base) = version.adapter.as_ref().and_then(|it| regions.get(&it.base)) {
            regions.insert(version.model.clone(), of_base.clone());
        }
    }
    Ok(regions)
}

pub async fn get(cluster: &Cluster, name: &ModelName) -> Result<Row> {
    let known = cluster.read(KINDS).await?;
    let mut row = Row::new(&known, require(&known, &ResourceId::Model(name.clone()))?);
    // Voters of an earlier release do not know.
    let supply = crate::cluster::call(cluster.operator().supply()).await.ok();
    for version in &mut row.versions {
        let own = supply.iter().flatten().filter(|it| it.version == version.version && it.serving > 0);
        version.serving = supply.is_some().then(|| own.map(|it| (it.region.clone(), it.serving)).collect());
    }
    Ok(row)
}

/// By its name, its digest or the start of that.
pub async fn version(cluster: &Cluster, model: &ModelName, name: &str) -> Result<Version> {
    crate::version::find(&cluster.read(&[Kind::Version]).await?, model, name).cloned()
}

/// The default name of a version that is quantized to int8. Nothing else in the cluster shows that.
pub fn int8_name(version: ModelVersion) -> types::VersionName {
    format!("int8-{}", version.short()).parse().expect("the name fits its pattern")
}

/// Also adds the model if it is new.
pub async fn plan_add(cluster: &Cluster, new: &NewVersion, timeouts: Timeouts) -> Result<Plan> {
    let known = cluster.read_ids_and_kinds(&[&ResourceId::Version(new.version)], &[Kind::Model]).await?;
    let version =
        Resource::Version(Box::new(new.clone().over(find(&known, &ResourceId::Version(new.version)))));
    Ok(Plan::put(&known, [Resource::Model(timeouts.apply_to(&known, &new.model).into()), version]))
}

pub async fn plan_change(
    cluster: &Cluster,
    name: &ModelName,
    timeouts: Timeouts,
    change: ModelChange,
) -> Result<Plan> {
    let known = cluster.read(&[Kind::Model]).await?;
    require::<Model>(&known, &ResourceId::Model(name.clone()))?;
    let kept = timeouts.apply_to(&known, name);
    let fallbacks = change.fallbacks.map_or(kept.fallbacks, Into::into);
    let batch_price_percent = change.batch_price_percent.or(kept.batch_price_percent).filter(|it| *it != 100);
    let mut provider_prices = BTreeMap::clone(&kept.provider_prices);
    for (region, price) in change.provider_prices {
        match price {
            Some(price) => provider_prices.insert(region, price),
            None => provider_prices.remove(&region),
        };
    }
    let unless_empty = |prefix: String| Some(prefix).filter(|it| !it.is_empty()).into();
    let model = Model {
        fallbacks,
        provider_prices: provider_prices.into(),
        batch_price_percent,
        long_context: change.long_context.unwrap_or(kept.long_context),
        aliases: change.aliases.map_or(kept.aliases, Into::into),
        default_max_tokens: change.default_max_tokens.unwrap_or(kept.default_max_tokens),
        largest_max_tokens: change.largest_max_tokens.unwrap_or(kept.largest_max_tokens),
        query_prefix: change.query_prefix.map_or(kept.query_prefix, unless_empty),
        document_prefix: change.document_prefix.map_or(kept.document_prefix, unless_empty),
        ..kept
    };
    // In the same write, so that an alias which moves never names nothing.
    let without_them = |other: &Model| {
        let left = other.aliases.iter().filter(|alias| !model.aliases.contains(alias));
        Model { aliases: Vec::from_iter(left.cloned()).into(), ..other.clone() }
    };
    let others = all::<Model>(&known).filter(|(other, _)| other.name != *name && !other.aliases.is_empty());
    let mut changed = Vec::from_iter(others.map(|(other, _)| Resource::Model(without_them(other).into())));
    changed.push(Resource::Model(model.into()));
    Ok(Plan::put(&known, changed))
}

const KINDS: &[Kind] = &[Kind::Model, Kind::Version, Kind::Deployment];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::document::tests::known;

    #[test]
    fn timeouts_that_are_not_given_stay() {
        let known = known("[[model]]\nname = 'm'\nfirst_token_seconds = 5\nstall_seconds = 6\n");
        let model = Timeouts { stall_seconds: Some(7), ..Timeouts::default() }
            .apply_to(&known, &"m".parse().unwrap());
        assert_eq!((model.first_token_seconds, model.stall_seconds), (Some(5), Some(7)));
    }
}
