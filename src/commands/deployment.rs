//! `rhumb deployment`: which version of a model runs, and where.

use crate::commands::confirm::confirm;
use crate::commands::{ClusterOptions, change};
use anyhow::Context;
use clap::{Args, Subcommand};
use operator::deployment::{self, DeploymentChange, Planned, Row};
use std::time::Duration;
use terminal::table::table;
use terminal::{duration, say};
use types::intent::{Deployment as Intent, Placement};
use types::{ModelName, ModelVersion, RegionName};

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
    #[arg(long, value_name = "REGION=N", value_delimiter = ',', value_parser = placement)]
    regions: Option<Vec<Placement>>,
    /// Sequences that a replica runs concurrently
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

impl Deployment {
    #[tokio::main(flavor = "current_thread")]
    pub async fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Apply(apply) => apply.run().await,
            Self::List { at } => {
                let rows = deployment::list(&at.connect().await?).await?;
                at.output.print(&rows, || render(&rows))
            }
        }
    }
}

impl Apply {
    async fn run(self) -> anyhow::Result<()> {
        let Self { model, version, regions: placements, slots, threads, kv_tokens, step_time, yes, at } =
            self;
        let step_time_ms = step_time.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
        let wanted = DeploymentChange { version, placements, slots, threads, kv_tokens, step_time_ms };
        let cluster = at.connect().await?;
        let Planned { plan, mut row, emptied } = deployment::plan(&cluster, &model, &wanted).await?;
        if plan.is_empty() {
            say!("nothing to do: deployment/{model} is up to date");
        } else {
            say!("{plan}");
            let regions = emptied.iter().map(RegionName::as_str).collect::<Vec<_>>().join(", ");
            let question = format!("This removes all replicas of {model} in {regions}. Continue?");
            if !emptied.is_empty() && !confirm(&question, yes)? {
                return Ok(());
            }
            row.revision = change::write(&cluster, &plan).await?;
            say!("applied at revision {}", row.revision);
        }
        at.output.print(&row, String::new)
    }
}

fn render(rows: &[Row]) -> String {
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
    table(head, rows.iter().map(cells))
}

fn placement(text: &str) -> anyhow::Result<Placement> {
    const SHAPE: &str = "must be REGION=N, such as us-east=2";
    let (region, replicas) = text.split_once('=').context(SHAPE)?;
    Ok(Placement {
        region: region.trim().parse()?,
        replicas_per_node: replicas.trim().parse().context(SHAPE)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_placement_is_a_region_and_a_number() {
        assert_eq!(placement("a=2").unwrap().replicas_per_node, 2);
        for bad in ["a", "a=", "a=-1", "a=x", "A=1", "a=70000"] {
            assert!(placement(bad).is_err(), "{bad}");
        }
    }
}
