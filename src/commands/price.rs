//! `rhumb model price`: the price of a model's tokens.

use crate::commands::cluster::{Cluster, Resources, not_there};
use crate::commands::{ClusterOptions, difference};
use crate::failure::Problems;
use crate::say::say;
use crate::stdout;
use clap::Args;
use serde::Serialize;
use types::intent::{NodeKind, Resource, ResourceId, Version};
use types::{ModelName, ModelVersion, PerMillion, Price as Intent};

#[derive(Debug, Args)]
pub struct Price {
    /// Name of the model in the API
    name: ModelName,
    /// Price of a million prompt tokens, such as 0.15
    #[arg(long, value_name = "AMOUNT", allow_negative_numbers = true, required_unless_present = "no_price")]
    input: Option<PerMillion>,
    /// Price of a million prompt tokens that were in a cache [default: as --input]
    #[arg(long, value_name = "AMOUNT", allow_negative_numbers = true)]
    cached_input: Option<PerMillion>,
    /// Price of a million completion tokens, such as 0.60
    #[arg(long, value_name = "AMOUNT", allow_negative_numbers = true, required_unless_present = "no_price")]
    output: Option<PerMillion>,
    /// Make the model free
    #[arg(long, conflicts_with_all = ["input", "cached_input", "output"])]
    no_price: bool,
    /// Version of the model [default: the deployed one, or the only one]
    #[arg(long, value_name = "sha256:HEX")]
    version: Option<ModelVersion>,
    #[command(flatten)]
    at: ClusterOptions,
}

/// What `--json` prints.
#[derive(Debug, Serialize)]
struct Priced {
    model: ModelName,
    version: ModelVersion,
    /// Null = free.
    price: Option<Intent>,
    revision: u64,
}

impl Price {
    pub fn run(self) -> anyhow::Result<()> {
        let cluster = Cluster::open(&self.at)?;
        let known = cluster.read(&["node", "model", "version", "deployment"])?;
        let kept = choose_version(&known, &self.name, self.version)?;
        let (price, version) = (self.price(), kept.version);
        let resource = Resource::Version(Box::new(Version { price, ..kept }));
        let revision = match difference::of_one(&known, &resource) {
            None => {
                say!("nothing to do: {} is up to date", resource.id());
                known.get(&resource.id()).map_or(0, |stored| stored.revision.0)
            }
            Some(difference) => {
                say!("{difference}");
                let revision = cluster.write(vec![difference.into_change()], false)?;
                say!("changed at revision {revision}; past usage keeps its price");
                revision.0
            }
        };
        if self.at.output.json {
            stdout::print_json(&Priced { model: self.name, version, price, revision })?;
        }
        Ok(())
    }

    fn price(&self) -> Option<Intent> {
        // clap requires both or neither.
        let (input, output) = self.input.zip(self.output)?;
        Some(Intent { input, cached_input: self.cached_input.unwrap_or(input), output })
    }
}

/// The named version, the deployed one, or the only one.
fn choose_version(
    known: &Resources,
    model: &ModelName,
    named: Option<ModelVersion>,
) -> anyhow::Result<Version> {
    let id = ResourceId::Model(model.clone());
    if !known.contains_key(&id) {
        return Err(not_there(&id));
    }
    let deployed = match known.get(&ResourceId::Deployment(model.clone())).map(|kept| &kept.resource) {
        Some(Resource::Deployment(deployment)) => Some(deployment.version),
        _ => None,
    };
    let versions = known.values().filter_map(|stored| match &stored.resource {
        Resource::Version(version) if version.model == *model => Some(Version::clone(version)),
        _ => None,
    });
    let versions: Vec<Version> = versions.collect();
    // Servers without an agent have a version that was never added, since it has no files.
    let of_servers = is_served(known, model).then(|| Version {
        version: ModelVersion::of_servers(model),
        model: model.clone(),
        source: String::new(),
        price: None,
    });
    let in_use = deployed.or(of_servers.as_ref().map(|version| version.version));
    match (named.or(in_use), &versions[..]) {
        (Some(wanted), _) => {
            let found = versions.into_iter().chain(of_servers).find(|version| version.version == wanted);
            found.ok_or_else(|| problem(format!("{id}: has no version {wanted}"), model))
        }
        (None, [only]) => Ok(only.clone()),
        (None, []) => Err(problem(format!("{id}: has no version yet"), model)),
        (None, _) => Err(problem(
            format!(
                "{id}: has {} versions and none is deployed; choose one with `--version`",
                versions.len()
            ),
            model,
        )),
    }
}

/// Whether a server without an agent serves the model.
fn is_served(known: &Resources, model: &ModelName) -> bool {
    known.values().any(|stored| {
        let Resource::Node(node) = &stored.resource else { return false };
        matches!(&node.kind, NodeKind::OpenAi(server) if server.models.contains(model))
    })
}

fn problem(problem: String, model: &ModelName) -> anyhow::Error {
    Problems { problems: vec![problem], next: vec![format!("`rhumb model show {model}` shows its versions")] }
        .into()
}

/// Prices per million tokens: prompt, cached prompt, completion.
pub fn shown(price: Option<&Intent>) -> String {
    price.map_or("none".to_owned(), |Intent { input, cached_input, output }| {
        format!("{input} / {cached_input} / {output}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::document::tests::known;
    use clap::Parser;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        price: Price,
    }

    fn line(words: &str) -> Result<Price, clap::Error> {
        Line::try_parse_from(format!("x m {words}").split_whitespace()).map(|line| line.price)
    }

    #[test]
    fn the_default_version_is_the_deployed_or_only_one() {
        let id = |digit: &str| format!("sha256:{}", digit.repeat(64));
        let version = |digit: &str| {
            format!("[[version]]\nversion = '{}'\nmodel = 'm'\nsource = 'file:///m'\n", id(digit))
        };
        let deployment = format!("[[deployment]]\nmodel = 'm'\nversion = '{}'\nplacements = []\n", id("8"));
        let model = "[[model]]\nname = 'm'\n";
        let two = format!("{model}{}{}", version("7"), version("8"));
        let choose_version = |text: &str, named: Option<&str>| {
            let named = named.map(|digit| id(digit).parse().unwrap());
            super::choose_version(&known(text), &"m".parse().unwrap(), named)
                .map(|version| version.version.to_string())
                .map_err(|error| error.to_string())
        };
        assert_eq!(choose_version(&(two.clone() + &deployment), None), Ok(id("8")));
        assert_eq!(choose_version(&(two.clone() + &deployment), Some("7")), Ok(id("7")));
        assert_eq!(choose_version(&format!("{model}{}", version("7")), None), Ok(id("7")));
        assert!(choose_version(&two, None).unwrap_err().contains("choose one with `--version`"));
        assert!(choose_version(&two, Some("9")).unwrap_err().contains("has no version sha256:9999"));
        assert!(choose_version(model, None).unwrap_err().contains("has no version yet"));
        assert!(choose_version("", None).unwrap_err().contains("model/m: not found"));
        let server = "[[node]]\nnode = 'r/n'\nzone = 'a'\nkind = 'openai'\nbase_url = 'http://n/v1'\n\
                      models = ['m']\nslots = 1\n";
        let of_servers = ModelVersion::of_servers(&"m".parse().unwrap()).to_string();
        assert_eq!(choose_version(&format!("{model}{server}"), None), Ok(of_servers));
        assert_eq!(choose_version(&format!("{two}{deployment}{server}"), None), Ok(id("8")));
    }

    #[test]
    fn a_price_is_complete_or_removed() {
        let price = line("--input 0.15 --output 0.60").unwrap().price();
        assert_eq!(shown(price.as_ref()), "0.15 / 0.15 / 0.6");
        let price = line("--input 0.15 --cached-input 0.075 --output 0.60").unwrap().price();
        assert_eq!(shown(price.as_ref()), "0.15 / 0.075 / 0.6");
        assert_eq!(line("--no-price").unwrap().price(), None);
        for wrong in ["", "--input 0.15", "--cached-input 1", "--input 1 --output 1 --no-price"] {
            assert_eq!(line(wrong).unwrap_err().exit_code(), 2, "{wrong}");
        }
        let places = line("--input 0.0000001 --output 1").unwrap_err().to_string();
        assert!(places.contains("'--input <AMOUNT>': at most 6 decimal places"), "{places}");
    }
}
