//! Traffic that stays on other versions than the deployed one.

use crate::resources::{Resources, all, find, require};
use crate::{Cluster, Plan, Result, version};
use serde::Serialize;
use std::collections::BTreeMap;
use types::intent::{Kind, Model, Resource, ResourceId, Share, Split};
use types::{ModelName, ModelVersion, TenantName};

/// Versions are named as [`version::find`] takes them.
#[derive(Debug, Clone)]
pub enum SplitChange {
    /// They replace those that there are.
    Shares {
        percents: Vec<(String, u8)>,
        by_tenant: bool,
    },
    Shadow(Option<(String, u8)>),
    Pin(TenantName, Option<String>),
    Remove,
}

#[derive(Debug, Clone, Serialize)]
pub struct Row {
    #[serde(flatten)]
    pub split: Split,
    /// The names of its versions.
    pub names: BTreeMap<ModelVersion, String>,
}

impl SplitChange {
    pub async fn plan(&self, cluster: &Cluster, model: &ModelName) -> Result<Plan> {
        self.plan_from(
            &cluster.read(&[Kind::Model, Kind::Version, Kind::Deployment, Kind::Split]).await?,
            model,
        )
    }

    fn plan_from(&self, known: &Resources, model: &ModelName) -> Result<Plan> {
        require::<Model>(known, &ResourceId::Model(model.clone()))?;
        let id = ResourceId::Split(model.clone());
        let mut split = find(known, &id).cloned().unwrap_or_else(|| Split::new(model.clone()));
        let mut priced = BTreeMap::new();
        let mut named = |text: &String| {
            let version = version::find(known, model, text)?;
            priced.insert(version.version, version::priced_like_deployed(known, version));
            Result::<_>::Ok(version.version)
        };
        let mut share = |(text, percent): &(String, u8)| {
            Result::<_>::Ok(Share { version: named(text)?, percent: *percent })
        };
        match self {
            Self::Shares { percents, by_tenant } => {
                split.shares = percents.iter().map(share).collect::<Result<_>>()?;
                split.by_tenant = *by_tenant && !percents.is_empty();
            }
            Self::Shadow(shadow) => split.shadow = shadow.as_ref().map(&mut share).transpose()?,
            Self::Pin(tenant, Some(text)) => drop(split.pins.insert(tenant.clone(), named(text)?)),
            Self::Pin(tenant, None) => drop(split.pins.remove(tenant)),
            Self::Remove => split = Split::new(model.clone()),
        }
        if split.versions().next().is_none() {
            return Ok(Plan::remove(known.get(&id)));
        }
        Ok(Plan::put(known, priced.into_values().chain([Resource::Split(Box::new(split))])))
    }
}

pub async fn list(cluster: &Cluster) -> Result<Vec<Row>> {
    let known = cluster.read(&[Kind::Split, Kind::Version]).await?;
    let row = |(split, _): (&Split, _)| Row {
        split: split.clone(),
        names: split.versions().map(|it| (it, version::label(&known, it))).collect(),
    };
    Ok(all(&known).map(row).collect())
}
