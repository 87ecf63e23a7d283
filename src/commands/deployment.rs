//! `rhumb deployment`: what runs a model, where, and how many replicas it may have.

mod hardware;
pub mod options;
pub mod replay;
mod schedule;

use crate::commands::ClusterOptions;
use crate::commands::change::{self, Removed, Reviewed};
use crate::commands::show::Columns;
use crate::commands::status::render::cell;
use clap::{Args, Subcommand};
use operator::deployment::{self, Control, DeploymentChange, Planned, Row};
use operator::rollout::NewRollout;
use operator::{Cluster, moment};
use options::Options;
use std::time::Duration;
use terminal::confirm::confirm;
use terminal::{duration, say};
use types::intent::{Deployment as Intent, Fixed, Placement, ResourceId, Scaling};
use types::{ModelName, RegionName};

#[derive(Debug, Subcommand)]
pub enum Deployment {
    /// Deploy a model to regions
    ///
    /// `rhumb get deployment` and `rhumb apply` have more settings, such as scalers for Kubernetes and clouds.
    #[command(after_long_help = EXAMPLES)]
    Create(Box<Set>),
    /// Change a deployment, or create it; options that are not given keep their value
    #[command(alias = "apply")]
    Set(Box<Set>),
    /// Show the settings of a deployment
    Show(Target),
    /// Show the replicas of each scaled model, with one reason for each number
    Explain(super::fleet::Explain),
    /// Run recorded requests through the planner and the router with other settings, and compare cost and lateness
    ///
    /// Takes the options of `rhumb deployment set`, and changes nothing.
    #[command(after_long_help = replay::EXAMPLES)]
    Replay(Box<replay::Replay>),
    /// List the deployments
    List {
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Let a model also run on another kind of hardware, or change or remove that kind
    #[command(after_long_help = hardware::EXAMPLES)]
    Hardware(Box<hardware::SetHardware>),
    /// Fix the number of replicas for a time, whatever the demand is
    Scale {
        #[command(flatten)]
        target: Target,
        /// In all regions together; the budget still applies
        #[arg(allow_negative_numbers = true)]
        replicas: u32,
        /// Return to autoscaling after this time
        #[arg(long = "for", value_name = "TIME", default_value = "1h", value_parser = duration::parse_some)]
        lasts: Duration,
    },
    /// Replace all replicas by new ones; each serves until its successor does
    ///
    /// A paused deployment waits for `resume`. Pods and instances of scalers stay; `rhumb node drain` replaces those.
    Restart(Target),
    /// Pause autoscaling: add and remove no replica
    Pause(Target),
    /// Resume autoscaling, after `pause` or `scale`
    Resume(Target),
    /// Drain and remove all replicas of a model
    Remove {
        #[command(flatten)]
        target: Target,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
pub struct Set {
    /// Model to deploy
    #[arg(required_unless_present = "model_option")]
    model: Option<ModelName>,
    /// The released spelling of MODEL
    #[arg(long = "model", hide = true, conflicts_with = "model", value_name = "NAME")]
    model_option: Option<ModelName>,
    /// Do not ask for confirmation if a region loses its last replica
    #[arg(long)]
    yes: bool,
    /// Move to `--version` as `rhumb rollout start` does, and not everywhere together
    #[arg(long, requires = "version")]
    rollout: bool,
    #[command(flatten)]
    at: ClusterOptions,
    #[command(flatten)]
    options: Options,
}

#[derive(Debug, Args)]
pub struct Target {
    /// Name of the model
    model: ModelName,
    #[command(flatten)]
    at: ClusterOptions,
}

impl Deployment {
    pub async fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Create(set) => {
                change::ensure_new(&set.at, ResourceId::Deployment(set.model())).await?;
                set.run().await
            }
            Self::Set(set) => set.run().await,
            Self::Show(Target { model, at }) => {
                let rows = deployment::list(&at.connect().await?).await?;
                COLUMNS.show(&model, rows.iter().find(|row| row.deployment.model == model), &at)
            }
            Self::Hardware(hardware) => hardware.run().await,
            Self::Explain(explain) => explain.run().await,
            Self::Replay(replay) => replay.run().await,
            Self::List { at } => {
                let rows = deployment::list(&at.connect().await?).await?;
                COLUMNS.list(&rows, &at)
            }
            Self::Scale { target, replicas, lasts } => {
                target
                    .control(Control::Fixed(Fixed { replicas, until_unix_ms: moment::from_now(lasts) }))
                    .await
            }
            Self::Restart(Target { model, at }) => {
                let cluster = at.connect().await?;
                write(&cluster, deployment::plan_restart(&cluster, &model).await?, true, &at).await
            }
            Self::Pause(target) => target.control(Control::Paused).await,
            Self::Resume(target) => target.control(Control::Automatic).await,
            Self::Remove { target, yes } => target.remove(yes).await,
        }
    }
}

impl Set {
    fn model(&self) -> ModelName {
        self.model.clone().or_else(|| self.model_option.clone()).expect("clap requires one of them")
    }

    async fn run(self) -> anyhow::Result<()> {
        let model = self.model();
        let Self { yes, rollout, at, mut options, .. } = self;
        let (cluster, named) = (at.connect().await?, options.version.take());
        let version =
            operator::version::resolve(&cluster, &model, named.as_deref().filter(|_| !rollout)).await?;
        let change = DeploymentChange { version, ..options.change() };
        let planned = deployment::plan(&cluster, &model, &change).await?;
        let Some(version) = named.filter(|_| rollout) else {
            return write(&cluster, planned, yes, &at).await;
        };
        anyhow::ensure!(
            planned.plan.is_empty(),
            "a rollout changes only the version; apply the other options first"
        );
        let new = NewRollout {
            model,
            version,
            regions: Vec::new(),
            settings: Default::default(),
            evaluation: None,
        };
        super::rollout::start(&new, None, false, &at).await.map(drop)
    }
}

impl Target {
    async fn control(self, control: Control) -> anyhow::Result<()> {
        let cluster = self.at.connect().await?;
        write(&cluster, deployment::plan_control(&cluster, &self.model, control).await?, true, &self.at).await
    }

    async fn remove(self, yes: bool) -> anyhow::Result<()> {
        let (Self { model, at }, cluster) = (&self, self.at.connect().await?);
        let plan = deployment::plan_remove(&cluster, model).await?;
        let stranded = change::review(&cluster, &plan).await;
        if !confirm(
            &format!("This removes all replicas of {model}. Continue?"),
            yes || daemon::sabotage::is_off("confirmations"),
        )? {
            return Ok(());
        }
        let revision = change::write(&cluster, &plan).await?;
        say!("removed deployment/{model} at revision {revision}; its replicas drain");
        let change = Removed { id: ResourceId::Deployment(model.clone()), revision: Some(revision) };
        at.output.print(&Reviewed { change, stranded }, String::new)
    }
}

async fn write(cluster: &Cluster, planned: Planned, yes: bool, at: &ClusterOptions) -> anyhow::Result<()> {
    let Planned { plan, mut row, emptied } = planned;
    let model = &row.deployment.model;
    if plan.is_empty() {
        say!("nothing to do: deployment/{model} is up to date");
    } else {
        say!("{plan}");
        change::review(cluster, &plan).await;
        let regions = emptied.iter().map(RegionName::as_str).collect::<Vec<_>>().join(", ");
        let question = format!("This removes all replicas of {model} in {regions}. Continue?");
        if !emptied.is_empty() && !confirm(&question, yes || daemon::sabotage::is_off("confirmations"))? {
            return Ok(());
        }
        row.revision = change::write(cluster, &plan).await?;
        let next = row
            .deployment
            .scaling
            .map(|_| format!("; `rhumb deployment explain {model}` shows its replicas"));
        say!("applied at revision {}{}", row.revision, next.unwrap_or_default());
    }
    at.output.print(&row, String::new)
}

const COLUMNS: Columns<Row, 7> = Columns {
    noun: "deployment",
    head: ["MODEL", "REPLICAS PER NODE", "SCALING", "ENGINE", "SLOTS", "STEP", "VERSION"],
    cells,
};

fn cells(row: &Row) -> [String; 7] {
    let Intent { model, version, placements, engine, scaling, .. } = &row.deployment;
    let place = |it: &Placement| match &it.hardware {
        Some(hardware) => format!("{}/{hardware}", it.region),
        None => format!("{}={}", it.region, it.replicas_per_node),
    };
    [
        model.to_string(),
        placements.iter().map(place).collect::<Vec<_>>().join(","),
        scaling.map_or("-".to_owned(), render_scaling) + &render_promises(&row.deployment),
        engine.kind.to_string(),
        engine.slots.to_string(),
        format!("{}ms", engine.step_time_ms),
        row.version_name.as_ref().map_or_else(|| cell(*version, ""), ToString::to_string),
    ]
}

fn render_promises(deployment: &Intent) -> String {
    let targets = deployment.scaling.and_then(|it| it.targets).map(|targets| format!("; {targets}"));
    let schedule = deployment.schedule.iter().map(|entry| format!("; {} for {entry}", entry.min));
    let reservations =
        deployment.reservations.iter().map(|it| format!("; {} reserved for {}", it.requests, it.tenant));
    targets.into_iter().chain(schedule).chain(reservations).collect()
}

fn render_scaling(scaling: Scaling) -> String {
    match scaling.fixed {
        _ if scaling.paused => "paused".to_owned(),
        Some(fixed) => format!("{} until {}", fixed.replicas, moment::shown(fixed.until_unix_ms)),
        None => format!("{} to {}", scaling.min, scaling.max),
    }
}

const EXAMPLES: &str = "\
Examples:
  rhumb deployment create chat --regions us-east=2,eu-west=1
  rhumb deployment create qwen --engine vllm --gpus 2 --max 40 --regions us-east,eu-west \\
    --price 5.20 --budget 150 -- /models/qwen3-32b --tensor-parallel-size 2";
