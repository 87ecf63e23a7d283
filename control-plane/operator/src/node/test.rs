//! Lets an edge try what works through a server, because only edges have its key and a route to it.

use crate::cluster::{Cluster, call};
use crate::error::{Error, Failure, Invalid, Result, Unknown};
use crate::resources::find;
use client::operator::processes::{Process, ProcessAnswer};
use serde_json::Value;
use std::time::{Duration, Instant};
use types::intent::{Node, NodeKey, ResourceId};
use types::{ModelName, RegionName};

/// A test that an edge has started.
pub struct Test {
    pub node: NodeKey,
    pub model: ModelName,
    pub edge: Process,
    response: ProcessAnswer,
}

impl Test {
    /// Asks the nearest edge that knows how to test. `model` is needed if the server has several.
    pub async fn start(
        cluster: &Cluster,
        node: &NodeKey,
        model: Option<&ModelName>,
        from: Option<&RegionName>,
    ) -> Result<Self> {
        let model = choose_model(node, &models_of(cluster, node).await?, model)?;
        let mut edges = cluster.edges().await;
        edges.retain(|it| from.is_none_or(|from| it.host.region == *from));
        edges.sort_by_key(|edge| edge.host.region != node.region);
        if edges.is_empty() {
            return Err(Unknown::Edge.into());
        }
        for edge in edges {
            let response = call(edge.test_server(node, &model, 0)).await?;
            if response.status != TOO_OLD {
                return Ok(Self { node: node.clone(), model, edge, response });
            }
        }
        Err(Error::NeedsUpgrade(
            "the edges or their voters run a release that cannot test servers".to_owned(),
        ))
    }

    pub fn is_running(&self) -> bool {
        self.response.status == RUNNING
    }

    /// Waits for the edge's report.
    pub async fn finish(mut self) -> Result<Value> {
        let (id, deadline) = (self.response.next, Instant::now() + TIMEOUT);
        while self.is_running() && Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
            self.response = call(self.edge.test_server(&self.node, &self.model, id)).await?;
        }
        let (edge, body) = (&self.edge.host, &self.response.body);
        let problem = match (self.response.status, serde_json::from_slice(body)) {
            (ENDED, Ok(report)) => {
                let mut report = Value::Object(report);
                report["edge"] = edge.to_string().into();
                return Ok(report);
            }
            (ENDED, Err(error)) => format!("the edge's report is not valid: {error}"),
            (RUNNING, _) => format!("edge {edge} has not finished the test in time"),
            _ => {
                // It may quote the server, which must not control a terminal.
                let reason = String::from_utf8_lossy(body).replace(char::is_control, " ");
                format!("edge {edge} cannot test node/{}: {}", self.node, reason.trim())
            }
        };
        Err(Failure::Other(problem).into())
    }
}

/// The models of a server, or that of a replica.
async fn models_of(cluster: &Cluster, key: &NodeKey) -> Result<Vec<ModelName>> {
    let id = ResourceId::Node(key.clone());
    if let Some(node) = find::<Node>(&cluster.read_ids(&[&id]).await?, &id) {
        return Ok(node.server().ok_or_else(|| Invalid::NotAServer(key.clone()))?.models.clone());
    }
    Ok(vec![crate::drain::model_of_replica(cluster, key).await?.ok_or(Error::NotFound(id))?])
}

fn choose_model(
    node: &NodeKey,
    models: &[ModelName],
    named: Option<&ModelName>,
) -> Result<ModelName, Invalid> {
    match (named, models) {
        (Some(model), models) if models.contains(model) => Ok(model.clone()),
        (None, [only]) => Ok(only.clone()),
        (_, models) => {
            Err(Invalid::ModelToTest { node: node.clone(), named: named.cloned(), models: models.to_vec() })
        }
    }
}

const ENDED: u32 = 200;
const RUNNING: u32 = 202;
const TOO_OLD: u32 = 404;
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Edges end a test after 50 s.
const TIMEOUT: Duration = Duration::from_secs(58);
