//! Makes a running server a node, with the models that it lists.

use crate::error::{Conflict, Invalid, Result};
use crate::resources::{Resources, all};
use crate::version::deployed;
use crate::{Plan, rollout, version};
use serde::Serialize;
use std::collections::BTreeMap;
use std::str::FromStr;
use types::intent::{
    Deployment, Dialect, Kind, Model, Node, NodeKey, NodeKind, OpenAiServer, Resource, ResourceId, Role,
    Version,
};
use types::{BadName, BaseUrl, Engine, ModelName, NodeName, RegionName, ServedName, ServerKey, ZoneName};

/// If a node has this URL already, it is changed, and keeps what is not given.
#[derive(Debug, Clone)]
pub struct NewServer {
    /// Where the server has its API.
    pub url: BaseUrl,
    /// The only region by default.
    pub region: Option<RegionName>,
    /// The default if the cluster has several regions.
    pub home: Option<RegionName>,
    /// The first zone of the region by default.
    pub zone: Option<ZoneName>,
    /// The engine and a number by default.
    pub name: Option<NodeName>,
    /// All that the server lists if it is empty.
    pub models: Vec<Offer>,
    pub key: Option<ServerKey>,
    /// Concurrent requests from each edge.
    pub slots: Option<u32>,
    pub dialect: Option<Dialect>,
    /// They replace those that the node has.
    pub quirks: Option<Vec<String>>,
    /// The version that it serves. A new name is registered as one.
    pub version: Option<String>,
    /// `Some(None)` removes its role.
    pub role: Option<Option<Role>>,
    /// These two are only for prefill servers.
    pub from_tokens: Option<u32>,
    pub bootstrap_port: Option<u16>,
}

/// A model of the server, and the name that clients request it by.
#[derive(Debug, Clone, Serialize)]
pub struct Offer {
    pub name: ModelName,
    pub served_as: ServedName,
    /// Null if the server does not report it.
    pub context_length: Option<u64>,
}

/// The node as it is after the plan.
#[derive(Debug, Serialize)]
pub struct Server {
    pub node: NodeKey,
    pub base_url: BaseUrl,
    /// Null if it is none that Rhumb knows.
    pub engine: Option<&'static str>,
    pub models: Vec<Offer>,
    #[serde(skip)]
    pub is_new: bool,
}

impl NewServer {
    /// The kinds of resources that the other methods must know.
    pub const KINDS: &[Kind] = &[Kind::Zone, Kind::Node, Kind::Model, Kind::Version, Kind::Deployment];

    /// The node that this changes, if it exists already.
    pub fn existing<'a>(&self, known: &'a Resources) -> Option<&'a Node> {
        all::<Node>(known).map(|(node, _)| node).find(|node| self.means(node))
    }

    pub fn dialect(&self, known: &Resources) -> Dialect {
        let stored = self.existing(known).and_then(Node::server);
        self.dialect.or(stored.map(|server| server.dialect)).unwrap_or_default()
    }

    /// The caller finds `engine` and all `models` of the node in the server's list of models.
    pub fn plan(
        &self,
        known: &Resources,
        engine: Option<Engine>,
        models: Vec<Offer>,
    ) -> Result<(Plan, Server)> {
        let before = self.existing(known);
        let mut server = OpenAiServer {
            dialect: self.dialect(known),
            ..self.server(&models, before.and_then(Node::server))
        };
        let (node, zone) = match before {
            Some(before) => (before.key.clone(), self.zone.clone().unwrap_or_else(|| before.zone.clone())),
            None => self.place(known, engine)?,
        };
        let new_models = server.models.iter().map(|name| Resource::Model(Model::named(name.clone()).into()));
        let mut wanted: Vec<_> = new_models.filter(|model| !known.contains_key(&model.id())).collect();
        if let Some(text) = &self.version {
            let version = self.version(known, &server.models, text)?;
            server.version = Some(version.version);
            wanted.extend(first_deployment(known, &node, &version));
            wanted.push(version::priced_like_deployed(known, &version));
        }
        wanted.push(Resource::Node(Box::new(Node {
            key: node.clone(),
            zone,
            kind: NodeKind::OpenAi(server),
        })));
        let (base_url, engine) = (self.url.clone(), engine.map(Engine::as_str));
        Ok((Plan::put(known, wanted), Server { node, base_url, engine, models, is_new: before.is_none() }))
    }

    fn version(&self, known: &Resources, models: &[ModelName], text: &str) -> Result<Version> {
        let (([Offer { name: model, .. }], _) | (_, [model])) = (&self.models[..], models) else {
            return Err(Invalid::ModelOfVersion(models.len()).into());
        };
        version::find(known, model, text).cloned().or_else(|unknown| {
            let is_digest = text.starts_with("sha256:");
            let name = text
                .parse()
                .map_err(|bad| if is_digest { unknown } else { Invalid::VersionName(bad).into() })?;
            let version = Version::new(Version::digest_of_name(model, &name), model.clone(), String::new());
            Ok(Version { name: Some(name), ..version })
        })
    }

    /// Whether this node, which exists already, is meant.
    fn means(&self, node: &Node) -> bool {
        node.server().and_then(OpenAiServer::base_url) == Some(&self.url)
            && self.region.as_ref().is_none_or(|region| *region == node.key.region)
            && self.name.as_ref().is_none_or(|name| *name == node.key.node)
    }

    fn server(&self, offers: &[Offer], before: Option<&OpenAiServer>) -> OpenAiServer {
        let mut server = before.cloned().unwrap_or_else(|| OpenAiServer::new(self.url.clone(), Vec::new()));
        let renamed = offers.iter().filter(|offer| offer.name.as_str() != offer.served_as.as_str());
        let renamed: BTreeMap<_, _> =
            renamed.map(|offer| (offer.name.clone(), offer.served_as.clone())).collect();
        server.served_as = renamed.into();
        server.models = offers.iter().map(|offer| offer.name.clone()).collect();
        server.slots = self.slots.unwrap_or(server.slots);
        server.quirks = self.quirks.clone().unwrap_or(server.quirks);
        server.role = self.role.unwrap_or(server.role);
        let keeps = server.is_prefill();
        server.from_tokens = self.from_tokens.or(server.from_tokens.filter(|_| keeps));
        server.bootstrap_port = self.bootstrap_port.or(server.bootstrap_port.filter(|_| keeps));
        if self.key.is_some() {
            (server.key, server.secret) = (self.key.clone(), None);
        }
        server
    }

    /// The name and the zone of a new node.
    fn place(&self, known: &Resources, engine: Option<Engine>) -> Result<(NodeKey, ZoneName)> {
        let mut first_zones = BTreeMap::new();
        for id in known.keys() {
            if let ResourceId::Zone(region, zone) = id {
                first_zones.entry(region).or_insert(zone);
            }
        }
        let only = first_zones.keys().next().copied().filter(|_| first_zones.len() == 1).cloned();
        let region = self.region.clone().or(only).or_else(|| self.home.clone()).ok_or(Invalid::NoRegion)?;
        let zone = self.zone.as_ref().or(first_zones.get(&region).copied());
        let zone = zone.ok_or_else(|| Invalid::NoZone(region.clone()))?;
        let key = |node| NodeKey { region: region.clone(), node };
        let is_free = |key: &NodeKey| !known.contains_key(&ResourceId::Node(key.clone()));
        let stem = engine.map_or("server", Engine::as_str).replace('.', "-");
        let node = match self.name.clone() {
            Some(name) => Some(key(name)).filter(is_free),
            None => (1..).filter_map(|number| format!("{stem}-{number}").parse().ok()).map(key).find(is_free),
        };
        Ok((node.ok_or_else(|| Conflict::NodeName(region.clone()))?, zone.clone()))
    }
}

/// Makes the version the deployed one if the model has no other.
fn first_deployment(
    known: &Resources,
    node: &NodeKey,
    Version { model, version, .. }: &Version,
) -> Option<Resource> {
    let is_deployed = |stated: Option<_>| stated.is_none_or(|it| it == version::current(known, model));
    let has_other = rollout::servers(known, model)
        .any(|(other, server)| other.key != *node && is_deployed(server.version));
    let deployment = Deployment::new(model.clone(), *version, Vec::new());
    (!has_other && deployed(known, model).is_none()).then(|| Resource::Deployment(Box::new(deployment)))
}

impl Offer {
    /// Offers a model under the server's name, or under the nearest one that Rhumb allows.
    pub fn from_listed(served: &str) -> Result<Self, BadName> {
        let is_path = served.starts_with(['/', '.', '~']);
        let name =
            if is_path { served.trim_end_matches('/').rsplit('/').next().unwrap_or(served) } else { served };
        let name = name.trim_start_matches(|letter: char| !letter.is_ascii_alphanumeric());
        let name =
            name.replace(|letter: char| !letter.is_ascii_alphanumeric() && !"._:/".contains(letter), "-");
        Ok(Self { name: name.parse()?, served_as: served.parse()?, context_length: None })
    }
}

impl FromStr for Offer {
    type Err = BadName;

    fn from_str(text: &str) -> Result<Self, BadName> {
        let Some((name, served)) = text.split_once('=') else { return Self::from_listed(text) };
        Ok(Self { name: name.parse()?, served_as: served.parse()?, context_length: None })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_name_of_a_server_can_be_offered() {
        for (served, name) in [
            ("meta-llama/Llama-3.1-8B", "meta-llama/Llama-3.1-8B"),
            ("/data/models/Qwen2.5-7B/", "Qwen2.5-7B"),
            ("./my model.gguf", "my-model.gguf"),
            ("@cf/meta/llama", "cf/meta/llama"),
            ("Qwen/Qwen3-8B+lora_a", "Qwen/Qwen3-8B-lora_a"),
        ] {
            let offer = Offer::from_listed(served).unwrap();
            assert_eq!((offer.name.as_str(), offer.served_as.as_str()), (name, served));
        }
    }
}
