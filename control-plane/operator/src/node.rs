//! Nodes. [`add`] makes a running server a node, and [`test`] tries what works through it.

pub mod add;
pub mod forget;
pub mod list;
pub mod test;

use crate::resources::all;
use crate::{Cluster, Error, Plan, Result};
use types::intent::{DrainScope, Kind, Node, NodeKey, ResourceId};

/// Removes a node and its drain.
pub async fn plan_remove(cluster: &Cluster, node: &NodeKey) -> Result<Plan> {
    let (id, drain) = (ResourceId::Node(node.clone()), ResourceId::Drain(DrainScope::Node(node.clone())));
    let known = cluster.read_ids(&[&id, &drain]).await?;
    if known.contains_key(&id) { Ok(Plan::remove(known.values())) } else { Err(Error::NotFound(id)) }
}

/// The nodes that voters remove together with these hosts: their agents, and the servers under those.
pub async fn removed_with(cluster: &Cluster, hosts: &[NodeKey]) -> Result<Plan> {
    let known = cluster.read(&[Kind::Node]).await?;
    let is_there = |node: &Node| match node.server() {
        Some(_) => node.host().is_some_and(|host| hosts.contains(&host)),
        None => hosts.contains(&node.key),
    };
    Ok(Plan::remove(all::<Node>(&known).filter(|(node, _)| is_there(node)).map(|(_, stored)| stored)))
}
