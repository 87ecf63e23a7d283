//! The command line: all commands, with their options and help.

mod help;

use crate::check::Findings;
use crate::commands;
use crate::commands::context::ContextOptions;
use crate::destination::DestinationOptions;
use crate::runtime::block_on;
use crate::version::VERSION;
use crate::{check, config, doctor, explain, host, model, requirements, role};
use clap::builder::RangedU64ValueParser;
use clap::{Args, CommandFactory, Parser, Subcommand, ValueEnum};
use engine::{PREFILL_CHUNK_MAX, QUEUE_MAX, SLOTS_MAX, THREADS_MAX};
use identity::Role;
use models::Found;
use sandbox::layout::{self, Instance};
use sandbox::link::Links;
use sandbox::logs::Writer;
use sandbox::{Data, known_region};
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use terminal::options::Output;
use terminal::say::{without_long_words, without_secrets};
use terminal::{duration, say, stdout};
use types::{ModelName, ModelVersion, NodeName, RegionName, ReplicaId};

/// One OpenAI-compatible endpoint in front of LLM engines in many regions.
///
/// Start with `rhumb up`: it runs a whole system on this machine and prints a request to try. On servers, start with
/// `rhumb init`. Every command has its own `--help`.
#[derive(Debug, Parser)]
#[command(version = VERSION, max_term_width = 100, help_template = help::template())]
pub struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Start a whole multi-region system on this machine
    Up(sandbox::up::Options),
    /// Stop the sandbox
    Down(Data),
    /// Show the health of the sandbox or of a cluster
    ///
    /// Exits with 1 unless everything is healthy.
    Status(commands::status::Status),
    /// Print a link to the web console
    ///
    /// For a cluster, the link signs you in with your own name and level.
    Console(commands::live_view::Console),
    /// Show the live state of each region, until Ctrl-C
    ///
    /// A terminal shows a table that updates in place; a pipe gets lines of text. FAILED counts requests that were
    /// rejected or cut off since the command started.
    Top(commands::live_view::Top),
    /// Show past requests, faults and changes
    ///
    /// Covers the last hour, unless options say otherwise.
    History(commands::history::History),
    /// List the ports, rights, packages and sizes that features need
    ///
    /// With default ports and settings. The role `operator` is the host on which you run commands. A port from `engines`
    /// must be open between the agents of a region, and to nobody else.
    Requirements(requirements::Requirements),
    /// Create a cluster, with this host as its first
    ///
    /// Prints the commands for the next hosts.
    Init(Box<host::init::Init>),
    /// Print the command that joins another host to the cluster
    Invite(commands::invite::Invite),
    /// Join this host to a cluster, and start its roles
    Join(host::join::Join),
    /// Remove this host from its cluster, and delete its files
    Leave(host::leave::Leave),
    /// Get an operator's credentials for a cluster
    Login(commands::login::Login),
    /// Find problems on this host and in the cluster, with their fixes
    ///
    /// Exits with 1 if there is a fault.
    Doctor(doctor::Doctor),
    /// Install another version, one host at a time
    ///
    /// A host rolls back if its roles do not become ready.
    Upgrade(commands::upgrade::Upgrade),
    /// Print the log of a role
    ///
    /// The whole log in the sandbox; the last lines in a cluster.
    Logs {
        /// `voter` and `agent` work too; `engine` prints the logs of all engines in the region
        role: RoleName,
        /// Region of the role
        region: RegionName,
        /// Only this host of a cluster
        #[arg(long, value_name = "NAME")]
        host: Option<NodeName>,
        /// Keep printing new lines until Ctrl-C
        #[arg(long, short)]
        follow: bool,
        #[command(flatten)]
        at: ContextOptions,
    },
    /// Watch the sandbox, restart processes, break network links
    #[command(subcommand)]
    Sandbox(Sandbox),
    Load {
        #[command(flatten)]
        destination: Box<DestinationOptions>,
        // Last, so that its description is that of the command.
        #[command(flatten)]
        load: Box<load::Load>,
    },
    /// Break things on purpose, and check that the promises hold
    #[command(subcommand)]
    Drill(runner::cli::Command),
    /// Create, change, list and remove tenants and their limits
    #[command(subcommand)]
    Tenant(commands::tenant::Tenant),
    /// Create, change, list and revoke API keys
    #[command(subcommand)]
    Key(commands::key::Key),
    /// Accept the JWTs of an identity provider as API keys
    #[command(subcommand)]
    Issuer(commands::issuer::Issuer),
    /// List, show and cancel the batches of tenants
    #[command(subcommand)]
    Batch(commands::batch::Batch),
    /// List stores, and adopt or erase hidden data
    #[command(subcommand)]
    Store(commands::store::Store),
    /// Empty the response cache of a tenant
    #[command(subcommand)]
    Cache(commands::cache::Cache),
    /// Check and mask prompts and responses, with rules and models
    #[command(subcommand)]
    Guard(commands::guard::Guard),
    /// Register models and their versions, and set prices
    #[command(subcommand)]
    Model(commands::model::Model),
    /// Add, list and remove the LoRA adapters of tenants
    #[command(subcommand)]
    Adapter(commands::adapter::Adapter),
    /// List and lift what is suspended for crashing engines
    #[command(subcommand)]
    Suspension(commands::suspension::Suspension),
    /// Deploy models to regions, and set how they scale
    #[command(subcommand)]
    Deployment(commands::deployment::Deployment),
    /// Ship a new version region by region, judged on evidence
    #[command(subcommand)]
    Rollout(commands::rollout::Rollout),
    /// Keep traffic on other versions: A/B tests, pins, shadows
    #[command(subcommand)]
    Split(commands::split::Split),
    /// Stop rollouts and scale-down during an incident
    ///
    /// Rollbacks and scale-up still happen.
    Freeze(commands::freeze::Freeze),
    /// End a freeze before it expires
    Unfreeze(commands::ClusterOptions),
    /// Show used and free GPUs by region and type
    Capacity(commands::ClusterOptions),
    /// Show whether the other regions would carry a lost one's load
    ///
    /// Each residency class is judged alone. Exits with 1 unless all would be served.
    Headroom(commands::fleet::Headroom),
    /// Explain the number of replicas of each scaled model
    #[command(subcommand)]
    Plan(commands::fleet::Plan),
    /// List and drain regions, and set their guards and stores
    #[command(subcommand)]
    Region(commands::region::Region),
    /// Set up the one name that clients use, and steer it
    #[command(subcommand)]
    Domain(commands::domain::Domain),
    /// Sign a domain's zone, and replace its key
    #[command(subcommand)]
    Dnssec(commands::dnssec::Dnssec),
    /// Add, list and remove the certificates that clients see
    #[command(subcommand)]
    Tls(commands::tls::Tls),
    /// Explain where name servers send a client
    #[command(subcommand)]
    Geo(commands::geo::Geo),
    /// List, remove and readmit hosts
    #[command(subcommand)]
    Host(commands::hosts::Host),
    /// List and withdraw the invitations of hosts and operators
    #[command(subcommand)]
    Token(commands::invite::Tokens),
    /// Create, list and revoke tokens for the admin API
    #[command(subcommand)]
    ApiToken(commands::api_token::ApiToken),
    /// Invite, list and remove operators, and set their levels
    #[command(subcommand)]
    Operator(commands::operators::Operators),
    /// Require and give the approval of a second operator
    #[command(subcommand)]
    Approval(commands::approval::Approval),
    /// Show, export and verify who changed what
    #[command(subcommand)]
    Audit(commands::audit::Audit),
    /// Revoke certificates, replace the CA
    #[command(subcommand)]
    Certificate(commands::certificate::Certificate),
    /// Raise the cluster version, confirm a restore
    #[command(subcommand)]
    Cluster(commands::cluster_version::Cluster),
    /// Add, replace, list and remove voters
    #[command(subcommand)]
    Member(commands::member::Member),
    /// Take an encrypted backup of all resources, usage and the CA
    Backup(commands::backup::Backup),
    /// Rebuild the control plane from a backup, or from its last voter
    ///
    /// Writes the files of the new voters. The cluster keeps its name and certificates. Edges and agents follow it
    /// after `rhumb cluster confirm-restore`.
    Restore(Box<commands::restore::Restore>),
    /// Add a server such as vLLM; list, remove and drain nodes
    #[command(subcommand)]
    Node(commands::node::Node),
    /// Show usage and costs
    ///
    /// Shows the current month (UTC) by model unless options say otherwise. The latest seconds are missing, or more if
    /// edges cannot reach the control plane.
    Usage(Box<commands::usage::Usage>),
    /// Apply a file of resources: show the changes, then ask
    Apply(commands::apply::Apply),
    /// Print resources as a file, to edit and apply
    Get(commands::get::Get),
    /// Explain where an edge would send a request
    #[command(subcommand)]
    Route(explain::Route),
    /// List requests, and explain what happened to one
    #[command(subcommand)]
    Request(explain::Request),
    /// Run a voter of the control plane
    ControlPlane(Config),
    /// Run an edge: the proxy that clients connect to
    Edge(Config),
    /// Run a region agent: it manages the engines of one node
    RegionAgent(Config),
    /// Run a name server: it leads clients to the nearest edges
    Dns(Config),
    /// Run an engine: one model behind an OpenAI-compatible API
    Engine(Engine),
    /// Print a commented configuration file for a production host
    ///
    /// rhumb config edge --region eu-west --name e1 \
    ///   --member 1:us-east/c1=10.0.0.4:7001 --member 2:eu-west/c1=10.1.0.4:7001 \
    ///   --member 3:ap-south/c1=10.2.0.4:7001 > edge.toml
    #[command(subcommand, verbatim_doc_comment)]
    Config(config::Config),
    /// Check a configuration file and everything it refers to
    Check {
        #[command(flatten)]
        config: Config,
        /// The role that the file configures
        #[arg(long, value_name = "ROLE")]
        role: ConfiguredRole,
        /// Instead, check that the role runs and is ready
        #[arg(long)]
        ready: bool,
    },
    /// Run the self-test of one GPU; region agents and `doctor` do this in a child process
    #[command(hide = true)]
    GpuTest {
        /// As `nvidia-smi -L` shows it
        uuid: String,
    },
    /// What the pods of the Helm chart run
    #[command(hide = true, subcommand)]
    Pod(host::pod::Pod),
    /// Print a completion script for a shell
    ///
    /// For bash: `source <(rhumb completion bash)`
    Completion {
        /// Shell to write the script for
        shell: clap_complete::Shell,
    },
}

#[derive(Debug, Subcommand)]
enum Sandbox {
    /// List all processes: voters, edges, region agents, engines and the name server
    Ps {
        #[command(flatten)]
        data: Data,
        #[command(flatten)]
        output: Output,
    },
    /// Restart a dead role, and wait until it is ready
    Start {
        /// Role to restart
        role: RoleName,
        /// Region of the sandbox
        region: RegionName,
        #[command(flatten)]
        data: Data,
    },
    /// Show the live state of the sandbox, until Ctrl-C
    ///
    /// The same as `rhumb top` for a sandbox.
    Watch {
        /// Time between updates
        #[arg(long, value_name = "TIME", default_value = "1s", value_parser = sandbox::view::watch::interval)]
        interval: Duration,
        #[command(flatten)]
        data: Data,
        #[command(flatten)]
        output: Output,
    },
    /// Show the links between regions, or break and heal them
    ///
    /// Without options, shows all links. With options, the named links get exactly these faults, in both directions;
    /// faults that are not given are removed.
    Link {
        #[command(flatten)]
        link: Links,
        #[command(flatten)]
        data: Data,
        #[command(flatten)]
        output: Output,
    },
}

#[derive(Debug, Args)]
struct Config {
    /// The role's TOML file
    #[arg(long = "config", value_name = "FILE")]
    path: PathBuf,
}

#[derive(Debug, Args)]
struct Engine {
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

#[derive(Debug, Clone, Copy, ValueEnum)]
enum RoleName {
    #[value(alias = "voter")]
    ControlPlane,
    Edge,
    #[value(alias = "agent")]
    RegionAgent,
    Dns,
    Engine,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum ConfiguredRole {
    ControlPlane,
    Edge,
    RegionAgent,
    Dns,
}

/// Also for a command line that cannot be parsed.
pub fn wants_json() -> bool {
    std::env::args_os().take_while(|word| word != "--").any(|word| word == "--json")
}

impl Cli {
    /// Reads the command line, or exits with the reason.
    pub fn read() -> Self {
        Self::try_parse().unwrap_or_else(|error| {
            let text = error.render().to_string();
            let shown = without_long_words(&without_secrets(&text));
            if error.use_stderr() && wants_json() {
                let first = shown.split("\n\n").next().unwrap_or_default().trim_start_matches("error: ");
                terminal::failure::print_json(first, &[], terminal::failure::WRONG_USAGE);
            }
            // The usual way has colours, but repeats everything.
            if shown == text {
                error.exit();
            }
            say!("{}", shown.trim_end());
            std::process::exit(error.exit_code())
        })
    }

    pub fn run(self) -> anyhow::Result<ExitCode> {
        match self.command {
            Command::Up(options) => sandbox::up::run(&options, &crate::built_in_drills::DRILLS)?,
            Command::Down(data) => sandbox::down::run(&data.paths()?)?,
            Command::Status(status) => return block_on(status.run()),
            Command::Console(console) => block_on(console.run())?,
            Command::Top(top) => top.run()?,
            Command::History(history) => block_on(history.run())?,
            Command::Requirements(requirements) => requirements.run()?,
            Command::Init(init) => init.run()?,
            Command::Invite(invite) => block_on(invite.run())?,
            Command::Join(join) => join.run()?,
            Command::Leave(leave) => block_on(leave.run())?,
            Command::Pod(pod) => pod.run()?,
            Command::Login(login) => block_on(login.run())?,
            Command::Doctor(doctor) => return doctor.run(),
            Command::Upgrade(upgrade) => block_on(upgrade.run())?,
            Command::Host(host) => block_on(host.run())?,
            Command::Token(token) => block_on(token.run())?,
            Command::ApiToken(token) => block_on(token.run())?,
            Command::Operator(operator) => block_on(operator.run())?,
            Command::Approval(approval) => block_on(approval.run())?,
            Command::Audit(audit) => block_on(audit.run())?,
            Command::Certificate(certificate) => block_on(certificate.run())?,
            Command::Logs { role, region, host, follow, at } => match at.named() {
                Some(file) => {
                    let role = role.started_by_up().map(layout::Role::identity);
                    block_on(commands::logs::show(&file, role, &region, host.as_ref(), follow))?;
                }
                None => {
                    let paths = at.sandbox()?;
                    sandbox::logs::show(&paths, role.writer(), &known_region(&paths, region)?, follow)?;
                }
            },
            Command::Sandbox(Sandbox::Ps { data, output }) => sandbox::ps::run(&data.paths()?, &output)?,
            Command::Sandbox(Sandbox::Start { role, region, data }) => start(role, region, &data)?,
            Command::Sandbox(Sandbox::Watch { interval, data, output }) => {
                sandbox::view::watch::run(&data.paths()?, interval, output.json)?;
            }
            Command::Sandbox(Sandbox::Link { link, data, output }) => {
                link.run(&data.paths()?, &output)?;
            }
            Command::Load { destination, load } => return load.run(destination.resolve()?),
            Command::Drill(drill) => return drill.run(),
            Command::Issuer(issuer) => block_on(issuer.run())?,
            Command::Batch(batch) => block_on(batch.run())?,
            Command::Store(store) => block_on(store.run())?,
            Command::Cache(cache) => block_on(cache.run())?,
            Command::Guard(guard) => block_on(guard.run())?,
            Command::Tenant(tenant) => block_on(tenant.run())?,
            Command::Key(key) => block_on(key.run())?,
            Command::Model(model) => block_on(model.run())?,
            Command::Adapter(adapter) => block_on(adapter.run())?,
            Command::Suspension(suspension) => block_on(suspension.run())?,
            Command::Deployment(deployment) => block_on(deployment.run())?,
            Command::Rollout(rollout) => return block_on(rollout.run()),
            Command::Split(split) => block_on(split.run())?,
            Command::Freeze(freeze) => block_on(freeze.run())?,
            Command::Unfreeze(at) => block_on(commands::freeze::lift(&at))?,
            Command::Capacity(at) => block_on(commands::fleet::capacity(&at))?,
            Command::Headroom(headroom) => return block_on(headroom.run()),
            Command::Plan(plan) => block_on(plan.run())?,
            Command::GpuTest { uuid } => gpu::self_test(&uuid)?,
            Command::Region(region) => block_on(region.run())?,
            Command::Domain(domain) => return block_on(domain.run()),
            Command::Dnssec(dnssec) => block_on(dnssec.run())?,
            Command::Tls(tls) => block_on(tls.run())?,
            Command::Geo(geo) => block_on(geo.run())?,
            Command::Cluster(cluster) => block_on(cluster.run())?,
            Command::Member(member) => block_on(member.run())?,
            Command::Backup(backup) => backup.run()?,
            Command::Restore(restore) => restore.run()?,
            Command::Route(route) => block_on(route.run())?,
            Command::Request(request) => block_on(request.run())?,
            Command::Node(node) => block_on(node.run())?,
            Command::Usage(usage) => return block_on(usage.run()),
            Command::Apply(apply) => block_on(apply.run())?,
            Command::Get(get) => block_on(get.run())?,
            Command::ControlPlane(config) => role::control_plane(&config.path)?,
            Command::Edge(config) => role::edge(&config.path)?,
            Command::RegionAgent(config) => role::region_agent(&config.path)?,
            Command::Dns(config) => role::dns(&config.path)?,
            Command::Engine(engine) => role::engine(block_on(engine.config())?)?,
            Command::Config(config) => config.run()?,
            Command::Check { config, role, ready: true } => {
                block_on(check::ready(&config.path, role.into()))?;
            }
            Command::Check { config, role, ready: false } => return check(&config, role),
            Command::Completion { shell } => {
                let mut script = Vec::new();
                clap_complete::generate(shell, &mut Self::command(), "rhumb", &mut script);
                stdout::print(&String::from_utf8_lossy(&script))?;
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn start(role: RoleName, region: RegionName, data: &Data) -> anyhow::Result<()> {
    let paths = data.paths()?;
    let region = known_region(&paths, region)?;
    match role.started_by_up() {
        Some(role) => sandbox::start::run(&paths, &Instance { region, role }),
        None => {
            say!("region agents restart their engines automatically; see `rhumb sandbox ps`");
            Ok(())
        }
    }
}

fn check(config: &Config, role: ConfiguredRole) -> anyhow::Result<ExitCode> {
    let Findings { problems, warnings } = check::role(&config.path, role.into());
    let file = config.path.display();
    for warning in warnings {
        say!("warning: {warning}");
    }
    if problems.is_empty() {
        stdout::print(&format!("{file}: valid\n"))?;
        return Ok(ExitCode::SUCCESS);
    }
    for problem in problems {
        say!("error: {problem}");
    }
    Ok(ExitCode::FAILURE)
}

impl Engine {
    async fn config(self) -> anyhow::Result<engine::Config> {
        let Found { directory, manifest, name, .. } = model::find(&self.model).await?;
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
            ConfiguredRole::ControlPlane => Self::ControlPlane,
            ConfiguredRole::Edge => Self::Edge,
            ConfiguredRole::RegionAgent => Self::RegionAgent,
            ConfiguredRole::Dns => Self::Dns,
        }
    }
}

impl RoleName {
    fn started_by_up(self) -> Option<layout::Role> {
        match self {
            Self::ControlPlane => Some(layout::Role::ControlPlane),
            Self::Edge => Some(layout::Role::Edge),
            Self::RegionAgent => Some(layout::Role::RegionAgent),
            Self::Dns => Some(layout::Role::Dns),
            Self::Engine => None,
        }
    }

    fn writer(self) -> Writer {
        self.started_by_up().map_or(Writer::Engines, Writer::Role)
    }
}

#[cfg(test)]
mod documentation;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_well_formed() {
        Cli::command().debug_assert();
    }

    #[test]
    fn whatever_can_be_removed_can_be_deleted() {
        for noun in Cli::command().get_subcommands() {
            let has = |verb| noun.find_subcommand(verb).is_some();
            let takes_away = ["remove", "delete", "revoke", "withdraw"].into_iter().any(has);
            assert_eq!([has("remove"), has("delete")], [takes_away; 2], "{}", noun.get_name());
        }
    }

    #[test]
    fn an_agent_s_engine_command_is_understood() {
        let version = format!("sha256:{}", "01".repeat(32));
        let line = format!(
            "rhumb engine --model /m --listen 127.0.1.1:7500 --version {version} --replica us-east/n1/0-3 \
             --served-name tiny --slots 8 --threads 1 --kv-tokens 4096 --step-time 20ms"
        );
        let Command::Engine(engine) = Cli::try_parse_from(line.split(' ')).unwrap().command else {
            panic!("not an engine");
        };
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
            let line = format!("rhumb engine --model /m --listen 127.0.0.1:7500 {flag}");
            assert_eq!(Cli::try_parse_from(line.split(' ')).unwrap_err().exit_code(), 2, "{flag}");
        }
    }

    #[test]
    fn bad_regions_are_wrong_usage() {
        let rejected = |line: &str| Cli::try_parse_from(line.split(' ')).unwrap_err();
        let error = rejected("rhumb up --regions us-east,US");
        assert_eq!(error.exit_code(), 2);
        assert!(error.to_string().contains("must match"), "{error}");
        assert_eq!(rejected("rhumb logs edge us_east").exit_code(), 2);
        assert_eq!(rejected("rhumb up --subnet 256").exit_code(), 2);
    }
}
