//! `rhumb node add`: makes a running server a node, with the models that it lists.

use super::inspect::{Inspector, problem};
use crate::commands::ClusterOptions;
use crate::commands::cluster::{Cluster, Resources};
use crate::commands::difference::{self, Difference};
use crate::commands::unconfirmed::{self, Confirmed};
use crate::say::say;
use crate::table::table;
use crate::{files, sandbox};
use anyhow::Context;
use clap::Args;
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use stock::Listing;
use types::intent::{Kind, Model, Node, NodeKey, NodeKind, OpenAiServer, Resource, ResourceId};
use types::{BadName, BaseUrl, Engine, ModelName, NodeName, RegionName, ServedName, ServerKey, ZoneName};

#[derive(Debug, Args)]
pub struct Add {
    /// Address of the server, such as http://10.0.0.7:8000, with or without /v1
    url: BaseUrl,
    /// Region of the server [default: the only one, or the first of a sandbox]
    #[arg(long)]
    region: Option<RegionName>,
    /// Zone of the server [default: the first of its region]
    #[arg(long)]
    zone: Option<ZoneName>,
    /// Name of the node [default: its engine and a number]
    #[arg(long)]
    name: Option<NodeName>,
    /// A model to offer; with =SERVED, clients use NAME for what the server calls SERVED. Can be repeated [default: all
    /// that the server lists]
    #[arg(long, value_name = "NAME[=SERVED]")]
    model: Vec<Offer>,
    /// File with the server's API key; - reads standard input
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Concurrent requests from each edge [default: 256]
    #[arg(long)]
    slots: Option<u32>,
    /// Certificate authority by which this command verifies an https:// server [default: those of this host]
    #[arg(long, value_name = "FILE")]
    cacert: Option<PathBuf>,
    #[command(flatten)]
    at: ClusterOptions,
}

/// A model of the server, and the name that clients request it by.
#[derive(Debug, Clone, Serialize)]
struct Offer {
    name: ModelName,
    served_as: ServedName,
    /// Null if the server does not report it.
    context_length: Option<u64>,
}

/// What `--json` prints.
#[derive(Debug, Serialize)]
struct Added {
    node: NodeKey,
    base_url: BaseUrl,
    /// Null if it is none that Rhumb knows.
    engine: Option<&'static str>,
    models: Vec<Offer>,
    /// Null if nothing changed.
    revision: Option<u64>,
}

impl Add {
    pub fn run(self) -> anyhow::Result<()> {
        let key = self.key_file.as_deref().map(read_key).transpose()?;
        let cluster = Cluster::open(&self.at)?;
        let inspector = Inspector { key: key.as_ref(), cacert: self.cacert.as_deref() };
        let (url, listing) = cluster.run(inspector.inspect(&self.url))?;
        let known = cluster.read(&["zone", "node", "model"])?;
        let before = known.values().find_map(|stored| match &stored.resource {
            Resource::Node(node) if self.means(node, &url) => Some(&**node),
            _ => None,
        });
        let offers = self.offers(&listing, before.and_then(Node::server))?;
        let server = self.server(&url, &offers, key, before.and_then(Node::server));
        let (node, zone) = match before {
            Some(before) => (before.key.clone(), self.zone.clone().unwrap_or_else(|| before.zone.clone())),
            None => self.place(&known, listing.engine)?,
        };
        let new_models = server.models.iter().map(|name| Resource::Model(Model::named(name.clone())));
        let mut wanted: Vec<_> = new_models.filter(|model| !known.contains_key(&model.id())).collect();
        wanted.push(Resource::Node(Box::new(Node {
            key: node.clone(),
            zone,
            kind: NodeKind::OpenAi(server),
        })));
        let changes: Vec<_> = wanted
            .iter()
            .filter_map(|resource| difference::of_one(&known, resource))
            .map(Difference::into_change)
            .collect();

        let engine = listing.engine.map(Engine::as_str);
        let (mut revision, mut unconfirmed_edges) = (None, Vec::new());
        if changes.is_empty() {
            say!("nothing to do: node/{node} is up to date");
        } else {
            let written = cluster.write(changes, false)?;
            let done = if before.is_some() { "changed" } else { "added" };
            say!("{done} node/{node} at revision {written}: {} at {url}", engine.unwrap_or("a server"));
            unconfirmed_edges = unconfirmed::named(&cluster, written, &[Kind::Node], unconfirmed::FOLLOWS);
            revision = Some(written.0);
        }
        let text = shown(&offers);
        let change = Added { node, base_url: url, engine, models: offers, revision };
        self.at.output.print(&Confirmed { change, unconfirmed_edges }, || text)
    }

    /// Whether the command is about a node that exists already.
    fn means(&self, node: &Node, url: &BaseUrl) -> bool {
        node.server().and_then(OpenAiServer::base_url) == Some(url)
            && self.region.as_ref().is_none_or(|region| *region == node.key.region)
            && self.name.as_ref().is_none_or(|name| *name == node.key.node)
    }

    /// A node that exists keeps its models, and gains only those that are named.
    fn offers(&self, listing: &Listing, before: Option<&OpenAiServer>) -> anyhow::Result<Vec<Offer>> {
        let next =
            "name the models with `--model NAME`, or `--model NAME=SERVED` to offer one under another name";
        if let Some(missing) =
            self.model.iter().find(|offer| listing.model(offer.served_as.as_str()).is_none())
        {
            return Err(problem(
                format!("the server has {}, not {:?}", listing.names(), missing.served_as),
                next,
            ));
        }
        let mut offers = self.model.clone();
        if let Some(before) = before {
            for name in
                before.models.iter().filter(|name| self.model.iter().all(|offer| offer.name != **name))
            {
                offers.push(Offer {
                    name: name.clone(),
                    served_as: before.served_name(name).parse()?,
                    context_length: None,
                });
            }
            // The order stays, so that the same command changes nothing the second time.
            offers.sort_by_key(|offer| {
                before.models.iter().position(|name| *name == offer.name).unwrap_or(usize::MAX)
            });
        } else if offers.is_empty() {
            if !(1..=UNNAMED_MODELS_MAX).contains(&listing.models.len()) {
                return Err(problem(format!("the server lists {} models", listing.models.len()), next));
            }
            let listed = listing.models.iter().map(|model| match (&model.parent, &model.aliases[..]) {
                (Some(_), [adapter]) => Offer::of_listed(adapter),
                _ => Offer::of_listed(&model.name),
            });
            offers = listed.collect::<Result<_, _>>().map_err(|bad| problem(bad.to_string(), next))?;
        }
        for offer in &mut offers {
            offer.served_as = listing.request_name(offer.served_as.as_str()).parse()?;
            offer.context_length = listing.model(offer.served_as.as_str()).and_then(|model| model.context);
        }
        Ok(offers)
    }

    fn server(
        &self,
        url: &BaseUrl,
        offers: &[Offer],
        key: Option<ServerKey>,
        before: Option<&OpenAiServer>,
    ) -> OpenAiServer {
        let mut server = before.cloned().unwrap_or_else(|| OpenAiServer::new(url.clone(), Vec::new()));
        let renamed = offers.iter().filter(|offer| offer.name.as_str() != offer.served_as.as_str());
        let renamed: BTreeMap<_, _> =
            renamed.map(|offer| (offer.name.clone(), offer.served_as.clone())).collect();
        server.served_as = renamed.into();
        server.models = offers.iter().map(|offer| offer.name.clone()).collect();
        server.slots = self.slots.unwrap_or(server.slots);
        if key.is_some() {
            (server.key, server.secret) = (key, None);
        }
        server
    }

    /// The name and the zone of a new node.
    fn place(&self, known: &Resources, engine: Option<Engine>) -> anyhow::Result<(NodeKey, ZoneName)> {
        let mut first_zones = BTreeMap::new();
        for id in known.keys() {
            if let ResourceId::Zone(region, zone) = id {
                first_zones.entry(region).or_insert(zone);
            }
        }
        let next = "name it with `--region`; `rhumb get zone` lists regions and zones";
        let only = first_zones.keys().next().copied().filter(|_| first_zones.len() == 1).cloned();
        let region = self.region.clone().or(only).or_else(|| self.home_of_sandbox());
        let region = region.ok_or_else(|| problem("the server's region is not known".to_owned(), next))?;
        let zone = self.zone.as_ref().or(first_zones.get(&region).copied());
        let zone =
            zone.ok_or_else(|| problem(format!("region {region} does not exist, or has no zone"), next))?;
        let key = |node| NodeKey { region: region.clone(), node };
        let is_free = |key: &NodeKey| !known.contains_key(&ResourceId::Node(key.clone()));
        let stem = engine.map_or("server", Engine::as_str).replace('.', "-");
        let node = match self.name.clone() {
            Some(name) => Some(key(name)).filter(is_free),
            None => (1..).filter_map(|number| format!("{stem}-{number}").parse().ok()).map(key).find(is_free),
        };
        let taken = || problem(format!("another node in {region} has this name"), "choose another `--name`");
        Ok((node.ok_or_else(taken)?, zone.clone()))
    }

    fn home_of_sandbox(&self) -> Option<RegionName> {
        let paths = self.at.context.named().is_none().then(|| self.at.context.sandbox().ok())??;
        Some(sandbox::kept_layout(&paths).ok()?.hosts().next()?.region)
    }
}

impl Offer {
    /// Offers a model under the server's name, or under the nearest one that Rhumb allows.
    fn of_listed(served: &str) -> Result<Self, BadName> {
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
        let Some((name, served)) = text.split_once('=') else { return Self::of_listed(text) };
        Ok(Self { name: name.parse()?, served_as: served.parse()?, context_length: None })
    }
}

fn read_key(path: &Path) -> anyhow::Result<ServerKey> {
    let text = files::read_text(path, KEY_FILE_BYTES_MAX).context("cannot read the file in `--key-file`")?;
    text.parse().context("the file in `--key-file` has no valid key")
}

fn shown(offers: &[Offer]) -> String {
    let cells = |offer: &Offer| {
        let context = offer.context_length.map_or("-".to_owned(), |tokens| tokens.to_string());
        [offer.name.to_string(), offer.served_as.to_string(), context]
    };
    table(["MODEL", "SERVED AS", "CONTEXT"].map(str::to_owned), offers.iter().map(cells))
}

/// A provider lists hundreds, and an operator hardly wants to offer all of them.
const UNNAMED_MODELS_MAX: usize = 32;
const KEY_FILE_BYTES_MAX: u64 = 64 << 10;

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
            let offer = Offer::of_listed(served).unwrap();
            assert_eq!((offer.name.as_str(), offer.served_as.as_str()), (name, served));
        }
    }
}
