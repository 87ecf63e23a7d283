//! The nodes that operators and hosts have added, with their state.

use crate::resources::all;
use crate::status::{self, State};
use crate::{Cluster, Result, fleet};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use types::admin::fleet::ModelPlan;
use types::intent::{Deployment, Kind, Location, Node, NodeKind, Placement, Revision, Role, Stored};
use types::{ModelName, NodeKey, ZoneName};

#[derive(Debug, Clone, Serialize)]
pub struct Row {
    pub name: NodeKey,
    /// `agent` or `server`.
    pub kind: &'static str,
    pub zone: ZoneName,
    pub state: State,
    /// Where edges reach it. For a server under an agent, that is the agent's name.
    pub address: String,
    /// The models of a server, or those of which an agent has replicas.
    pub models: Vec<ModelName>,
    /// Only for a server that does a part of each request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub role: Option<Role>,
    /// The write that last changed it.
    pub revision: Revision,
}

pub async fn list(cluster: &Cluster) -> Result<Vec<Row>> {
    let (known, status, plans) = tokio::join!(
        cluster.read(&[Kind::Node, Kind::Deployment]),
        status::read(cluster),
        fleet::plans(cluster, None)
    );
    let known = known?;
    let placed = placed_models(&plans.unwrap_or_default());
    let models_of_agent = |key: &NodeKey| {
        let is_here = |it: &Placement| it.region == key.region && it.replicas_per_node > 0;
        let fixed = all::<Deployment>(&known)
            .filter(|(it, _)| it.scaling.is_none() && it.placements.iter().any(is_here));
        let mut models = placed.get(key).cloned().unwrap_or_default();
        models.extend(fixed.map(|(it, _)| it.model.clone()));
        Vec::from_iter(models)
    };
    let states = BTreeMap::from_iter(status.nodes.iter().flatten().map(|node| (&node.name, node.state)));
    let row = |(node, stored): (&Node, &Stored)| {
        let (kind, address) = match &node.kind {
            NodeKind::Agent(agent) => ("agent", agent.ingress.to_string()),
            NodeKind::OpenAi(server) => match &server.location {
                Location::Url(url) => ("server", url.to_string()),
                Location::Hosted(hosted) => ("server", hosted.agent.to_string()),
            },
        };
        Row {
            name: node.key.clone(),
            kind,
            zone: node.zone.clone(),
            state: states.get(&node.key).copied().unwrap_or(State::Unknown),
            address,
            models: node.server().map_or_else(|| models_of_agent(&node.key), |server| server.models.clone()),
            role: node.server().and_then(|server| server.role),
            revision: stored.revision,
        }
    };
    Ok(all(&known).map(row).collect())
}

/// The models of which the planner has put replicas on each node.
fn placed_models(plans: &[ModelPlan]) -> BTreeMap<NodeKey, BTreeSet<ModelName>> {
    let mut placed: BTreeMap<NodeKey, BTreeSet<ModelName>> = BTreeMap::new();
    for plan in plans {
        for region in &plan.regions {
            let nodes =
                region.replicas.iter().flat_map(|replica| &replica.on).filter_map(|on| on.parse().ok());
            for node in nodes {
                placed
                    .entry(NodeKey { region: region.region.clone(), node })
                    .or_default()
                    .insert(plan.model.clone());
            }
        }
    }
    placed
}
