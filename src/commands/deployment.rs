//! `rhumb deployment`: which version of a model runs, and where.

use crate::commands::cluster::{Cluster, Resources};
use crate::commands::confirm::confirm;
use crate::commands::{ClusterOptions, difference};
use crate::say::say;
use crate::table::table;
use crate::{duration, stdout};
use anyhow::bail;
use clap::{Args, Subcommand};
use serde::Serialize;
use std::str::FromStr;
use std::time::Duration;
use types::intent::{Deployment as Intent, EngineSettings, Placement, Resource, ResourceId, Stored};
use types::{BadName, ModelName, ModelVersion, RegionName};

#[derive(Debug, Subcommand)]
pub enum Deployment {
    /// Create or change a deployment; options that are not given keep their value
    Apply(Apply),
    /// List the deployments
    List {
        #[command(flatten)]
        at: ClusterOptions,
    },
}

#[derive(Debug, Args)]
pub struct Apply {
    /// Model to deploy
    #[arg(long, value_name = "NAME")]
    model: ModelName,
    /// Version of the model [default: the deployed one, or the only one]
    #[arg(long, value_name = "sha256:HEX")]
    version: Option<ModelVersion>,
    /// Replicas per node in each region, such as us-east=2,eu-west=1; other regions run none
    #[arg(long, value_name = "REGION=N", value_delimiter = ',')]
    regions: Option<Vec<PlacementOption>>,
    /// Sequences that a replica runs at once
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    slots: Option<u32>,
    /// CPU threads per replica
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    threads: Option<u32>,
    /// KV cache per replica, in tokens
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    kv_tokens: Option<u64>,
    /// Minimum time of one decode step, such as 20ms; 0 for full speed
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    step_time: Option<Duration>,
    /// Do not ask for confirmation if a region loses its last replica
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    at: ClusterOptions,
}

/// `us-east=2`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlacementOption(Placement);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadPlacement {
    #[error("must be REGION=N, such as us-east=2")]
    Shape,
    #[error(transparent)]
    Region(#[from] BadName),
}

/// What `--json` prints of a deployment.
#[derive(Debug, Serialize)]
struct Row {
    #[serde(flatten)]
    deployment: Intent,
    revision: u64,
}

impl Deployment {
    pub fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Apply(apply) => apply.run(),
            Self::List { at } => list(&Cluster::open(&at)?.read(&["deployment"])?, at.output.json),
        }
    }
}

impl Apply {
    fn run(self) -> anyhow::Result<()> {
        let cluster = Cluster::open(&self.at)?;
        let known = cluster.read(&["deployment", "version"])?;
        let (json, yes) = (self.at.output.json, self.yes);
        let wanted = self.wanted(&known)?;
        let resource = Resource::Deployment(Box::new(wanted.clone()));
        let revision = match difference::of_one(&known, &resource) {
            None => {
                say!("nothing to do: {} is up to date", resource.id());
                known.get(&resource.id()).map(|stored| stored.revision)
            }
            Some(difference) => {
                say!("{difference}");
                let emptied_regions = emptied_regions(&known, &wanted);
                let question = || {
                    format!(
                        "This removes all replicas of {} in {}. Continue?",
                        wanted.model,
                        emptied_regions.join(", ")
                    )
                };
                if !emptied_regions.is_empty() && !confirm(&question(), yes)? {
                    return Ok(());
                }
                let revision = cluster.write(vec![difference.into_change()], false)?;
                say!("applied at revision {revision}");
                Some(revision)
            }
        };
        if json {
            let revision = revision.map_or(0, |revision| revision.0);
            stdout::print_json(&Row { deployment: wanted, revision })?;
        }
        Ok(())
    }

    /// The options, over the values of the existing deployment.
    fn wanted(self, known: &Resources) -> anyhow::Result<Intent> {
        let kept = match known.get(&ResourceId::Deployment(self.model.clone())).map(|stored| &stored.resource)
        {
            Some(Resource::Deployment(deployment)) => Some(&**deployment),
            _ => None,
        };
        let version = match (self.version, kept) {
            (Some(version), _) => version,
            (None, Some(kept)) => kept.version,
            (None, None) => only_version(known, &self.model)?,
        };
        let placements = match (self.regions, kept) {
            (Some(regions), _) => regions.into_iter().map(|PlacementOption(placement)| placement).collect(),
            (None, Some(kept)) => kept.placements.clone(),
            (None, None) => {
                bail!("deployment/{}: choose where it runs with `--regions`", self.model)
            }
        };
        let engine = kept.map(|kept| kept.engine).unwrap_or_default();
        let step_time_ms = self.step_time.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
        Ok(Intent {
            model: self.model,
            version,
            placements,
            engine: EngineSettings {
                slots: self.slots.unwrap_or(engine.slots),
                threads: self.threads.unwrap_or(engine.threads),
                kv_tokens: self.kv_tokens.or(engine.kv_tokens),
                step_time_ms: step_time_ms.unwrap_or(engine.step_time_ms),
            },
        })
    }
}

/// Regions that lose all replicas, often because `--regions` was meant as an addition.
fn emptied_regions(known: &Resources, wanted: &Intent) -> Vec<String> {
    let runs = |placement: &&Placement| placement.replicas_per_node > 0;
    let stays =
        |region: &RegionName| wanted.placements.iter().filter(runs).any(|kept| kept.region == *region);
    match known.get(&ResourceId::Deployment(wanted.model.clone())).map(|stored| &stored.resource) {
        Some(Resource::Deployment(kept)) => {
            let regions = kept.placements.iter().filter(runs).map(|placement| &placement.region);
            regions.filter(|region| !stays(region)).map(ToString::to_string).collect()
        }
        _ => Vec::new(),
    }
}

fn only_version(known: &Resources, model: &ModelName) -> anyhow::Result<ModelVersion> {
    let version = |stored: &Stored| match &stored.resource {
        // Nodes cannot load a version that exists only on servers without an agent.
        Resource::Version(version) if version.model == *model && !version.source.is_empty() => {
            Some(version.version)
        }
        _ => None,
    };
    let versions: Vec<ModelVersion> = known.values().filter_map(version).collect();
    match versions[..] {
        [version] => Ok(version),
        [] => {
            bail!("deployment/{model}: the model has no version; add one with `rhumb model add {model} DIR`")
        }
        _ => {
            let listed: Vec<String> = versions.iter().map(ToString::to_string).collect();
            bail!(
                "deployment/{model}: the model has {} versions; choose one with `--version`:\n  {}",
                versions.len(),
                listed.join("\n  ")
            )
        }
    }
}

fn list(known: &Resources, json: bool) -> anyhow::Result<()> {
    let rows: Vec<Row> = known
        .values()
        .filter_map(|stored| match &stored.resource {
            Resource::Deployment(deployment) => {
                Some(Row { deployment: (**deployment).clone(), revision: stored.revision.0 })
            }
            _ => None,
        })
        .collect();
    if json {
        stdout::print_json(&rows)?;
        return Ok(());
    }
    let head = ["MODEL", "REPLICAS PER NODE", "SLOTS", "STEP", "VERSION"];
    let cells = |row: &Row| {
        let Intent { model, version, placements, engine } = &row.deployment;
        let places: Vec<String> = placements
            .iter()
            .map(|placement| format!("{}={}", placement.region, placement.replicas_per_node))
            .collect();
        let step = format!("{}ms", engine.step_time_ms);
        [model.to_string(), places.join(","), engine.slots.to_string(), step, version.to_string()]
    };
    stdout::print(&table(head.map(str::to_owned), rows.iter().map(cells)))?;
    Ok(())
}

impl FromStr for PlacementOption {
    type Err = BadPlacement;

    fn from_str(text: &str) -> Result<Self, BadPlacement> {
        let (region, replicas) = text.split_once('=').ok_or(BadPlacement::Shape)?;
        let region: RegionName = region.trim().parse()?;
        let replicas_per_node = replicas.trim().parse().map_err(|_| BadPlacement::Shape)?;
        Ok(Self(Placement { region, replicas_per_node }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::document::tests::known;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        apply: Apply,
    }

    fn wanted(text: &str, line: &str) -> anyhow::Result<Intent> {
        let words = format!("x --model m {line}");
        Line::try_parse_from(words.split_whitespace()).unwrap().apply.wanted(&known(text))
    }

    fn version(digit: &str) -> String {
        format!("[[version]]\nversion = 'sha256:{}'\nmodel = 'm'\nsource = 'file:///m'\n", digit.repeat(64))
    }

    #[test]
    fn options_that_are_not_given_keep_their_value() {
        let known = format!(
            "[[deployment]]\nmodel = 'm'\nversion = 'sha256:{}'\nplacements = [{{ region = 'a', replicas_per_node = 2 }}]\n\
             engine = {{ slots = 3, step_time_ms = 20 }}\n",
            "7".repeat(64)
        );
        let same = wanted(&known, "").unwrap();
        assert_eq!((same.engine.slots, same.engine.step_time_ms, same.placements.len()), (3, 20, 1));
        let other = wanted(&known, "--regions a=1,b=2 --slots 4").unwrap();
        assert_eq!((other.engine.slots, other.engine.step_time_ms, other.placements.len()), (4, 20, 2));
        assert_eq!(other.version, same.version);
    }

    #[test]
    fn the_only_version_is_the_default_and_of_two_none_is() {
        assert!(wanted(&version("7"), "--regions a=1").is_ok());
        let error = wanted(&(version("7") + &version("8")), "--regions a=1").unwrap_err().to_string();
        assert!(error.contains("--version") && error.contains("8888"), "{error}");
        assert!(wanted("", "--regions a=1").unwrap_err().to_string().contains("rhumb model add m"));
        assert!(wanted(&version("7"), "").unwrap_err().to_string().contains("--regions"));
    }

    #[test]
    fn regions_that_lose_all_replicas_are_named() {
        let text = format!(
            "[[deployment]]\nmodel = 'm'\nversion = 'sha256:{}'\nplacements = [\
             {{ region = 'a', replicas_per_node = 2 }}, {{ region = 'b', replicas_per_node = 1 }}, \
             {{ region = 'c', replicas_per_node = 0 }}]\n",
            "7".repeat(64)
        );
        let emptied_regions = |line: &str| emptied_regions(&known(&text), &wanted(&text, line).unwrap());
        assert_eq!(emptied_regions("--regions a=0"), ["a", "b"]);
        assert_eq!(emptied_regions("--regions a=1,b=0,d=1"), ["b"]);
        assert!(emptied_regions("--regions b=1,a=1").is_empty() && emptied_regions("--slots 4").is_empty());
    }

    #[test]
    fn a_placement_is_a_region_and_a_number() {
        assert_eq!("a=2".parse::<PlacementOption>().unwrap().0.replicas_per_node, 2);
        for bad in ["a", "a=", "a=-1", "a=x", "A=1", "a=70000"] {
            assert!(bad.parse::<PlacementOption>().is_err(), "{bad}");
        }
    }
}
