//! `rhumb job`: the operator's programs on GPUs that no replica needs.

pub mod files;
mod run;

use crate::commands::show::Columns;
use crate::commands::{ClusterOptions, change};
use clap::Subcommand;
use operator::gpu_job::{self, Row};
use operator::{Cluster, Error, moment};
use std::path::PathBuf;
use std::process::ExitCode;
use terminal::confirm::confirm;
use terminal::table::{printable, record};
use terminal::{say, stdout};
use types::JobName;
use types::intent::{GpuJob, Reason, ResourceId};
use types::spending::MS_AN_HOUR;

#[derive(Debug, Subcommand)]
pub enum Job {
    /// Run a program on idle GPUs; it gives way whenever a replica needs them
    ///
    /// The program is an entry of the agents' `programs`. In its arguments, {files}, {input}, {output} and {checkpoint}
    /// become paths; an argument such as --resume={checkpoint} is left out while there is none. On several nodes, it also
    /// gets {rank}, {nodes} and {leader}. Only admins may run jobs.
    #[command(after_help = run::EXAMPLES)]
    Run(Box<run::Run>),
    /// List jobs, the newest first
    List {
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Show a job: what it waits for, its attempts and preemptions, and the GPU hours that it has kept and lost
    Show {
        /// Name of the job
        name: JobName,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Print the end of a job's output, at most 5 seconds old
    Logs {
        /// Name of the job
        name: JobName,
        /// Number of the attempt [default: the latest that has run]
        #[arg(long, value_name = "N")]
        attempt: Option<u32>,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Wait until a job has ended
    ///
    /// Exits with 1 unless it has succeeded.
    Wait {
        /// Name of the job
        name: JobName,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// End a job; its checkpoints stay
    Cancel {
        /// Name of the job
        name: JobName,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Copy the result of a job to this machine, where its tenant's regions and erasures no longer apply
    ///
    /// It reads the store with this machine's credentials.
    Fetch {
        /// Name of the job
        name: JobName,
        /// A directory that does not exist yet, or is empty [default: the name of the job]
        directory: Option<PathBuf>,
        /// Copy its latest checkpoint instead
        #[arg(long)]
        checkpoint: bool,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Remove a job that has ended, with its input, checkpoints, logs and result
    Remove {
        /// Name of the job
        name: JobName,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        at: ClusterOptions,
    },
}

impl Job {
    pub async fn run(self) -> anyhow::Result<ExitCode> {
        match self {
            Self::Run(run) => run.run().await?,
            Self::List { at } => COLUMNS.list(&gpu_job::list(&at.connect().await?).await?, &at)?,
            Self::Show { name, at } => {
                let row = gpu_job::get(&at.connect().await?, &name).await?;
                at.output.print(&row, || render(&row))?;
            }
            Self::Logs { name, attempt, at } => logs(&name, attempt, &at).await?,
            Self::Wait { name, at } => return run::wait(&name, &at).await,
            Self::Cancel { name, at } => {
                let cluster = at.connect().await?;
                cancel(&cluster, &name).await?;
                at.output.print(&gpu_job::get(&cluster, &name).await?, String::new)?;
            }
            Self::Fetch { name, directory, checkpoint, at } => {
                let cluster = at.connect().await?;
                let row = gpu_job::get(&cluster, &name).await?;
                let directory = directory.unwrap_or_else(|| name.as_str().into());
                files::fetch(&cluster, &row, checkpoint, &directory).await?;
                say!("copied it to {}", directory.display());
                at.output.print(&row, String::new)?;
            }
            Self::Remove { name, yes, at } => remove(name, yes, &at).await?,
        }
        Ok(ExitCode::SUCCESS)
    }
}

async fn logs(name: &JobName, attempt: Option<u32>, at: &ClusterOptions) -> anyhow::Result<()> {
    let cluster = at.connect().await?;
    let job = gpu_job::get(&cluster, name).await?.job;
    let text = gpu_job::log(&cluster, &job, attempt).await?;
    if text.is_empty() {
        say!("note: its store has no output yet");
    }
    if at.output.json {
        stdout::print_json(&serde_json::json!({"text": text}))?;
    } else {
        // A progress bar writes its line again and again. A tenant's text must not control the terminal.
        let line = |line: &str| {
            printable(&line.rsplit('\r').find(|it| !it.is_empty()).unwrap_or_default().replace('\t', "    "))
                + "\n"
        };
        stdout::print(&String::from_iter(text.lines().map(line)))?;
    }
    Ok(())
}

/// The planner may begin an attempt at the same moment.
async fn cancel(cluster: &Cluster, name: &JobName) -> operator::Result<()> {
    for left in (0..CANCEL_TRIES).rev() {
        let plan = gpu_job::plan_cancel(cluster, name).await?;
        match change::set(cluster, &plan, format!("job/{name}")).await {
            Err(Error::Rejected(faults))
                if left > 0 && faults.iter().any(|it| matches!(it.reason, Reason::Stale { .. })) => {}
            other => return other.map(drop),
        }
    }
    Ok(())
}

async fn remove(name: JobName, yes: bool, at: &ClusterOptions) -> anyhow::Result<()> {
    let cluster = at.connect().await?;
    let id = ResourceId::GpuJob(name.clone());
    let (job, plan) = match gpu_job::plan_remove(&cluster, &name).await {
        Err(gone @ Error::NotFound(_)) => return change::removed_before(at, &cluster, gone, id).await,
        other => other?,
    };
    if !confirm("Remove it, and erase its checkpoints and its result?", yes)? {
        return Ok(());
    }
    gpu_job::erase(&cluster, &job).await?;
    change::remove(at, &cluster, &plan, id, true).await
}

const COLUMNS: Columns<Row, 7> = Columns {
    noun: "job",
    head: ["JOB", "STATE", "REGION", "GPUS", "CHECKPOINT", "PREEMPTIONS", "DETAIL"],
    cells,
};

fn cells(Row { job, state, detail, problem }: &Row) -> [String; 7] {
    [
        job.name.to_string(),
        state.to_string(),
        job.region().to_string(),
        job.gpus().to_string(),
        or_dash(job.tally.checkpoint),
        job.tally.preemptions.to_string(),
        printable(if detail.is_empty() { problem } else { detail }),
    ]
}

fn render(Row { job, state, detail, problem }: &Row) -> String {
    let GpuJob { tally, needs, .. } = job;
    let hours = |ms| format!("{:.2}", ms as f64 / MS_AN_HOUR as f64);
    let nodes = Vec::from_iter(job.nodes.iter().map(ToString::to_string)).join(", ");
    let lines = [
        ("JOB", job.name.to_string()),
        ("STATE", state.to_string()),
        ("DETAIL", printable(&[detail.as_str(), problem].join("\n"))),
        ("COMMAND", printable(&format!("{} {}", job.program, job.args.join(" ")))),
        ("MODEL", or_dash(job.base.as_ref().map(|base| format!("{} {}", base.model, base.version.short())))),
        ("TENANT", or_dash(job.owner.as_ref().map(|owner| &owner.tenant))),
        ("EXPORT", or_dash(job.export.as_ref())),
        ("REGION", job.region().to_string()),
        (
            "GPUS",
            if needs.nodes > 1 {
                format!("{} on each of {} nodes", needs.gpus, needs.nodes)
            } else {
                needs.gpus.to_string()
            },
        ),
        ("NODES", or_dash(Some(nodes).filter(|it| !it.is_empty()))),
        ("CREATED", moment::shown(job.id.created())),
        ("ENDED", or_dash(job.end.as_ref().map(|end| moment::shown(end.unix_ms)))),
        ("ATTEMPTS", job.attempt.to_string()),
        ("PREEMPTIONS", tally.preemptions.to_string()),
        ("CHECKPOINT", or_dash(tally.checkpoint)),
        ("GPU HOURS", format!("{} kept, {} lost", hours(tally.kept_gpu_ms), hours(tally.lost_gpu_ms))),
    ];
    record(lines.each_ref().map(|(name, _)| *name), lines.map(|(_, value)| value))
}

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

const CANCEL_TRIES: u32 = 5;
