//! Nodes: hosts with a region agent, and OpenAI-compatible servers.

mod fields;

use super::dialect::Dialect;
use super::hosted::Hosted;
use super::prefill::Role;
use super::rare::Rare;
use super::resource_id::{DrainScope, NodeKey};
use crate::base_url::BaseUrl;
use crate::name::{ModelName, SecretName, ServedName, ZoneName};
use crate::server_key::ServerKey;
use crate::version::ModelVersion;
use fields::NodeFields;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

/// A server that answers requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "NodeFields", into = "NodeFields")]
pub struct Node {
    pub key: NodeKey,
    pub zone: ZoneName,
    pub kind: NodeKind,
}

/// How a node is reached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeKind {
    Agent(Agent),
    OpenAi(OpenAiServer),
}

/// A host that is managed by a region agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Agent {
    /// The address for connections from edges.
    pub ingress: SocketAddr,
    /// The name that its certificate must be valid for.
    pub server_name: String,
    /// The address for edges of other regions, if they cannot reach `ingress`.
    pub public_ingress: Option<SocketAddr>,
    /// It accepts no connections, and opens them to the edges itself.
    pub dials_out: bool,
}

/// An OpenAI-compatible server, such as a vLLM or a provider. It does not speak the internal protocol.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenAiServer {
    pub location: Location,
    /// The models that it serves. Clients request them by these names.
    pub models: Vec<ModelName>,
    /// The server's own names for those models that it calls differently.
    pub served_as: Rare<BTreeMap<ModelName, ServedName>>,
    /// How many requests each edge sends to it at once.
    pub slots: u32,
    /// Name of the edge's environment variable that holds the server's API key.
    pub secret: Option<SecretName>,
    /// The server's API key, if the control plane keeps it. Without this and `secret`, requests are sent without a key.
    pub key: Option<ServerKey>,
    pub dialect: Dialect,
    /// Changes that edges make to requests without waiting for the server to reject one.
    pub quirks: Vec<String>,
    /// The version that it has of one of its models. Without it, it counts as the deployed version of each.
    pub version: Option<ModelVersion>,
    /// Without one, it decodes, and can do without a prefill server.
    pub role: Option<Role>,
    /// For a prefill server of vLLM: prompts with fewer uncached tokens stay at the decode server.
    pub from_tokens: Option<u32>,
    /// For a prefill server of SGLang: where decode servers find it.
    pub bootstrap_port: Option<u16>,
}

/// Where a server is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Location {
    /// Edges connect to it themselves.
    Url(BaseUrl),
    Hosted(Arc<Hosted>),
}

impl Agent {
    pub fn at(ingress: SocketAddr, server_name: String) -> Self {
        Self { ingress, server_name, public_ingress: None, dials_out: false }
    }
}

impl OpenAiServer {
    /// vLLM's default for concurrent sequences.
    pub const SLOTS: u32 = 256;

    pub fn new(base_url: BaseUrl, models: Vec<ModelName>) -> Self {
        let (location, served_as) = (Location::Url(base_url), Rare::default());
        let (secret, key, dialect, quirks, version) = Default::default();
        let (slots, role, from_tokens, bootstrap_port) = (Self::SLOTS, None, None, None);
        Self {
            location,
            models,
            served_as,
            slots,
            secret,
            key,
            dialect,
            quirks,
            version,
            role,
            from_tokens,
            bootstrap_port,
        }
    }

    pub fn is_prefill(&self) -> bool {
        self.role == Some(Role::Prefill)
    }

    pub fn base_url(&self) -> Option<&BaseUrl> {
        match &self.location {
            Location::Url(url) => Some(url),
            Location::Hosted(_) => None,
        }
    }

    pub fn hosted(&self) -> Option<&Hosted> {
        match &self.location {
            Location::Url(_) => None,
            Location::Hosted(hosted) => Some(hosted),
        }
    }

    /// What the server calls a model.
    pub fn served_name<'a>(&'a self, model: &'a ModelName) -> &'a str {
        self.served_as.get(model).map_or(model.as_str(), ServedName::as_str)
    }
}

impl Node {
    pub fn server(&self) -> Option<&OpenAiServer> {
        match &self.kind {
            NodeKind::OpenAi(server) => Some(server),
            NodeKind::Agent(_) => None,
        }
    }

    /// The node of the agent that hosts this server.
    pub fn host(&self) -> Option<NodeKey> {
        Some(NodeKey { region: self.key.region.clone(), node: self.server()?.hosted()?.agent.clone() })
    }

    /// The drains that keep new requests away from this node.
    pub fn drain_scopes(&self) -> impl Iterator<Item = DrainScope> {
        let own = [DrainScope::Node(self.key.clone()), DrainScope::Region(self.key.region.clone())];
        own.into_iter().chain(self.host().map(DrainScope::Node))
    }

    /// The node with its API key replaced; `None` if it has none.
    pub fn with_key(&self, key: ServerKey) -> Option<Self> {
        let server = self.server().filter(|server| server.key.is_some())?;
        Some(Self {
            kind: NodeKind::OpenAi(OpenAiServer { key: Some(key), ..server.clone() }),
            ..self.clone()
        })
    }
}
