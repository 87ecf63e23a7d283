//! Makes all edges forget what they have learned of a server's dialect.

use crate::cluster::{Cluster, call};
use crate::error::{Invalid, Result, Unknown};
use crate::resources::require;
use futures_util::future::join_all;
use serde::Serialize;
use types::intent::{Node, NodeKey, ResourceId};

/// Edges by their hosts.
#[derive(Debug, Default, Serialize)]
pub struct Forgotten {
    pub edges: Vec<String>,
    /// They do not respond, or run a release that cannot forget.
    pub failed: Vec<String>,
}

pub async fn forget(cluster: &Cluster, node: &NodeKey) -> Result<Forgotten> {
    let id = ResourceId::Node(node.clone());
    let resources = cluster.read_ids(&[&id]).await?;
    // The replicas of deployments are no resources.
    if require::<Node>(&resources, &id).is_ok_and(|(node, _)| node.server().is_none()) {
        return Err(Invalid::NotAServer(node.clone()).into());
    }
    let edges = cluster.edges().await;
    let mut responses = join_all(edges.iter().map(|edge| call(edge.forget_lessons(node)))).await;
    if responses.iter().all(Result::is_err) {
        responses.pop().ok_or(Unknown::Edge)??;
    }
    let mut forgotten = Forgotten::default();
    for (edge, response) in edges.iter().zip(responses) {
        match response.map(|it| it.status) {
            Ok(FORGOTTEN) => forgotten.edges.push(edge.host.to_string()),
            Ok(NO_SUCH_SERVER) => require::<Node>(&resources, &id).map(drop)?,
            _ => forgotten.failed.push(edge.host.to_string()),
        }
    }
    Ok(forgotten)
}

const FORGOTTEN: u32 = 200;
const NO_SUCH_SERVER: u32 = 410;
