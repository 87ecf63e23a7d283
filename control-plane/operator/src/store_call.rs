//! Asks an edge to do something in a store. Operators need no credentials of their own for that.

use crate::error::{Conflict, Failure, Result};
use crate::{Cluster, Error};
use client::operator::processes::Process;
use serde::de::DeserializeOwned;
use types::RegionName;
use types::admin::store_call::StoreCall;
use types::intent::ResourceId;

/// An edge of this region. What it reads from that region's store stays there.
pub(crate) async fn edge_in(cluster: &Cluster, region: &RegionName) -> Result<Process> {
    let mut edges = cluster.edges().await;
    edges.retain(|edge| edge.host.region == *region);
    if let Some(ready_first) = edges.into_iter().min_by_key(|edge| !edge.status.waits_for.is_empty()) {
        return Ok(ready_first);
    }
    let id = ResourceId::Region(region.clone());
    if cluster.read_ids(&[&id]).await?.contains_key(&id) {
        Err(Error::unavailable(format!("no edge of {region} reaches a voter")))
    } else {
        Err(Error::NotFound(id))
    }
}

/// The same, or any other edge. That reaches the region's store if it is a bucket.
pub(crate) async fn edge_near(cluster: &Cluster, region: &RegionName) -> Result<Process> {
    let edges = cluster.edges().await.into_iter();
    let nearest = edges.min_by_key(|edge| (edge.host.region != *region, !edge.status.waits_for.is_empty()));
    nearest.ok_or_else(|| Error::unavailable("no edge reaches a voter".to_owned()))
}

pub(crate) async fn bytes(edge: &Process, call: &StoreCall) -> Result<Vec<u8>> {
    let response = edge.store(call).await?;
    match response.status {
        200 => Ok(response.body.into()),
        400 | 404 => {
            Err(Error::NeedsUpgrade(format!("edge {} runs an older release; upgrade it", edge.host)))
        }
        _ => Err(Conflict::State(String::from_utf8_lossy(&response.body).into_owned()).into()),
    }
}

pub(crate) async fn json<T: DeserializeOwned>(edge: &Process, call: &StoreCall) -> Result<T> {
    Ok(proto::json::parse("response", &bytes(edge, call).await?).map_err(Failure::BadReply)?)
}
