//! `rhumb model`: models and their versions.

use crate::commands::cluster::{Cluster, Resources, not_there};
use crate::commands::context::ContextOptions;
use crate::commands::price::{self, Price};
use crate::commands::{ClusterOptions, difference};
use crate::moment;
use crate::say::say;
use crate::table::table;
use anyhow::Context;
use clap::{Args, Subcommand};
use serde::Serialize;
use std::path::{Path, PathBuf};
use types::intent::{Model as Intent, Resource, ResourceId};
use types::{ModelName, ModelVersion, UnixMs};

#[derive(Debug, Subcommand)]
pub enum Model {
    /// Register a model's files as a version of NAME, and print the version
    ///
    /// Nodes load the files from the same path; nothing is copied to them. A model on Hugging Face is downloaded to the
    /// cache of this host, below HF_HOME.
    Add {
        /// Name of the model in the API
        name: ModelName,
        /// Folder with the model's files, or OWNER/NAME[@REVISION] on Hugging Face
        #[arg(value_name = "MODEL")]
        source: PathBuf,
        #[command(flatten)]
        waits: Waits,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Change the timeouts of a model
    Set {
        /// Name of the model in the API
        name: ModelName,
        #[command(flatten)]
        waits: Waits,
        #[command(flatten)]
        at: ContextOptions,
    },
    /// Set the price of a model's tokens, per million
    ///
    /// Applies to requests that start after this.
    Price(Price),
    /// List models
    List {
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Show a model's versions and prices
    Show {
        /// Name of the model in the API
        name: ModelName,
        #[command(flatten)]
        at: ClusterOptions,
    },
}

/// Timeouts of a model; options that are not given keep their value.
#[derive(Debug, Args)]
pub struct Waits {
    /// How long a request may wait for its first token: 1 to 600 [default: 60]
    #[arg(long, value_name = "SECONDS", allow_negative_numbers = true)]
    first_token_seconds: Option<u32>,
    /// How long an answer may stall before another node takes over: 1 to 600 [default: 30]
    #[arg(long, value_name = "SECONDS", allow_negative_numbers = true)]
    stall_seconds: Option<u32>,
}

/// What `--json` prints of a model.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct Row {
    name: ModelName,
    /// The deployed version.
    deployed: Option<ModelVersion>,
    versions: Vec<VersionRow>,
    first_token_seconds: u32,
    stall_seconds: u32,
    created_unix_ms: UnixMs,
    revision: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct VersionRow {
    version: ModelVersion,
    source: String,
    /// Null = free.
    price: Option<types::Price>,
    created_unix_ms: UnixMs,
    revision: u64,
}

/// What `model add --json` prints.
#[derive(Debug, Serialize)]
struct Added {
    model: ModelName,
    version: ModelVersion,
    source: String,
}

impl Model {
    pub fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Add { name, source, waits, at } => add(name, &source, &waits, &at),
            Self::Set { name, waits, at } => set(&name, &waits, &at),
            Self::Price(price) => price.run(),
            Self::List { at } => {
                let rows = rows(&Cluster::open(&at)?.read(KINDS)?);
                at.output.print(&rows, || listed(&rows))
            }
            Self::Show { name, at } => {
                let row = rows(&Cluster::open(&at)?.read(KINDS)?).into_iter().find(|row| row.name == name);
                let row = row.ok_or_else(|| not_there(&ResourceId::Model(name)))?;
                at.output.print(&row, || row.shown())
            }
        }
    }
}

fn add(name: ModelName, source: &Path, waits: &Waits, at: &ClusterOptions) -> anyhow::Result<()> {
    // An engine would also reject bad files, but only after they are deployed.
    let models::Found { folder, manifest, .. } = crate::model::find(source)?;
    let dir = folder.to_str().with_context(|| format!("the path {} is not UTF-8", folder.display()))?;
    let version = manifest.version();
    let source = format!("file://{dir}");
    let cluster = Cluster::open(at)?;
    let known = cluster.read(&["model", &format!("version/{version}")])?;
    // This command does not change the price.
    let price = match known.get(&ResourceId::Version(version)).map(|stored| &stored.resource) {
        Some(Resource::Version(kept)) => kept.price,
        _ => None,
    };
    let wanted = [
        Resource::Model(waits.over(&known, &name)),
        Resource::Version(Box::new(types::intent::Version {
            version,
            model: name.clone(),
            source: source.clone(),
            price,
        })),
    ];
    let differences: Vec<_> =
        wanted.iter().filter_map(|resource| difference::of_one(&known, resource)).collect();
    if differences.is_empty() {
        say!("nothing to do: version/{version} of {name} is already registered");
    } else {
        // Needs no confirmation: a version never changes, and new timeouts harm nobody.
        let shown: Vec<String> = differences.iter().map(ToString::to_string).collect();
        let changes = differences.into_iter().map(difference::Difference::into_change).collect();
        let revision = cluster.write(changes, false)?;
        say!("{}", shown.join("\n"));
        say!(
            "added at revision {revision}; deploy it with `rhumb deployment apply --model {name} --version {version}`"
        );
    }
    at.output.print(&Added { model: name, version, source }, || format!("{version}\n"))
}

fn set(name: &ModelName, waits: &Waits, at: &ContextOptions) -> anyhow::Result<()> {
    let cluster = Cluster::of_context(&at.file()?)?;
    let known = cluster.read(&["model"])?;
    let id = ResourceId::Model(name.clone());
    if !known.contains_key(&id) {
        return Err(not_there(&id));
    }
    match difference::of_one(&known, &Resource::Model(waits.over(&known, name))) {
        None => say!("nothing to do: {id} is up to date"),
        Some(difference) => {
            say!("{difference}");
            let revision = cluster.write(vec![difference.into_change()], false)?;
            say!("changed at revision {revision}");
        }
    }
    Ok(())
}

impl Waits {
    /// The model with the timeouts from the command line replaced.
    fn over(&self, known: &Resources, name: &ModelName) -> Intent {
        let model = match known.get(&ResourceId::Model(name.clone())).map(|stored| &stored.resource) {
            Some(Resource::Model(kept)) => kept.clone(),
            _ => Intent::named(name.clone()),
        };
        Intent {
            first_token_seconds: self.first_token_seconds.or(model.first_token_seconds),
            stall_seconds: self.stall_seconds.or(model.stall_seconds),
            ..model
        }
    }
}

fn rows(known: &Resources) -> Vec<Row> {
    known
        .values()
        .filter_map(|stored| {
            let Resource::Model(model) = &stored.resource else { return None };
            let deployed =
                match known.get(&ResourceId::Deployment(model.name.clone())).map(|kept| &kept.resource) {
                    Some(Resource::Deployment(deployment)) => Some(deployment.version),
                    _ => None,
                };
            Some(Row {
                name: model.name.clone(),
                deployed,
                versions: versions(known, &model.name),
                first_token_seconds: model.first_token_seconds.unwrap_or(Intent::FIRST_TOKEN_SECONDS),
                stall_seconds: model.stall_seconds.unwrap_or(Intent::STALL_SECONDS),
                created_unix_ms: stored.created_unix_ms,
                revision: stored.revision.0,
            })
        })
        .collect()
}

fn versions(known: &Resources, model: &ModelName) -> Vec<VersionRow> {
    let row = |stored: &types::intent::Stored| match &stored.resource {
        Resource::Version(version) if version.model == *model => Some(VersionRow {
            version: version.version,
            source: version.source.clone(),
            price: version.price,
            created_unix_ms: stored.created_unix_ms,
            revision: stored.revision.0,
        }),
        _ => None,
    };
    let mut rows: Vec<VersionRow> = known.values().filter_map(row).collect();
    rows.sort_by_key(|row| row.revision);
    rows
}

fn listed(rows: &[Row]) -> String {
    let head = ["MODEL", "VERSIONS", "FIRST TOKEN", "STALL", "DEPLOYED"];
    let cells = |row: &Row| {
        let deployed = row.deployed.map_or("nowhere".to_owned(), |version| version.to_string());
        let waits = [row.first_token_seconds, row.stall_seconds].map(|seconds| format!("{seconds} s"));
        let [first_token, stall] = waits;
        [row.name.to_string(), row.versions.len().to_string(), first_token, stall, deployed]
    };
    table(head.map(str::to_owned), rows.iter().map(cells))
}

impl Row {
    fn shown(&self) -> String {
        let head = ["VERSION", "DEPLOYED", "ADDED", "INPUT / CACHED / OUTPUT PER MILLION", "SOURCE"];
        let cells = |row: &VersionRow| {
            let deployed = if self.deployed == Some(row.version) { "yes" } else { "" };
            let added = moment::shown(row.created_unix_ms);
            let price = price::shown(row.price.as_ref());
            [row.version.to_string(), deployed.to_owned(), added, price, row.source.clone()]
        };
        table(head.map(str::to_owned), self.versions.iter().map(cells))
    }
}

const KINDS: &[&str] = &["model", "version", "deployment"];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::document::tests::known;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        waits: Waits,
    }

    fn wanted(text: &str, line: &str) -> (Option<u32>, Option<u32>) {
        let line = Line::try_parse_from(format!("x {line}").split_whitespace()).unwrap();
        let model = line.waits.over(&known(text), &"m".parse().unwrap());
        (model.first_token_seconds, model.stall_seconds)
    }

    #[test]
    fn timeouts_that_are_not_given_stay() {
        let known = "[[model]]\nname = 'm'\nfirst_token_seconds = 5\n";
        assert_eq!(wanted("", ""), (None, None));
        assert_eq!(wanted(known, ""), (Some(5), None));
        assert_eq!(wanted(known, "--stall-seconds 7"), (Some(5), Some(7)));
        assert_eq!(wanted(known, "--first-token-seconds 600"), (Some(600), None));
    }
}
