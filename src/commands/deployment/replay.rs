//! `rhumb deployment replay`: what recorded requests would have cost with other prices, limits or hardware.

mod recording;

use super::options::Options;
use crate::commands::usage::During;
use crate::commands::{ClusterOptions, apply};
use anyhow::{Context, ensure};
use clap::Args;
use operator::deployment::{self, DeploymentChange, Planned};
use operator::resources::{all, require};
use operator::{Cluster, fleet, moment};
use outbound::Destination;
use recording::Recording;
use serde::Serialize;
use simulator::replay::{self, Replayed, Setup};
use std::path::PathBuf;
use std::time::Duration;
use terminal::duration;
use terminal::table::aligned;
use types::admin::fleet::ModelPlan;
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

#[derive(Debug, Serialize)]
struct Input {
    name: &'static str,
    /// `measured`, `given` or `assumed`.
    source: &'static str,
    value: String,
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
        let (mut today, mut inputs) = setup(today, regions, plan, start, &recording)?;
        today.targets =
            changed.scaling.and_then(|it| it.targets).or(today.deployment.scaling.and_then(|it| it.targets));
        inputs.push(hardware_input(&speed, &changed));
        let mut changed =
            Setup { deployment: changed, speed_factors: speed.into_iter().collect(), ..today.clone() };
        let has_same_slots = changed.deployment.engine.slots == today.deployment.engine.slots;
        if let Some(slots) = learned_slots(plan, &today.deployment) {
            inputs.push(Input { name: "slots", source: "measured", value: slots.to_string() });
            today.deployment.engine.slots = slots;
            if has_same_slots {
                changed.deployment.engine.slots = slots;
            }
        } else {
            inputs.push(Input {
                name: "slots",
                source: "given",
                value: today.deployment.engine.slots.to_string(),
            });
        }
        inputs.push(Input { name: "the rest", source: "assumed", value: ASSUMED.to_owned() });
        let Recording { requests, gaps } = recording;
        let [from, to] = [requests.first(), requests.last()]
            .map(|it| it.map(|it| moment::shown(it.started)).unwrap_or_default());
        let [today, changed] = [today, changed].map(|setup| replay::run(&requests, &setup));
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

fn setup(
    deployment: &Deployment,
    regions: std::collections::BTreeMap<types::RegionName, types::Place>,
    plan: Option<&ModelPlan>,
    given_start: Option<Duration>,
    recording: &Recording,
) -> anyhow::Result<(Setup, Vec<Input>)> {
    let mut speed = replay::usual_speed(&recording.requests).context("no record has a duration")?;
    // With several kinds of nodes, nothing says which of them is the deployment's own.
    let curve = plan.and_then(|plan| if let [only] = &plan.speeds[..] { only.each_token } else { None });
    speed.each_token = curve.unwrap_or(speed.each_token);
    let measured =
        plan.into_iter().flat_map(|plan| &plan.regions).filter_map(|it| it.start_seconds).reduce(f64::max);
    let (start_source, start) =
        match (given_start, measured.and_then(|it| Duration::try_from_secs_f64(it).ok())) {
            (Some(start), _) => ("given", start),
            (None, Some(start)) => ("measured", start),
            (None, None) => ("assumed", USUAL_START),
        };
    let ms = |micros: u64| micros as f64 / 1_000.0;
    let inputs = vec![
        Input { name: "arrivals and tokens", source: "measured", value: "from the records".to_owned() },
        Input {
            name: "time for a token",
            source: "measured",
            value: format!("{:.1} ms", ms(speed.each_token.alone_us)),
        },
        Input {
            name: "slowdown under load",
            source: if curve.is_some() { "measured" } else { "assumed" },
            value: format!("{:.2} ms for each further request", ms(speed.each_token.per_request_us)),
        },
        Input {
            name: "start of a replica",
            source: start_source,
            value: format!("{:.1} s", start.as_secs_f64()),
        },
    ];
    let setup = Setup {
        deployment: deployment.clone(),
        regions,
        speed,
        speed_factors: [].into(),
        start,
        targets: None,
    };
    Ok((setup, inputs))
}

/// The requests that a replica was seen to run, if they are fewer than its `slots`, and not because of targets.
fn learned_slots(plan: Option<&ModelPlan>, deployment: &Deployment) -> Option<u32> {
    let plan = plan.filter(|plan| plan.targets.is_empty() && deployment.hardware.is_empty())?;
    Some(plan.slots).filter(|slots| (1..deployment.engine.slots).contains(slots))
}

fn hardware_input(speeds: &[(Option<HardwareName>, f64)], changed: &Deployment) -> Input {
    let given = |kind: Option<&HardwareName>| {
        speeds.iter().rfind(|(name, _)| name.as_ref() == kind).map(|(_, factor)| *factor)
    };
    let shown = |kind: Option<&HardwareName>| {
        format!(
            "{}{} times today's",
            kind.map(|it| format!("{it}: ")).unwrap_or_default(),
            given(kind).unwrap_or(1.0)
        )
    };
    let value = Vec::from_iter(changed.hardware_names().map(shown)).join(", ");
    Input {
        name: "speed of the changed hardware",
        source: if speeds.is_empty() { "assumed" } else { "given" },
        value,
    }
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
            self.inputs.iter().map(|it| vec![it.name.to_owned(), it.source.to_owned(), it.value.clone()]);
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
const USUAL_START: Duration = Duration::from_secs(180);
const ASSUMED: &str = "GPUs are always there; no residency, reservations, added servers or prefill replicas";
pub(super) const EXAMPLES: &str = "\
Examples:
  rhumb deployment replay qwen --raw s3://bucket/usage --since 1d --max 20
  rhumb deployment replay qwen --raw s3://bucket/usage --since 1d --price 1.90 --slots 32 --speed 0.6";
