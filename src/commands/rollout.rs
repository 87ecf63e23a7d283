//! `rhumb rollout`: moves a model to a new version, region by region.

mod cases;
mod render;

use crate::commands::{ClusterOptions, change};
use anyhow::Context;
use cases::Cases;
use clap::{Args, Subcommand};
use operator::error::Conflict;
use operator::rollout::{self, NewRollout, Order, Row, room};
use operator::{Cluster, Error, moment, version};
use serde::Deserialize;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;
use terminal::table::printable;
use terminal::{duration, say};
use types::intent::{Golden, Kind, Reason, RolloutSettings, RolloutState};
use types::{ModelName, RegionName};

#[derive(Debug, Subcommand)]
pub enum Rollout {
    /// Move a model's traffic to a new version, and roll back if that is worse
    ///
    /// Each step waits for replicas, golden prompts and evidence. The old replicas stay until the end.
    Start {
        #[command(flatten)]
        target: Target,
        /// Name or digest of the new version, from `rhumb model add`
        version: String,
        #[command(flatten)]
        options: Box<Options>,
        /// Follow it to its end, and exit with 1 unless it is promoted
        #[arg(long)]
        wait: bool,
    },
    /// Show the timeline and the evidence of a model's latest rollout
    #[command(alias = "status")]
    Show {
        #[command(flatten)]
        target: Target,
        /// Follow it to its end, and exit with 1 unless it is promoted
        #[arg(long)]
        wait: bool,
    },
    /// List the latest rollout of each model
    List(ClusterOptions),
    /// Take no further step; it is still rolled back if the new version is worse
    Pause(Target),
    /// Continue after `pause`
    Resume(Target),
    /// Pass the current step without waiting for its evidence, and end a pause
    Promote {
        #[command(flatten)]
        target: Target,
        /// Pass all steps; the version is deployed as soon as it has the replicas
        #[arg(long)]
        full: bool,
    },
    /// Send all traffic back to the old version, and drain the new one
    Abort {
        #[command(flatten)]
        target: Target,
        /// For the timeline
        #[arg(long, value_name = "TEXT", default_value = "")]
        reason: String,
    },
    /// Go back to the version before the latest rollout, also after its promotion
    ///
    /// That version gets its replicas again, and then all traffic, without steps.
    Undo {
        #[command(flatten)]
        target: Target,
        /// Follow it until that version is deployed
        #[arg(long)]
        wait: bool,
    },
}

#[derive(Debug, Args)]
pub struct Target {
    /// Name of the model
    model: ModelName,
    #[command(flatten)]
    at: ClusterOptions,
}

#[derive(Debug, Args)]
pub struct Options {
    /// In this order; the others change at the end [default: all in which the model runs]
    #[arg(long, value_name = "REGION,…", value_delimiter = ',')]
    regions: Vec<RegionName>,
    /// Percentages for each region; all go to 100 together at the end [default: 5,25,50,95]
    #[arg(long, value_name = "PERCENT,…", value_delimiter = ',', value_parser = step)]
    steps: Option<Vec<u8>>,
    /// Least time at each step [default: 5m]
    #[arg(long, value_name = "TIME", value_parser = duration::parse_some)]
    step_time: Option<Duration>,
    /// Roll back if it does not serve in a region after this time, not counting its download [default: 30m]
    #[arg(long, value_name = "TIME", value_parser = duration::parse_some)]
    start_timeout: Option<Duration>,
    /// Share of attempts that may be bad in addition; half of it needs twice the traffic [default: 1]
    #[arg(long, value_name = "PERCENT", value_parser = per_million)]
    tolerance: Option<u32>,
    /// How much slower than the old version's 95th percentile a first token, a gap or each token may be [default: 50]
    #[arg(long, value_name = "PERCENT")]
    slowdown: Option<u32>,
    /// TOML file with [[golden]] tables: a `prompt`, and text to `expect` in its response
    #[arg(long, value_name = "FILE")]
    golden: Option<PathBuf>,
    /// JSON Lines with `messages` and `expect`, or an export of transcripts; roll back before any traffic if the new version
    /// misses more of them
    #[arg(long, value_name = "FILE|EXPORT")]
    eval: Option<PathBuf>,
    /// Let clients get embeddings of both versions, even if their vectors differ
    #[arg(long)]
    mix_vectors: bool,
}

impl Rollout {
    pub async fn run(self) -> anyhow::Result<ExitCode> {
        match self {
            Self::Start { target: Target { model, at }, version, options, wait } => {
                let settings = options.settings()?;
                let (evaluation, cases) = match options.eval.as_deref() {
                    Some(source) => cases::open(source, &at).await?,
                    None => (None, None),
                };
                let new = NewRollout { model, version, settings, regions: options.regions, evaluation };
                start(&new, cases.as_ref(), wait, &at).await
            }
            Self::Show { target: Target { model, at }, wait } => {
                show(&at.connect().await?, &model, wait, &at).await
            }
            Self::List(at) => {
                let rows = rollout::list(&at.connect().await?).await?;
                at.output.print(&rows, || render::list(&rows)).map(|()| ExitCode::SUCCESS)
            }
            Self::Pause(target) => target.give(&Order::Pause).await,
            Self::Resume(target) => target.give(&Order::Resume).await,
            Self::Promote { target, full } => target.give(&Order::Promote { is_full: full }).await,
            Self::Abort { target, reason } => target.give(&Order::Abort { reason }).await,
            Self::Undo { target, wait } => target.undo(wait).await,
        }
    }
}

pub async fn start(
    new: &NewRollout,
    cases: Option<&Cases>,
    wait: bool,
    at: &ClusterOptions,
) -> anyhow::Result<ExitCode> {
    let (cluster, NewRollout { model, version, .. }) = (at.connect().await?, new);
    let plan = new.plan(&cluster, moment::now()).await?;
    if plan.is_empty() {
        let row = rollout::list(&cluster).await?.into_iter().find(|row| row.rollout.model == *model);
        if !row.as_ref().is_some_and(|row| row.rollout.is_active()) {
            say!("nothing to do: {version} is the deployed version of {model}");
            return at.output.print(&row, String::new).map(|()| ExitCode::SUCCESS);
        }
        say!("nothing to do: this rollout is in progress");
    } else {
        announce(&cluster, new).await?;
        if let Some(cases) = cases {
            cluster.check(&plan).await?;
            cases.upload(&cluster, model).await?;
        }
        let revision = change::write(&cluster, &plan).await?;
        let others = plan.differences.iter().filter(|it| it.id.kind() != types::intent::Kind::Rollout);
        others.for_each(|difference| say!("{difference}"));
        say!("started at revision {revision}; `rhumb rollout show {model}` shows how it goes");
    }
    if wait {
        show(&cluster, model, wait, at).await
    } else {
        at.output.print(&rollout::get(&cluster, model).await?, String::new).map(|()| ExitCode::SUCCESS)
    }
}

/// Says what will run, and what will be in its way.
async fn announce(cluster: &Cluster, NewRollout { model, version, .. }: &NewRollout) -> anyhow::Result<()> {
    let known = cluster.read(&[Kind::Version, Kind::Deployment, Kind::Guard]).await?;
    let new = version::find(&known, model, version)?;
    let old = version::find(&known, model, &version::current(&known, model).to_string()).ok();
    for version in old.into_iter().chain([new]) {
        version
            .engine
            .iter()
            .for_each(|it| say!("{} runs: {}", version.label(), super::model::command_line(it)));
    }
    if let Some(text) = rollout::lack_of_evidence(&known, model) {
        say!("warning: {text}");
    }
    room::obstacles(cluster, &known, new).await.iter().for_each(|obstacle| say!("note: {obstacle}"));
    Ok(())
}

async fn show(
    cluster: &Cluster,
    model: &ModelName,
    wait: bool,
    at: &ClusterOptions,
) -> anyhow::Result<ExitCode> {
    let mut row = rollout::get(cluster, model).await?;
    if wait {
        row = follow(cluster, row).await?;
    }
    at.output.print(&row, || render::status(&row))?;
    Ok(if wait && row.rollout.state != RolloutState::Promoted {
        ExitCode::FAILURE
    } else {
        ExitCode::SUCCESS
    })
}

async fn follow(cluster: &Cluster, mut row: Row) -> anyhow::Result<Row> {
    let (started, mut printed, mut waited_for) = (row.rollout.started_unix_ms, 0, String::new());
    while row.rollout.is_active() {
        row.rollout
            .timeline
            .iter()
            .skip(printed)
            .for_each(|milestone| say!("{}", printable(&milestone.text)));
        printed = row.rollout.timeline.len();
        let what = row.waits_for.clone().unwrap_or_default();
        // Its numbers change each second.
        let kind = what.replace(|letter: char| letter.is_ascii_digit(), "");
        if std::mem::replace(&mut waited_for, kind) != waited_for && !what.is_empty() {
            say!("  waiting for {}", printable(&what));
        }
        tokio::time::sleep(POLL_EVERY).await;
        match rollout::get(cluster, &row.rollout.model).await {
            Err(Error::Unavailable { cause, .. }) => {
                row.waits_for = Some(format!("the control plane: {cause}"));
            }
            next => row = next?,
        }
        anyhow::ensure!(
            row.rollout.started_unix_ms == started,
            "it has ended, and another rollout has begun"
        );
    }
    Ok(row)
}

impl Target {
    async fn give(self, order: &Order) -> anyhow::Result<ExitCode> {
        let (Self { model, at }, cluster) = (&self, self.at.connect().await?);
        let (plan, revision) = loop {
            let plan = match order.plan(&cluster, model, moment::now()).await {
                Err(
                    error @ Error::Conflict(Conflict::RolloutEnded { state: RolloutState::Promoted, .. }),
                ) => {
                    say!("note: `rhumb rollout undo {model}` goes back to the version before");
                    return Err(error.into());
                }
                plan => plan?,
            };
            match change::approved(|| cluster.commit(&plan)).await {
                // The leader has taken a step. `promote` was meant for the one before.
                Err(error) if *order != (Order::Promote { is_full: false }) && is_stale(&error) => {}
                written => break (plan, written?),
            }
        };
        change::unconfirmed(&cluster, &plan, revision).await;
        let row = rollout::get(&cluster, model).await?;
        say!("{}{}", if revision.is_none() { "nothing to do: " } else { "" }, render::headline(&row));
        if revision.is_none() && row.rollout.is_active() && matches!(order, Order::Promote { .. }) {
            let what = printable(row.waits_for.as_deref().unwrap_or("the leader's next round"));
            say!("all its steps have passed, but the promotion waits for {what}");
        }
        at.output.print(&row, String::new).map(|()| ExitCode::SUCCESS)
    }

    async fn undo(self, wait: bool) -> anyhow::Result<ExitCode> {
        let (Self { model, at }, cluster) = (&self, self.at.connect().await?);
        let revision = loop {
            let plan = rollout::plan_undo(&cluster, model, moment::now()).await?;
            match change::approved(|| cluster.commit(&plan)).await {
                // The leader has taken a step, which may have been the promotion.
                Err(error) if is_stale(&error) => {}
                written => break written?,
            }
        };
        let row = rollout::get(&cluster, model).await?;
        say!("{}{}", if revision.is_none() { "nothing to do: " } else { "" }, render::headline(&row));
        if wait && row.rollout.is_active() {
            show(&cluster, model, wait, at).await
        } else {
            at.output.print(&row, String::new).map(|()| ExitCode::SUCCESS)
        }
    }
}

impl Options {
    fn settings(&self) -> anyhow::Result<RolloutSettings> {
        let usual = RolloutSettings::default();
        let seconds = |time: Duration| u32::try_from(time.as_secs()).unwrap_or(u32::MAX);
        let mut steps = self.steps.clone().unwrap_or(usual.steps);
        if steps.len() > 1 {
            steps.pop_if(|last| *last == 100);
        }
        Ok(RolloutSettings {
            steps,
            step_seconds: self.step_time.map_or(usual.step_seconds, seconds),
            start_seconds: self.start_timeout.map_or(usual.start_seconds, seconds),
            tolerance_per_million: self.tolerance.unwrap_or(usual.tolerance_per_million),
            slowdown_percent: self.slowdown.unwrap_or(usual.slowdown_percent),
            golden: self.golden.as_deref().map(read_golden).transpose()?.unwrap_or_default(),
            mix_vectors: self.mix_vectors,
        })
    }
}

fn is_stale(error: &Error) -> bool {
    matches!(error, Error::Rejected(faults) if faults.iter().all(|it| matches!(it.reason, Reason::Stale { .. })))
}

fn read_golden(path: &Path) -> anyhow::Result<Vec<Golden>> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct File {
        golden: Vec<Golden>,
    }
    let read =
        || anyhow::Ok(toml::from_str::<File>(&disk::files::read_text(path, GOLDEN_BYTES_MAX)?)?.golden);
    read().with_context(|| format!("cannot read the golden prompts in {}", path.display()))
}

/// A last 100 is what happens anyway.
fn step(text: &str) -> Result<u8, &'static str> {
    super::split::percent(text).map_err(|_| "must be rising percentages from 1 to 99")
}

fn per_million(text: &str) -> Result<u32, &'static str> {
    let percent =
        text.trim_end_matches('%').parse::<f64>().ok().filter(|percent| (0.0001..=50.0).contains(percent));
    percent.map(|percent| (percent * 10_000.0).round() as u32).ok_or("must be a percentage from 0.0001 to 50")
}

const POLL_EVERY: Duration = Duration::from_secs(1);
const GOLDEN_BYTES_MAX: u64 = 1 << 20;
