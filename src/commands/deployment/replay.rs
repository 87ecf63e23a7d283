//! `rhumb deployment replay`: what recorded requests would have cost with other prices, limits or hardware.

mod inputs;
mod recording;

use super::options::Options;
use crate::commands::usage::During;
use crate::commands::{ClusterOptions, apply};
use anyhow::{Context, ensure};
use clap::Args;
use inputs::{Given, Input};
use operator::deployment::{self, DeploymentChange, Planned};
use operator::resources::{all, require};
use operator::{Cluster, fleet, moment};
use outbound::Destination;
use recording::Recording;
use serde::Serialize;
use simulator::replay::{self, Replayed};
use std::path::PathBuf;
use std::time::Duration;
use terminal::duration;
use terminal::table::aligned;
use types::intent::{Deployment, Kind, Region, Resource, ResourceId};
use types::{HardwareName, ModelName};

#[derive(Debug, Args)]
pub struct Replay {
    /// A scaled model
    model: ModelName,
    /// Where edges export raw records: file:///DIR, or BUCKET/PREFIX in s3://, gs:// or az://
    #[arg(long, value_name = "URL")]
    raw: Destination,
    #[command(flatten)]
    during: During,
    /// Take the changed deployment from this file, as `rhumb apply` would
    #[arg(short, long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// How many times as fast the changed hardware is, such as 0.7 or l40s=0.6 [default: 1]
    #[arg(long, value_name = "[KIND=]FACTOR", value_delimiter = ',', value_parser = speed)]
    speed: Vec<(Option<HardwareName>, f64)>,
    /// How long a replica takes to start [default: as measured]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    start: Option<Duration>,
    #[command(flatten)]
    at: ClusterOptions,
    #[command(flatten)]
    options: Options,
}

/// What `--json` prints.
#[derive(Debug, Serialize)]
struct Comparison {
    model: ModelName,
    requests: usize,
    from: String,
    to: String,
    today: Replayed,
    changed: Replayed,
    inputs: Vec<Input>,
    /// What the recording lacks.
    gaps: Vec<String>,
}

impl Replay {
    pub async fn run(self) -> anyhow::Result<()> {
        let Self { model, raw, during, file, speed, start, at, options } = self;
        let cluster = at.connect().await?;
        let known = cluster.read(&[Kind::Deployment, Kind::Region]).await?;
        let (today, _) = require::<Deployment>(&known, &ResourceId::Deployment(model.clone()))?;
        let changed = changed(&cluster, &model, file, options.change()).await?;
        ensure!(
            today.scaling.and(changed.scaling).is_some(),
            "{model} is not scaled; a replay needs a deployment with `--max`"
        );
        for kind in speed.iter().filter_map(|(kind, _)| kind.as_ref()) {
            ensure!(
                changed.hardware.iter().any(|it| it.name == *kind),
                "--speed: {model} has no kind of hardware named {kind}"
            );
        }
        let recording = Recording::read(&raw, during, &model, &cluster).await?;
        let plans = fleet::plans(&cluster, Some(&model)).await?;
        let plan = plans.iter().filter(|it| !it.is_prefill()).max_by_key(|it| it.wanted);
        let regions = all::<Region>(&known).map(|(it, _)| (it.name.clone(), it.place())).collect();
        let given = Given { start, speeds: speed.into_iter().collect() };
        let (setups, inputs) =
            inputs::setups([today.clone(), changed], regions, plan, &given, &recording.requests)?;
        let Recording { requests, gaps } = recording;
        let [from, to] = [requests.first(), requests.last()]
            .map(|it| it.map(|it| moment::shown(it.started)).unwrap_or_default());
        let [today, changed] = setups.map(|setup| replay::run(&requests, &setup));
        let comparison =
            Comparison { model, requests: requests.len(), from, to, today, changed, inputs, gaps };
        at.output.print(&comparison, || comparison.shown())
    }
}

/// Voters check it as they would a write.
async fn changed(
    cluster: &Cluster,
    model: &ModelName,
    file: Option<PathBuf>,
    change: DeploymentChange,
) -> anyhow::Result<Deployment> {
    let id = ResourceId::Deployment(model.clone());
    let known = cluster.read(&[Kind::Deployment, Kind::Version, Kind::Model]).await?;
    let mut wanted = known.clone();
    if let Some((path, stored)) = file.zip(wanted.get_mut(&id)) {
        let found =
            apply::read(&path)?.resources.remove(&id).filter(|it| matches!(it, Resource::Deployment(_)));
        stored.resource = found.with_context(|| format!("{} has no {id}", path.display()))?;
    }
    let deployment = deployment::changed(&wanted, model, &change)?;
    let Planned { plan, row, .. } = Planned::new(&known, deployment);
    cluster.check(&plan).await?;
    Ok(row.deployment)
}

impl Comparison {
    fn shown(&self) -> String {
        let unknown = || "unknown".to_owned();
        let column = |it: &Replayed| {
            [
                format!("{:.2}", it.replica_hours),
                it.cost.map_or_else(unknown, |cost| format!("{:.2}", cost.0 as f64 / 1e9)),
                format!("{:.2} %", it.late_percent),
                format!("{:.2} %", it.rejected_percent),
                it.minutes_within_targets_percent.map_or("-".to_owned(), |percent| format!("{percent:.1} %")),
                it.starts.to_string(),
            ]
        };
        let figures = FIGURES.into_iter().zip(column(&self.today)).zip(column(&self.changed));
        let figures = figures.map(|((name, today), changed)| vec![name.to_owned(), today, changed]);
        let head = |names: [&str; 3]| [names.map(str::to_owned).to_vec()].into_iter();
        let inputs =
            self.inputs.iter().map(|it| vec![it.name.to_owned(), it.source.to_string(), it.value.clone()]);
        let Self { model, requests, from, to, .. } = self;
        format!(
            "{model}: {requests} requests from {from} to {to}\n\n{}\n{}{}",
            aligned(&Vec::from_iter(head(["REPLAYED", "TODAY", "CHANGED"]).chain(figures)), 1),
            aligned(&Vec::from_iter(head(["INPUT", "SOURCE", "VALUE"]).chain(inputs)), 3),
            String::from_iter(self.gaps.iter().map(|gap| format!("gap: {gap}\n"))),
        )
    }
}

fn speed(text: &str) -> anyhow::Result<(Option<HardwareName>, f64)> {
    let (kind, factor) = text.split_once('=').map_or((None, text), |(kind, factor)| (Some(kind), factor));
    let factor = factor.parse().ok().filter(|factor| (0.01..=100.0).contains(factor));
    Ok((kind.map(str::parse).transpose()?, factor.context("the factor must be from 0.01 to 100")?))
}

const FIGURES: [&str; 6] =
    ["replica hours", "cost", "late work", "rejected work", "minutes within targets", "starts"];
pub(super) const EXAMPLES: &str = "\
Examples:
  rhumb deployment replay qwen --raw s3://bucket/usage --since 1d --max 20
  rhumb deployment replay qwen --raw s3://bucket/usage --since 1d --price 1.90 --slots 32 --speed 0.6";
