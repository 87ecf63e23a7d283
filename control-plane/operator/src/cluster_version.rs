//! The version that the voters of a cluster use, and the confirmation of a restore.

use crate::cluster::{Cluster, call};
use crate::{Error, Result};
use schemars::JsonSchema;
use serde::Serialize;
use types::ClusterVersion;
use types::intent::Kind;

/// The cluster version before and after it was raised.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Raised {
    pub before: u32,
    pub now: u32,
    /// Voters whose release does not support the newest version of the others.
    pub held_back_by: Vec<String>,
}

#[derive(Debug, Serialize)]
pub struct Restored {
    /// Earlier incarnations of the cluster, oldest first.
    pub continues: Vec<u64>,
    pub revision: u64,
}

/// The highest that a voter reports.
pub async fn current(cluster: &Cluster) -> Result<ClusterVersion> {
    // It waits for a voter, and explains why none responds.
    cluster.read(&[Kind::Region]).await?;
    let replies = cluster.operator().status().await.into_iter().flatten();
    let number = replies.map(|reply| reply.version.max(1)).max();
    let number = number.ok_or_else(|| Error::unavailable("no voter of the control plane responded"))?;
    Ok(ClusterVersion::new(number).unwrap_or(ClusterVersion::NEWEST))
}

/// False also if no voter responds.
pub async fn is_at_least(cluster: &Cluster, version: ClusterVersion) -> bool {
    cluster.operator().status().await.iter().flatten().any(|status| status.version >= version.number())
}

/// The newest version that all voters support. `None` unless all respond.
pub async fn supported(cluster: &Cluster) -> Option<u32> {
    let all = cluster.operator().status().await;
    all.iter().map(|status| Some(status.as_ref().ok()?.newest_version)).min()?
}

/// Makes the cluster use the newest version that all voters support.
pub async fn raise(cluster: &Cluster) -> Result<Raised> {
    let reply = call(cluster.operator().raise_version()).await?;
    Ok(Raised { before: reply.before, now: reply.now, held_back_by: reply.held_back_by })
}

/// Lets edges and agents follow a restored cluster.
pub async fn confirm_restore(cluster: &Cluster) -> Result<Restored> {
    let restore = call(cluster.operator().confirm_restore()).await?.restore.unwrap_or_default();
    Ok(Restored { continues: restore.continues, revision: restore.revision })
}
