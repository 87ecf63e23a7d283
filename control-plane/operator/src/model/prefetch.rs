//! Makes all agents of some regions keep the files of a version.

use crate::cluster::call;
use crate::error::Conflict;
use crate::resources::{all, require};
use crate::{Cluster, Plan, Result, version};
use serde::Serialize;
use std::collections::BTreeSet;
use types::fleet::{FetchState, NodeFetch};
use types::intent::{Kind, Model, Node, NodeKind, Region, Resource, ResourceId, Version};
use types::{ModelName, ModelVersion, NodeKey, RegionName};

/// How far the agents of some regions are.
#[derive(Debug, Clone, Serialize)]
pub struct Prefetched {
    pub fetches: Vec<NodeFetch>,
    /// Agents that have not reported on the version.
    pub silent: Vec<NodeKey>,
}

/// Adds regions to those of the version, or removes them. Also returns the version afterwards.
pub async fn plan(
    cluster: &Cluster,
    model: &ModelName,
    name: &str,
    regions: &[RegionName],
    removes: bool,
) -> Result<(Plan, Version)> {
    let known = cluster.read(&[Kind::Model, Kind::Version, Kind::Region]).await?;
    require::<Model>(&known, &ResourceId::Model(model.clone()))?;
    let mut version = version::find(&known, model, name)?.clone();
    let mut all = BTreeSet::from_iter(version.prefetch);
    for region in regions {
        if removes {
            all.remove(region);
        } else {
            require::<Region>(&known, &ResourceId::Region(region.clone()))?;
            all.insert(region.clone());
        }
    }
    version.prefetch = all.into_iter().collect();
    if !removes && version.origin.is_none() {
        let why = format!("version {name} of {model} has no origin from which nodes could fetch its files");
        return Err(Conflict::State(why).into());
    }
    Ok((Plan::put(&known, [Resource::Version(Box::new(version.clone()))]), version))
}

pub async fn progress(
    cluster: &Cluster,
    version: ModelVersion,
    regions: &[RegionName],
) -> Result<Prefetched> {
    let (known, mut fetches) =
        (cluster.read(&[Kind::Node]).await?, call(cluster.operator().fetches()).await?);
    fetches.retain(|it| it.fetch.version == version && regions.contains(&it.node.region));
    let is_silent = |node: &&Node| {
        matches!(node.kind, NodeKind::Agent(_))
            && regions.contains(&node.key.region)
            && !fetches.iter().any(|it| it.node == node.key)
    };
    let silent =
        all::<Node>(&known).map(|(node, _)| node).filter(is_silent).map(|node| node.key.clone()).collect();
    Ok(Prefetched { fetches, silent })
}

impl Prefetched {
    pub fn in_state(&self, state: FetchState) -> impl Iterator<Item = &NodeFetch> {
        self.fetches.iter().filter(move |it| it.fetch.state == state)
    }
}
