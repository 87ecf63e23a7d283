//! Lists and lifts what edges have suspended after engines crashed. Only edges know that, so all are asked.

use crate::cluster::call;
use crate::error::Unknown;
use crate::{Cluster, Result};
use client::operator::processes::{Process, ProcessAnswer};
use futures_util::future::join_all;
use schemars::JsonSchema;
use serde::Serialize;
use types::NodeKey;
use types::crashes::{SUSPENSIONS_PATH, Suspension, SuspensionFilter};

/// What edges keep from engines after crashes.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub struct Suspensions {
    pub suspensions: Vec<Suspension>,
    /// Edges that do not respond, or run an earlier release.
    pub silent_edges: Vec<NodeKey>,
}

pub async fn list(cluster: &Cluster, filter: &SuspensionFilter) -> Result<Suspensions> {
    let edges = cluster.edges().await;
    let responses = join_all(edges.iter().map(|edge| call(edge.page(SUSPENSIONS_PATH)))).await;
    merge(&edges, responses, filter)
}

/// Returns those that have ended.
pub async fn lift(cluster: &Cluster, filter: &SuspensionFilter) -> Result<Suspensions> {
    let edges = cluster.edges().await;
    let responses = join_all(edges.iter().map(|edge| call(edge.lift(filter)))).await;
    merge(&edges, responses, filter)
}

fn merge(
    edges: &[Process],
    mut responses: Vec<Result<ProcessAnswer>>,
    filter: &SuspensionFilter,
) -> Result<Suspensions> {
    if responses.iter().all(Result::is_err) {
        responses.pop().ok_or(Unknown::Edge)??;
    }
    let mut all = Suspensions::default();
    for (edge, response) in edges.iter().zip(responses) {
        match response.ok().and_then(|it| serde_json::from_slice::<Vec<Suspension>>(&it.body).ok()) {
            Some(listed) => all.suspensions.extend(listed.into_iter().filter(|it| filter.matches(it))),
            None => all.silent_edges.push(edge.host.clone()),
        }
    }
    // The widest first, and of equal ones that with most crashes.
    all.suspensions.sort_by(|one, other| other.cmp(one));
    all.suspensions.dedup_by_key(|it| (it.kind, it.tenant.clone(), it.model.clone(), it.version));
    Ok(all)
}
