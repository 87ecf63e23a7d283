//! `rhumb job run` and `wait`.

use super::files;
use crate::commands::deployment::options::pair;
use crate::commands::{ClusterOptions, change};
use anyhow::Context;
use clap::Args;
use operator::gpu_job::{self, NewJob, Row};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use terminal::say;
use terminal::table::printable;
use types::intent::{ExportName, GpuJob, Needs};
use types::jobs::JobState;
use types::{JobName, ModelName, Money, ProgramName, RegionName, TenantName};

#[derive(Debug, Args)]
pub struct Run {
    /// Name of the job
    name: JobName,
    /// An entry of the agents' `programs`
    #[arg(long, value_name = "NAME")]
    program: ProgramName,
    /// The model whose files become {files}
    #[arg(long, value_name = "NAME")]
    model: Option<ModelName>,
    /// A version of that model [default: the deployed one]
    #[arg(long, value_name = "VERSION", requires = "model")]
    version: Option<String>,
    /// What becomes {input}: an export of transcripts, or a directory, which is copied to the region's store
    #[arg(long, value_name = "DIR|EXPORT")]
    input: Option<PathBuf>,
    /// Keep it in this tenant's regions, and erase its files with the tenant [default: that of its export]
    #[arg(long, value_name = "NAME")]
    tenant: Option<TenantName>,
    /// Where it runs [default: the region of its export, or the only one]
    #[arg(long, value_name = "NAME")]
    region: Option<RegionName>,
    /// The file that its program writes last into {output}/checkpoint-N
    #[arg(long, value_name = "FILE", default_value = GpuJob::COMPLETE_WHEN)]
    complete_when: String,
    /// Price of one GPU for an hour, for the costs in `rhumb usage`
    #[arg(long, value_name = "AMOUNT", default_value = "0")]
    price: Money,
    /// GPUs on each node
    #[arg(long, value_name = "N", default_value_t = 1, allow_negative_numbers = true, help_heading = NEEDS)]
    gpus: u16,
    /// A word of the GPU's name, such as H100
    #[arg(long, value_name = "TYPE", help_heading = NEEDS)]
    gpu_type: Option<String>,
    /// Host memory; it is killed if it takes more [default: no limit]
    #[arg(long, value_name = "GIB", allow_negative_numbers = true, help_heading = NEEDS)]
    memory_gib: Option<u32>,
    /// Nodes in one zone, which start and stop together
    #[arg(long, value_name = "N", default_value_t = 1, allow_negative_numbers = true, help_heading = NEEDS)]
    nodes: u16,
    /// A label that nodes must have; can be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = pair, help_heading = NEEDS)]
    label: Vec<(String, String)>,
    /// Arguments, after those in `programs`
    #[arg(last = true, value_name = "ARG")]
    args: Vec<String>,
    #[command(flatten)]
    at: ClusterOptions,
}

impl Run {
    pub(super) async fn run(self) -> anyhow::Result<()> {
        let Self { name, program, model, version, input, tenant, region, price, args, at, .. } = self;
        let export =
            input.as_ref().and_then(|it| it.to_str()).filter(|it| it.starts_with(ExportName::SCHEME));
        let export = export.map(str::parse).transpose()?;
        let input = input.filter(|_| export.is_none()).map(files::Input::read).transpose()?;
        let needs = Needs {
            gpus: self.gpus,
            gpu_type: self.gpu_type,
            memory_gib: self.memory_gib.unwrap_or(0),
            nodes: self.nodes,
            labels: self.label.into_iter().collect(),
            ..Needs::default()
        };
        let complete_when = Some(self.complete_when);
        let new = NewJob {
            name,
            program,
            args,
            needs,
            model,
            version,
            region,
            tenant,
            export,
            complete_when,
            price,
        };
        let cluster = at.connect().await?;
        let job = gpu_job::prepare(&cluster, new, input.is_some()).await?;
        if let Some(input) = input
            && let Err(error) = input.upload(&job).await
        {
            gpu_job::erase(&cluster, &job).await?;
            return Err(error).with_context(|| format!("cannot copy its input to {}", job.store));
        }
        let revision = match change::write(&cluster, &gpu_job::plan_run(&job)).await {
            Err(rejected @ (operator::Error::Rejected(_) | operator::Error::AwaitsApproval { .. })) => {
                gpu_job::erase(&cluster, &job).await.and(Err(rejected))
            }
            other => other,
        };
        say!("created job/{0} at revision {1}; `rhumb job show {0}` says how far it is", job.name, revision?);
        at.output.print(&Row::new(&job, &[]), String::new)
    }
}

pub(super) async fn wait(name: &JobName, at: &ClusterOptions) -> anyhow::Result<ExitCode> {
    let cluster = at.connect().await?;
    let mut said = String::new();
    loop {
        let row = match gpu_job::get(&cluster, name).await {
            // The job goes on without voters.
            Err(operator::Error::Unavailable { .. }) => {
                if std::mem::replace(&mut said, NO_VOTER.to_owned()) != NO_VOTER {
                    say!("{NO_VOTER}");
                }
                tokio::time::sleep(POLL_EVERY).await;
                continue;
            }
            other => other?,
        };
        let checkpoint = row.job.tally.checkpoint.filter(|_| row.state == JobState::Running);
        let detail =
            checkpoint.map_or_else(|| printable(&row.detail), |number| format!("checkpoint {number}"));
        let now = if detail.is_empty() { row.state.to_string() } else { format!("{}: {detail}", row.state) };
        if now != said {
            say!("{now}");
            said = now;
        }
        if row.job.end.is_some() {
            at.output.print(&row, String::new)?;
            return Ok(if row.state == JobState::Succeeded { ExitCode::SUCCESS } else { ExitCode::FAILURE });
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

const NO_VOTER: &str = "unknown: no voter responds";
const NEEDS: &str = "What it needs";
const POLL_EVERY: Duration = Duration::from_secs(1);

pub(super) const EXAMPLES: &str = "\
Examples:
  rhumb job run otter --program trl --model qwen --region eu-west --input ./data -- \\
    --model_name_or_path {files} --dataset_name {input} --output_dir {output} --use_peft \\
    --resume_from_checkpoint={checkpoint}";
