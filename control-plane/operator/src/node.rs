//! Nodes. [`add`] makes a running server a node, and [`test`] tries what works through it.

pub mod add;
pub mod forget;
pub mod test;

use crate::{Cluster, Error, Plan, Result};
use types::intent::{DrainScope, NodeKey, ResourceId};

/// Removes a node and its drain.
pub async fn plan_remove(cluster: &Cluster, node: &NodeKey) -> Result<Plan> {
    let (id, drain) = (ResourceId::Node(node.clone()), ResourceId::Drain(DrainScope::Node(node.clone())));
    let known = cluster.read(&[&id.to_string(), &drain.to_string()]).await?;
    if known.contains_key(&id) { Ok(Plan::remove(known.values())) } else { Err(Error::NotFound(id)) }
}
