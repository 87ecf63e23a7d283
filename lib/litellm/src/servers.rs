//! Joins the deployments with one address and key into a node, because edges probe each node every second.

use crate::deployment::{Deployment, ProviderKey};
use crate::models::{ImportedModel, UniqueNames};
use serde::Serialize;
use std::collections::BTreeMap;
use types::{BaseUrl, ModelName, NodeName, SecretName, ServedName};

/// A variable that edges need for the key of a server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Secret {
    pub name: SecretName,
    #[serde(flatten)]
    pub source: SecretSource,
}

/// Where LiteLLM has the key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum SecretSource {
    Variable { variable: String },
    Written { file: String, line: usize },
}

pub(crate) struct ImportedServer {
    pub(crate) name: NodeName,
    pub(crate) url: BaseUrl,
    pub(crate) secret: Option<SecretName>,
    pub(crate) slots: Option<u64>,
    pub(crate) models: Vec<(ModelName, ServedName)>,
}

pub(crate) fn from_models(models: &[ImportedModel<'_>]) -> (Vec<ImportedServer>, Vec<Secret>) {
    let mut servers: Vec<ImportedServer> = Vec::new();
    let mut secrets = Secrets { list: Vec::new(), by_key: BTreeMap::new(), names: UniqueNames::new([], '_') };
    let mut names = UniqueNames::new([], '-');
    // The latest server with each address and secret.
    let mut shared: BTreeMap<(&BaseUrl, Option<SecretName>), usize> = BTreeMap::new();
    for model in models {
        for deployment in &model.deployments {
            let Deployment { url, slots, served_as, .. } = deployment;
            let secret = deployment.key.as_ref().map(|key| secrets.name_for(key, url));
            let served = (model.name.clone(), served_as.clone());
            // A node has a model only once, and its slots are for all of its models.
            if slots.is_none()
                && let Some(server) = shared.get(&(url, secret.clone())).map(|at| &mut servers[*at])
                && server.models.len() < MODELS_MAX
                && server.models.iter().all(|(name, _)| *name != model.name)
            {
                server.models.push(served);
                continue;
            }
            if slots.is_none() {
                shared.insert((url, secret.clone()), servers.len());
            }
            let name = names.take(&label(url), NODE_BYTES_MAX).parse().expect("it is a short label");
            servers.push(ImportedServer {
                name,
                url: url.clone(),
                secret,
                slots: *slots,
                models: vec![served],
            });
        }
    }
    (servers, secrets.list)
}

struct Secrets<'a> {
    list: Vec<Secret>,
    by_key: BTreeMap<KeyIdentity<'a>, SecretName>,
    names: UniqueNames,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum KeyIdentity<'a> {
    Variable(&'a str),
    Value(Option<&'a str>),
}

impl<'a> Secrets<'a> {
    fn name_for(&mut self, key: &'a ProviderKey<'a>, url: &BaseUrl) -> SecretName {
        let (identity, stem, source) = match key {
            ProviderKey::Variable(name) => {
                (KeyIdentity::Variable(name), name.clone(), SecretSource::Variable { variable: name.clone() })
            }
            ProviderKey::Written(setting) => {
                let source = SecretSource::Written { file: setting.file.to_string(), line: setting.line };
                (KeyIdentity::Value(setting.text()), label(url).replace('-', "_"), source)
            }
        };
        let add = || {
            let stem = stem.trim_matches('_').to_ascii_uppercase();
            let stem = stem.strip_prefix(PREFIX).unwrap_or(&stem).trim_start_matches('_');
            let stem = self.names.take(if stem.is_empty() { "KEY" } else { stem }, SECRET_BYTES_MAX);
            let name: SecretName =
                format!("{PREFIX}{stem}").parse().expect("it is the short name of a variable");
            self.list.push(Secret { name: name.clone(), source });
            name
        };
        self.by_key.entry(identity).or_insert_with(add).clone()
    }
}

/// Host and port as a label, so that a node keeps its name when other entries come and go.
fn label(url: &BaseUrl) -> String {
    let words = url.authority().split(|letter: char| !letter.is_ascii_alphanumeric());
    let label = Vec::from_iter(words.filter(|word| !word.is_empty())).join("-");
    if label.starts_with(|first: char| first.is_ascii_lowercase()) {
        label
    } else {
        format!("server-{label}")
    }
}

const PREFIX: &str = "RHUMB_SECRET_";
/// The most that voters accept for one node.
const MODELS_MAX: usize = 256;
const NODE_BYTES_MAX: usize = 32;
const SECRET_BYTES_MAX: usize = 64;
