//! Nodes: hosts with a region agent, and servers without one.

use super::rare::Rare;
use super::resource_id::NodeKey;
use crate::base_url::BaseUrl;
use crate::name::{ModelName, SecretName, ServedName, ZoneName};
use crate::server_key::ServerKey;
use serde::de::value::MapAccessDeserializer;
use serde::de::{self, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;

/// A server that answers requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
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
}

/// An OpenAI-compatible server without a region agent, such as an existing vLLM or a hosted service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenAiServer {
    pub base_url: BaseUrl,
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
}

/// All fields of a node as written in TOML or JSON. Which ones are required depends on `kind`.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct NodeFields {
    node: NodeKey,
    zone: ZoneName,
    /// `agent` if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    kind: Option<NodeKindName>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ingress: Option<SocketAddr>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    server_name: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    base_url: Option<BaseUrl>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    models: Option<Vec<ModelField>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    slots: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    secret: Option<SecretName>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key: Option<ServerKey>,
}

/// An entry of `models`: `"chat"`, or `{ name = "chat", served_as = "/data/qwen" }`.
#[derive(Serialize)]
#[serde(untagged)]
enum ModelField {
    Name(ModelName),
    Renamed(Renamed),
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Renamed {
    name: ModelName,
    served_as: ServedName,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum NodeKindName {
    Agent,
    OpenAi,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadNode {
    #[error("missing field `{0}`")]
    Missing(&'static str),
    #[error("a node of kind {kind} has no field `{field}`")]
    Foreign { kind: &'static str, field: &'static str },
}

impl TryFrom<NodeFields> for Node {
    type Error = BadNode;

    fn try_from(fields: NodeFields) -> Result<Self, BadNode> {
        let NodeFields { node, zone, kind, ingress, server_name, base_url, models, slots, secret, key } =
            fields;
        let refuse = |kind, fields: &[(&'static str, bool)]| match fields.iter().find(|(_, there)| *there) {
            Some((field, _)) => Err(BadNode::Foreign { kind, field }),
            None => Ok(()),
        };
        let kind = match kind.unwrap_or(NodeKindName::Agent) {
            NodeKindName::Agent => {
                let unexpected = [
                    ("base_url", base_url.is_some()),
                    ("models", models.is_some()),
                    ("slots", slots.is_some()),
                    ("secret", secret.is_some()),
                    ("key", key.is_some()),
                ];
                refuse("agent", &unexpected)?;
                NodeKind::Agent(Agent {
                    ingress: ingress.ok_or(BadNode::Missing("ingress"))?,
                    server_name: server_name.ok_or(BadNode::Missing("server_name"))?,
                })
            }
            NodeKindName::OpenAi => {
                let unexpected = [("ingress", ingress.is_some()), ("server_name", server_name.is_some())];
                refuse("openai", &unexpected)?;
                let base_url = base_url.ok_or(BadNode::Missing("base_url"))?;
                let mut renamed = BTreeMap::new();
                let name = |model| match model {
                    ModelField::Name(name) => name,
                    ModelField::Renamed(Renamed { name, served_as }) => {
                        renamed.insert(name.clone(), served_as);
                        name
                    }
                };
                NodeKind::OpenAi(OpenAiServer {
                    base_url,
                    models: models.ok_or(BadNode::Missing("models"))?.into_iter().map(name).collect(),
                    served_as: renamed.into(),
                    slots: slots.unwrap_or(OpenAiServer::SLOTS),
                    secret,
                    key,
                })
            }
        };
        Ok(Self { key: node, zone, kind })
    }
}

impl From<Node> for NodeFields {
    fn from(node: Node) -> Self {
        let Node { key: node, zone, kind } = node;
        let mut fields = Self {
            node,
            zone,
            kind: None,
            ingress: None,
            server_name: None,
            base_url: None,
            models: None,
            slots: None,
            secret: None,
            key: None,
        };
        match kind {
            NodeKind::Agent(Agent { ingress, server_name }) => {
                fields.ingress = Some(ingress);
                fields.server_name = Some(server_name);
            }
            NodeKind::OpenAi(OpenAiServer { base_url, models, served_as, slots, secret, key }) => {
                let field = |name| match served_as.get(&name).cloned() {
                    Some(served_as) => ModelField::Renamed(Renamed { name, served_as }),
                    None => ModelField::Name(name),
                };
                fields.kind = Some(NodeKindName::OpenAi);
                fields.base_url = Some(base_url);
                fields.models = Some(models.into_iter().map(field).collect());
                fields.slots = Some(slots);
                fields.secret = secret;
                fields.key = key;
            }
        }
        fields
    }
}

impl OpenAiServer {
    /// vLLM's default for concurrent sequences.
    pub const SLOTS: u32 = 256;

    pub fn new(base_url: BaseUrl, models: Vec<ModelName>) -> Self {
        Self { base_url, models, served_as: Rare::default(), slots: Self::SLOTS, secret: None, key: None }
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

    /// The node with its API key replaced; `None` if it has none.
    pub fn with_key(&self, key: ServerKey) -> Option<Self> {
        let server = self.server().filter(|server| server.key.is_some())?;
        Some(Self {
            kind: NodeKind::OpenAi(OpenAiServer { key: Some(key), ..server.clone() }),
            ..self.clone()
        })
    }
}

// Not derived, because an untagged enum would not say what is wrong with a name.
impl<'de> Deserialize<'de> for ModelField {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ModelVisitor)
    }
}

struct ModelVisitor;

impl<'de> Visitor<'de> for ModelVisitor {
    type Value = ModelField;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the name of a model, or a table with `name` and `served_as`")
    }

    fn visit_str<E: de::Error>(self, name: &str) -> Result<ModelField, E> {
        let advice = r#"if the server calls it that, write { name = "…", served_as = "…" }"#;
        name.parse().map(ModelField::Name).map_err(|bad| E::custom(format_args!("{bad}; {advice}")))
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<ModelField, A::Error> {
        Renamed::deserialize(MapAccessDeserializer::new(map)).map(ModelField::Renamed)
    }
}
