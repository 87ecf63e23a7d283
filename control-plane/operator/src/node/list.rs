//! The nodes that operators and hosts have added, with their state.

use crate::resources::all;
use crate::status::{self, State};
use crate::{Cluster, Result};
use serde::Serialize;
use std::collections::BTreeMap;
use types::intent::{Kind, Location, Node, NodeKind, Revision, Role, Stored};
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
    /// The models of a server. An agent runs what is deployed to its region.
    pub models: Vec<ModelName>,
    /// Only for a server that does a part of each request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub role: Option<Role>,
    /// The write that last changed it.
    pub revision: Revision,
}

pub async fn list(cluster: &Cluster) -> Result<Vec<Row>> {
    let (known, status) = tokio::join!(cluster.read(&[Kind::Node]), status::read(cluster));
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
            models: node.server().map(|server| server.models.clone()).unwrap_or_default(),
            role: node.server().and_then(|server| server.role),
            revision: stored.revision,
        }
    };
    Ok(all(&known?).map(row).collect())
}
