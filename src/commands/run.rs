//! `rhumb run` and `rhumb host check`: one process of the system, by its file or its options.

use crate::check::{self, Findings};
use crate::runtime::block_on;
use crate::{model, role};
use clap::builder::RangedU64ValueParser;
use clap::{Args, Subcommand, ValueEnum};
use engine::{PREFILL_CHUNK_MAX, QUEUE_MAX, SLOTS_MAX, THREADS_MAX};
use identity::Role;
use models::{Found, Source, Wanted};
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use terminal::options::Output;
use terminal::{duration, say};
use types::{ModelName, ModelVersion, ReplicaId};

#[derive(Debug, Subcommand)]
pub enum Run {
    /// Run an edge: the proxy that clients connect to
    Edge(ConfigFile),
    /// Run a voter of the control plane
    #[command(alias = "control-plane")]
    Voter(ConfigFile),
    /// Run a region agent: it manages the engines of one node
    #[command(alias = "region-agent")]
    Agent(ConfigFile),
    /// Run a name server: it leads clients to the nearest edges
    Dns(ConfigFile),
    /// Run an engine: one model behind an OpenAI-compatible API
    Engine(Box<Engine>),
}

#[derive(Debug, Args)]
pub struct ConfigFile {
    /// The role's TOML file
    #[arg(long = "config", value_name = "FILE")]
    path: PathBuf,
}

#[derive(Debug, Args)]
pub struct Engine {
    /// A directory with the model's files, or OWNER/NAME[@REVISION] on Hugging Face
    #[arg(long, value_name = "MODEL")]
    model: PathBuf,
    /// Address to listen on
    #[arg(long, value_name = "ADDR")]
    listen: SocketAddr,
    /// Fail if the files are a different version
    #[arg(long, value_name = "sha256:HEX")]
    version: Option<ModelVersion>,
    /// Round the weights when loading them: half the memory and faster, as a version of its own [default: as
    /// `--version` says]
    #[arg(long, value_name = "TYPE")]
    quantize: Option<model::Quantize>,
    #[command(flatten)]
    settings: model::SettingOptions,
    /// Replica ID, set by the region agent
    #[arg(long, value_name = "ID")]
    replica: Option<ReplicaId>,
    /// Model name in the API [default: from Hugging Face, the manifest, or the directory]
    #[arg(long, value_name = "NAME")]
    served_name: Option<ModelName>,
    /// CPU threads [default: all cores]
    #[arg(long, value_name = "N", value_parser = number(1, THREADS_MAX))]
    threads: Option<usize>,
    /// Sequences to run concurrently
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = number(1, SLOTS_MAX))]
    slots: usize,
    /// Requests to queue while all slots are busy
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = number(0, QUEUE_MAX))]
    queue_max: usize,
    /// Size of the KV cache in tokens [default: a full context for each slot, within half of the available memory]
    #[arg(long, value_name = "N")]
    kv_tokens: Option<usize>,
    /// Most prompt tokens to compute in one step; fewer if they would take long
    #[arg(long, value_name = "N", default_value_t = 256, value_parser = number(1, PREFILL_CHUNK_MAX))]
    prefill_chunk: usize,
    /// Minimum time of one step, such as 20ms; 0 for full speed
    #[arg(long, value_name = "TIME", default_value = "0", value_parser = duration::parse)]
    step_time: Duration,
    /// Misbehave as a file in this directory says; drills use it
    #[arg(long, value_name = "DIR", hide = true)]
    faults: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub struct Check {
    #[command(flatten)]
    config: ConfigFile,
    /// The role that the file configures
    #[arg(long, value_name = "ROLE")]
    role: ConfiguredRole,
    /// Instead, check that the role runs and is ready
    #[arg(long)]
    ready: bool,
    #[command(flatten)]
    output: Output,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum ConfiguredRole {
    #[value(alias = "control-plane")]
    Voter,
    Edge,
    #[value(alias = "region-agent")]
    Agent,
    Dns,
}

impl Run {
    pub fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Edge(config) => role::edge(&config.path),
            Self::Voter(config) => role::control_plane(&config.path),
            Self::Agent(config) => role::region_agent(&config.path),
            Self::Dns(config) => role::dns(&config.path),
            Self::Engine(engine) if engine.version == Some(ModelVersion::SEARCH) => {
                let Engine { listen, replica, slots, .. } = *engine;
                role::search(search::Config { listen, replica, slots })
            }
            Self::Engine(engine) => role::engine(block_on(engine.config())?),
        }
    }
}

impl Check {
    pub fn run(self) -> anyhow::Result<ExitCode> {
        let Self { config: ConfigFile { path }, role, ready, output } = self;
        if ready {
            block_on(check::ready(&path, role.into()))?;
            output.print(&serde_json::json!({ "ready": true }), String::new)?;
            return Ok(ExitCode::SUCCESS);
        }
        let Findings { problems, warnings } = check::role(&path, role.into());
        for warning in &warnings {
            say!("warning: {warning}");
        }
        for problem in &problems {
            say!("error: {problem}");
        }
        let is_valid = problems.is_empty();
        let result = serde_json::json!({ "valid": is_valid, "problems": problems, "warnings": warnings });
        output.print(&result, || {
            if is_valid { format!("{}: valid\n", path.display()) } else { String::new() }
        })?;
        Ok(if is_valid { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}

impl Engine {
    async fn config(self) -> anyhow::Result<engine::Config> {
        let Found { directory, manifest, name, .. } =
            model::find(&Source::parse(&self.model)?, self.version.map_or(Wanted::Current, Wanted::Version))
                .await?;
        let manifest = manifest.with_settings(&directory, &self.settings.into())?;
        let cores = || {
            let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
            cores.min(THREADS_MAX)
        };
        let threads = NonZeroUsize::new(self.threads.unwrap_or_else(cores));
        let version = self.version.map(|it| it.to_string()).unwrap_or_default();
        let listen = match self.faults {
            Some(faults) => runner::misbehave::stand_before_engine(self.listen, version, faults)?,
            None => self.listen,
        };
        Ok(engine::Config {
            listen,
            model_dir: directory,
            version: self.version,
            replica: self.replica,
            served_name: self.served_name.unwrap_or(name),
            threads: threads.unwrap_or(NonZeroUsize::MIN),
            slots: self.slots,
            queue_max: self.queue_max,
            kv_tokens: self.kv_tokens,
            prefill_chunk: self.prefill_chunk,
            step_time: self.step_time,
            manifest: Some(manifest.quantized(self.quantize.map(Into::into))),
        })
    }
}

fn number(min: usize, max: usize) -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(min as u64..=max as u64)
}

impl From<ConfiguredRole> for Role {
    fn from(role: ConfiguredRole) -> Self {
        match role {
            ConfiguredRole::Voter => Self::ControlPlane,
            ConfiguredRole::Edge => Self::Edge,
            ConfiguredRole::Agent => Self::RegionAgent,
            ConfiguredRole::Dns => Self::Dns,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::parse;

    #[test]
    fn an_agent_s_engine_command_is_understood() {
        let version = format!("sha256:{}", "01".repeat(32));
        let line = format!(
            "--model /m --listen 127.0.1.1:7500 --version {version} --replica us-east/n1/0-3 \
             --served-name tiny --slots 8 --threads 1 --kv-tokens 4096 --step-time 20ms"
        );
        let engine: Engine = parse(&line).unwrap();
        assert_eq!(engine.step_time, Duration::from_millis(20));
        assert_eq!(engine.replica.unwrap().to_string(), "us-east/n1/0-3");
    }

    #[test]
    fn impossible_numbers_are_wrong_usage() {
        for flag in [
            "--slots 0",
            "--slots 4097",
            "--slots 18446744073709551615",
            "--threads 0",
            "--threads 100000",
            "--queue-max 65537",
            "--prefill-chunk 0",
            "--prefill-chunk 65537",
        ] {
            let line = format!("--model /m --listen 127.0.0.1:7500 {flag}");
            assert_eq!(parse::<Engine>(&line).unwrap_err().exit_code(), 2, "{flag}");
        }
    }
}
