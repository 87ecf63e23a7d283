//! A node as operators write it in TOML or JSON.

use super::{Agent, Location, Node, NodeKind, OpenAiServer};
use crate::intent::{Dialect, Hosted, Launch, NodeKey, Role, Supervision};
use crate::{
    BaseUrl, Engine, ModelName, ModelVersion, NodeName, SecretName, ServedName, ServerKey, ZoneName,
};
use schemars::JsonSchema;
use serde::de::value::MapAccessDeserializer;
use serde::de::{self, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

/// All fields of a node. Which ones are required depends on `kind`.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NodeFields {
    node: NodeKey,
    zone: ZoneName,
    /// `agent` if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    kind: Option<KindName>,
    /// Where edges connect to the agent. Only for the kind `agent`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ingress: Option<SocketAddr>,
    /// The host name in the agent's certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    server_name: Option<String>,
    /// Where edges of other regions connect, if not to `ingress`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    public_ingress: Option<SocketAddr>,
    /// The agent connects to the edges, and not they to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    dials_out: Option<bool>,
    /// For the kind `openai`: where the server is, such as `http://10.0.0.7:8000/v1`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    base_url: Option<BaseUrl>,
    /// For engines and `attach`: the node in this region whose agent runs or watches it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    agent: Option<NodeName>,
    /// For the kind `attach`: where the engine listens on the agent's host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    address: Option<SocketAddr>,
    /// The engine's own arguments, without host and port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    args: Option<Vec<String>>,
    /// Added to the engine's environment. `rhumb get` shows it, so keep secrets out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    env: Option<BTreeMap<String, String>>,
    /// The agent restarts an engine that is not ready after this time; 1800 if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    start_seconds: Option<u32>,
    /// The agent restarts an engine that has requests and computes nothing for this long; 120 if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    hang_seconds: Option<u32>,
    /// What it serves: `"chat"`, or `{ name = "chat", served_as = "/data/qwen" }` if it has another name for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    models: Option<Vec<ModelField>>,
    /// Concurrent requests from each edge; 256 if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    slots: Option<u32>,
    /// The environment variable of edges that holds the server's API key, `RHUMB_SECRET_…`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    secret: Option<SecretName>,
    /// `stored` keeps the key of `rhumb node add --key-file`, while `base_url` stays the same.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key: Option<ServerKey>,
    /// What edges treat the server as, if they cannot recognise it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    dialect: Option<Dialect>,
    /// Changes that edges make to every request, without probes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    quirks: Option<Vec<String>>,
    /// The version that it serves. Absent: the deployed one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    version: Option<ModelVersion>,
    /// `prefill` computes prompts for the servers of its zone. `decode` is for SGLang in its decode mode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    role: Option<Role>,
    /// For a prefill server of vLLM: prompts with fewer uncached tokens stay at the decode server; 2048 if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    from_tokens: Option<u32>,
    /// For a prefill server of SGLang: its `--disaggregation-bootstrap-port`; 8998 if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    bootstrap_port: Option<u16>,
}

/// An entry of `models`: `"chat"`, or `{ name = "chat", served_as = "/data/qwen" }`.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
enum ModelField {
    Name(ModelName),
    Renamed(Renamed),
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Renamed {
    name: ModelName,
    served_as: ServedName,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum KindName {
    Agent,
    OpenAi,
    Vllm,
    Sglang,
    #[serde(rename = "llama.cpp")]
    LlamaCpp,
    Attach,
}

crate::text_enum! { KindName {
    Agent: "agent",
    OpenAi: "openai",
    Vllm: "vllm",
    Sglang: "sglang",
    LlamaCpp: "llama.cpp",
    Attach: "attach",
} }

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadNode {
    #[error("missing field `{0}`")]
    Missing(&'static str),
    #[error("a node of kind {kind} has no field `{field}`")]
    Foreign { kind: &'static str, field: &'static str },
}

impl TryFrom<NodeFields> for Node {
    type Error = BadNode;

    fn try_from(mut fields: NodeFields) -> Result<Self, BadNode> {
        let name = fields.kind.unwrap_or(KindName::Agent);
        if let Some(field) = fields.first_foreign(name) {
            return Err(BadNode::Foreign { kind: name.as_str(), field });
        }
        let location = match name {
            KindName::Agent => {
                let ingress = fields.ingress.ok_or(BadNode::Missing("ingress"))?;
                let server_name = fields.server_name.ok_or(BadNode::Missing("server_name"))?;
                let (public_ingress, dials_out) = (fields.public_ingress, fields.dials_out.unwrap_or(false));
                let kind = NodeKind::Agent(Agent { ingress, server_name, public_ingress, dials_out });
                return Ok(Self { key: fields.node, zone: fields.zone, kind });
            }
            KindName::OpenAi => Location::Url(fields.base_url.take().ok_or(BadNode::Missing("base_url"))?),
            KindName::Vllm => fields.launched(Engine::Vllm)?,
            KindName::Sglang => fields.launched(Engine::Sglang)?,
            KindName::LlamaCpp => fields.launched(Engine::LlamaCpp)?,
            KindName::Attach => {
                fields.hosted(Supervision::Attach(fields.address.ok_or(BadNode::Missing("address"))?))?
            }
        };
        let mut renamed = BTreeMap::new();
        let name = |model| match model {
            ModelField::Name(name) => name,
            ModelField::Renamed(Renamed { name, served_as }) => {
                renamed.insert(name.clone(), served_as);
                name
            }
        };
        let server = OpenAiServer {
            location,
            models: fields.models.ok_or(BadNode::Missing("models"))?.into_iter().map(name).collect(),
            served_as: renamed.into(),
            slots: fields.slots.unwrap_or(OpenAiServer::SLOTS),
            secret: fields.secret,
            key: fields.key,
            dialect: fields.dialect.unwrap_or_default(),
            quirks: fields.quirks.unwrap_or_default(),
            version: fields.version,
            role: fields.role,
            from_tokens: fields.from_tokens,
            bootstrap_port: fields.bootstrap_port,
        };
        Ok(Self { key: fields.node, zone: fields.zone, kind: NodeKind::OpenAi(server) })
    }
}

impl NodeFields {
    /// The first field that is set although this kind has none such.
    fn first_foreign(&self, kind: KindName) -> Option<&'static str> {
        let is_agent = kind == KindName::Agent;
        let is_launched = matches!(kind, KindName::Vllm | KindName::Sglang | KindName::LlamaCpp);
        let fields = [
            ("ingress", self.ingress.is_some(), is_agent),
            ("server_name", self.server_name.is_some(), is_agent),
            ("public_ingress", self.public_ingress.is_some(), is_agent),
            ("dials_out", self.dials_out.is_some(), is_agent),
            ("base_url", self.base_url.is_some(), kind == KindName::OpenAi),
            ("agent", self.agent.is_some(), is_launched || kind == KindName::Attach),
            ("address", self.address.is_some(), kind == KindName::Attach),
            ("args", self.args.is_some(), is_launched),
            ("env", self.env.is_some(), is_launched),
            ("start_seconds", self.start_seconds.is_some(), is_launched),
            ("hang_seconds", self.hang_seconds.is_some(), is_launched),
            ("models", self.models.is_some(), !is_agent),
            ("slots", self.slots.is_some(), !is_agent),
            ("secret", self.secret.is_some(), !is_agent),
            ("key", self.key.is_some(), !is_agent),
            ("dialect", self.dialect.is_some(), !is_agent),
            ("quirks", self.quirks.is_some(), !is_agent),
            ("version", self.version.is_some(), !is_agent),
            ("role", self.role.is_some(), !is_agent),
            ("from_tokens", self.from_tokens.is_some(), !is_agent),
            ("bootstrap_port", self.bootstrap_port.is_some(), !is_agent),
        ];
        fields.into_iter().find(|(_, is_set, belongs)| *is_set && !belongs).map(|(field, ..)| field)
    }

    fn launched(&mut self, engine: Engine) -> Result<Location, BadNode> {
        let launch = Launch {
            engine,
            args: self.args.take().ok_or(BadNode::Missing("args"))?,
            env: self.env.take().unwrap_or_default(),
            start_seconds: self.start_seconds.unwrap_or(Launch::START_SECONDS),
            hang_seconds: self.hang_seconds.unwrap_or(Launch::HANG_SECONDS),
        };
        self.hosted(Supervision::Launch(launch))
    }

    fn hosted(&self, supervision: Supervision) -> Result<Location, BadNode> {
        let agent = self.agent.clone().ok_or(BadNode::Missing("agent"))?;
        Ok(Location::Hosted(Arc::new(Hosted { agent, supervision })))
    }

    fn set_location(&mut self, location: Location) {
        let Hosted { agent, supervision } = match location {
            Location::Url(url) => {
                (self.kind, self.base_url) = (Some(KindName::OpenAi), Some(url));
                return;
            }
            Location::Hosted(hosted) => Arc::unwrap_or_clone(hosted),
        };
        self.agent = Some(agent);
        match supervision {
            Supervision::Attach(address) => {
                (self.kind, self.address) = (Some(KindName::Attach), Some(address));
            }
            Supervision::Launch(Launch { engine, args, env, start_seconds, hang_seconds }) => {
                self.kind = Some(match engine {
                    Engine::Vllm => KindName::Vllm,
                    Engine::Sglang => KindName::Sglang,
                    Engine::LlamaCpp => KindName::LlamaCpp,
                });
                self.args = Some(args);
                self.env = Some(env).filter(|env| !env.is_empty());
                (self.start_seconds, self.hang_seconds) = (Some(start_seconds), Some(hang_seconds));
            }
        }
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
            public_ingress: None,
            dials_out: None,
            base_url: None,
            agent: None,
            address: None,
            args: None,
            env: None,
            start_seconds: None,
            hang_seconds: None,
            models: None,
            slots: None,
            secret: None,
            key: None,
            dialect: None,
            quirks: None,
            version: None,
            role: None,
            from_tokens: None,
            bootstrap_port: None,
        };
        match kind {
            NodeKind::Agent(Agent { ingress, server_name, public_ingress, dials_out }) => {
                (fields.public_ingress, fields.dials_out) = (public_ingress, dials_out.then_some(true));
                fields.ingress = Some(ingress);
                fields.server_name = Some(server_name);
            }
            NodeKind::OpenAi(OpenAiServer {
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
            }) => {
                (fields.version, fields.role) = (version, role);
                (fields.from_tokens, fields.bootstrap_port) = (from_tokens, bootstrap_port);
                let field = |name| match served_as.get(&name).cloned() {
                    Some(served_as) => ModelField::Renamed(Renamed { name, served_as }),
                    None => ModelField::Name(name),
                };
                fields.set_location(location);
                fields.models = Some(models.into_iter().map(field).collect());
                fields.slots = Some(slots);
                fields.secret = secret;
                fields.key = key;
                fields.dialect = Some(dialect).filter(|dialect| *dialect != Dialect::Auto);
                fields.quirks = Some(quirks).filter(|quirks| !quirks.is_empty());
            }
        }
        fields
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
