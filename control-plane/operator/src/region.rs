//! Regions and their zones.

use crate::patch::Patch;
use crate::resources::{all, find, require};
use crate::{Cluster, Plan, Result};
use serde::Serialize;
use types::intent::{Drain, DrainScope, Kind, Node, Region, Resource, ResourceId, Revision, Stored, Zone};
use types::{GuardName, RegionName, ZoneName};

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Row {
    pub name: RegionName,
    /// Millionths of a degree, north positive.
    pub latitude_e6: i32,
    /// Millionths of a degree, east positive.
    pub longitude_e6: i32,
    /// The number of its nodes.
    pub nodes: usize,
    /// Null if it is not drained.
    pub drain: Option<Drain>,
    /// They check all requests that arrive at its edges.
    pub guards: Vec<GuardName>,
    /// Where it keeps files and batches; null for a directory of its edge.
    pub store: Option<String>,
    /// How long data that a change has hidden here stays.
    pub grace_seconds: u64,
    /// The write that last changed the region.
    pub revision: Revision,
}

pub async fn list(cluster: &Cluster) -> Result<Vec<Row>> {
    let known = cluster.read(&[Kind::Region, Kind::Node, Kind::Drain]).await?;
    let row = |(region, stored): (&Region, &Stored)| Row {
        name: region.name.clone(),
        latitude_e6: region.latitude_e6,
        longitude_e6: region.longitude_e6,
        nodes: all::<Node>(&known).filter(|(node, _)| node.key.region == region.name).count(),
        drain: find(&known, &ResourceId::Drain(DrainScope::Region(region.name.clone()))).cloned(),
        guards: region.guards.to_vec(),
        store: region.store.clone(),
        grace_seconds: region.grace().as_secs(),
        revision: stored.revision,
    };
    Ok(all(&known).map(row).collect())
}

/// What is absent keeps its value.
pub async fn plan_change(
    cluster: &Cluster,
    name: &RegionName,
    guards: Option<Vec<GuardName>>,
    store: Patch<String>,
    grace_seconds: Option<u32>,
) -> Result<Plan> {
    let known = cluster.read(&[Kind::Region]).await?;
    let kept = require::<Region>(&known, &ResourceId::Region(name.clone()))?.0.clone();
    let region = Region {
        guards: guards.map_or(kept.guards, Into::into),
        store: store.unwrap_or(kept.store),
        grace_seconds: grace_seconds.or(kept.grace_seconds),
        ..kept
    };
    Ok(Plan::put(&known, [Resource::Region(region)]))
}

/// Adds a zone if it is missing, and its region too. `locate` is only called for a new region.
pub async fn plan_zone(
    cluster: &Cluster,
    region: &RegionName,
    zone: &ZoneName,
    locate: impl FnOnce(&RegionName) -> Region + Send,
) -> Result<Plan> {
    let known = cluster.read(&[Kind::Region, Kind::Zone]).await?;
    let is_new = !known.contains_key(&ResourceId::Region(region.clone()));
    let zone = Resource::Zone(Zone { region: region.clone(), name: zone.clone() });
    Ok(Plan::put(&known, is_new.then(|| Resource::Region(locate(region))).into_iter().chain([zone])))
}
