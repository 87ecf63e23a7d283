//! The command line: which commands there are, and how a line is read.
//!
//! [`groups`] has the commands below other commands, [`verbs`] the verbs that all nouns share, [`released`] the
//! spellings of earlier releases, and [`help`] the first page.

mod groups;
mod guesses;
mod help;
mod released;
mod verbs;

use crate::commands::{self, logs, run};
use crate::runtime::block_on;
use crate::version::VERSION;
use crate::{doctor, host};
use clap::error::ErrorKind;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use std::ffi::OsString;
use std::process::ExitCode;
use terminal::say::{without_long_words, without_secrets};
use terminal::{say, stdout};

/// One OpenAI-compatible endpoint in front of LLM engines in many regions.
///
/// Start with `rhumb up`: it runs a whole system on this machine and prints a request to try. On servers, start with
/// `rhumb init`. Nouns share the verbs create, list, show, set and remove. Every command has its own `--help`.
#[derive(Debug, Parser)]
#[command(version = VERSION, max_term_width = 100, help_template = help::template())]
pub struct Cli {
    #[command(subcommand)]
    command: Spelling,
}

#[derive(Debug, Subcommand)]
enum Spelling {
    #[command(flatten)]
    Listed(Command),
    #[command(flatten)]
    Released(released::Released),
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Start a whole multi-region system on this machine
    Up(sandbox::up::Options),
    /// Stop the sandbox
    Down(commands::sandbox::Down),
    /// List and restart the sandbox's processes, break its network links
    #[command(subcommand)]
    Sandbox(commands::sandbox::Sandbox),
    /// Customers and teams, with their limits, budgets and cache
    #[command(subcommand)]
    Tenant(commands::tenant::Tenant),
    /// API keys of tenants
    #[command(subcommand)]
    Key(commands::key::Key),
    /// Identity providers whose JWTs work as API keys
    #[command(subcommand)]
    Issuer(commands::issuer::Issuer),
    /// MCP servers that edges call for models, such as a web search
    #[command(subcommand)]
    Tool(commands::tool::Tool),
    /// Rules and models that block or mask prompts and responses
    #[command(subcommand)]
    Guard(commands::guard::Guard),
    /// Batches that tenants have sent
    #[command(subcommand)]
    Batch(commands::batch::Batch),
    /// Chats that are kept for training: export or erase them
    #[command(subcommand)]
    Transcript(commands::transcript::Transcript),
    /// Your own programs on idle GPUs, such as training
    #[command(subcommand)]
    Job(commands::job::Job),
    /// Where tenants' files are kept; erase a tenant's data
    #[command(subcommand)]
    Store(commands::store::Store),
    /// Show tokens and costs, by tenant, key, user, model or day
    ///
    /// Shows the current month (UTC) by model unless options say otherwise. The latest seconds are missing, or more if
    /// edges cannot reach the control plane.
    Usage(Box<commands::usage::Usage>),
    /// Models: versions, prices, fallbacks, LoRA adapters, suspensions
    #[command(subcommand)]
    Model(groups::Model),
    /// Run a model on agents' GPUs; scale it, explain its replicas
    #[command(subcommand)]
    Deployment(commands::deployment::Deployment),
    /// Servers such as vLLM, and GPU hosts: add, drain, show capacity
    #[command(subcommand)]
    Node(commands::node::Node),
    /// Regions: drain one, show the headroom for losing one
    #[command(subcommand)]
    Region(groups::Region),
    /// Ship or undo a version; split traffic, freeze changes
    #[command(subcommand)]
    Rollout(groups::Rollout),
    /// Show what is healthy, once or with --watch
    ///
    /// Exits with 1 unless everything is healthy.
    Status(commands::status::Status),
    /// Find problems on this host and in the cluster, with their fixes
    ///
    /// Exits with 1 if there is a fault.
    Doctor(doctor::Doctor),
    /// Show past traffic, faults and changes
    ///
    /// Covers the last hour, unless options say otherwise.
    History(commands::history::History),
    /// Recent requests: list them, explain one, show a route
    #[command(subcommand)]
    Request(crate::explain::Request),
    /// Print the log of edges, voters, agents or engines
    ///
    /// The whole log in the sandbox; the last lines in a cluster.
    Logs(logs::Logs),
    /// Print a link to the web console
    ///
    /// For a cluster, the link signs you in with your own name and level.
    Console(commands::live_view::Console),
    /// Break things on purpose, or send load
    #[command(subcommand)]
    Drill(groups::Drill),
    /// Print resources as a file, to edit and apply
    Get(commands::get::Get),
    /// Apply a file of resources: show the changes, then ask
    Apply(commands::apply::Apply),
    /// Turn the configuration of LiteLLM into a file to apply
    #[command(subcommand)]
    Import(commands::import::Import),
    /// Create a cluster, with this host as its first
    ///
    /// Prints the commands for the next hosts.
    Init(Box<host::init::Init>),
    /// Join this host to a cluster, and start its roles
    Join(host::join::Join),
    /// Get an operator's credentials for a cluster
    Login(commands::login::Login),
    /// Hosts: invite, upgrade, leave, write and check their config
    #[command(subcommand)]
    Host(groups::Host),
    /// The control plane: voters, backup, restore, its CA
    #[command(subcommand)]
    Cluster(groups::Cluster),
    /// The name that clients use: DNS, TLS certificates, DNSSEC
    #[command(subcommand)]
    Domain(groups::Domain),
    /// Operators, API tokens, approvals and the audit log
    #[command(subcommand)]
    Access(groups::Access),
    /// Run one process: an edge, voter, agent, name server or engine
    #[command(subcommand)]
    Run(run::Run),
    /// Run the self-test of one GPU; region agents and `doctor` do this in a child process
    #[command(hide = true)]
    GpuTest {
        /// As `nvidia-smi -L` shows it
        uuid: String,
    },
    /// Run the program of a job, and leave none of its processes behind; region agents do this in a child process
    #[command(hide = true)]
    JobReaper {
        /// The most memory of all its processes; 0 for no limit
        #[arg(long, value_name = "GIB")]
        memory_gib: u32,
        /// The program
        program: OsString,
        /// Its arguments
        args: Vec<OsString>,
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

/// Also for a command line that cannot be parsed.
pub fn wants_json() -> bool {
    std::env::args_os().take_while(|word| word != "--").any(|word| word == "--json")
}

impl Cli {
    /// Reads the command line, or exits with the reason.
    pub fn read() -> Self {
        let words = Vec::from_iter(std::env::args_os());
        Self::from_words(&words).unwrap_or_else(|error| {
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
            Spelling::Listed(command) => command.run(),
            Spelling::Released(released) => released.into_listed().run(),
        }
    }

    /// All that can be typed.
    fn accepted() -> clap::Command {
        verbs::add_synonyms(Self::command())
    }

    /// Only the commands that help, messages and the manual name.
    fn listed() -> clap::Command {
        Command::augment_subcommands(clap::Command::new("rhumb").version(VERSION).subcommand_required(true))
    }

    fn from_words(words: &[OsString]) -> Result<Self, clap::Error> {
        let matches = Self::accepted().try_get_matches_from(words).or_else(|error| {
            if let Some(advice) = verbs::advice(words) {
                return Err(clap::Error::raw(error.kind(), advice));
            }
            if !matches!(error.kind(), ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand) {
                return Err(error);
            }
            Self::guessed(&with_attached_booleans(words)).unwrap_or(Err(error))
        })?;
        Self::from_arg_matches(&matches)
    }

    /// The first valid reading of a line. Otherwise the error of a reading that only lacks something, or has a bad value.
    fn guessed(words: &[OsString]) -> Option<Result<clap::ArgMatches, clap::Error>> {
        let mut root = Self::accepted();
        root.build();
        let words: Vec<&str> = words.iter().map(|word| word.to_str()).collect::<Option<_>>()?;
        let readings = guesses::readings(&root, &words);
        let results = readings.iter().map(|line| root.try_get_matches_from_mut(line));
        let is_helpful = |error: &clap::Error| {
            matches!(
                error.kind(),
                ErrorKind::MissingRequiredArgument | ErrorKind::ValueValidation | ErrorKind::DisplayHelp
            )
        };
        results.filter(|result| result.as_ref().err().is_none_or(is_helpful)).min_by_key(Result::is_err)
    }
}

impl Command {
    fn run(self) -> anyhow::Result<ExitCode> {
        match self {
            Self::Up(options) => sandbox::up::run(&options, &crate::built_in_drills::DRILLS)?,
            Self::Down(down) => down.run()?,
            Self::Sandbox(sandbox) => sandbox.run()?,
            Self::Tenant(tenant) => block_on(tenant.run())?,
            Self::Key(key) => block_on(key.run())?,
            Self::Issuer(issuer) => block_on(issuer.run())?,
            Self::Tool(tool) => block_on(tool.run())?,
            Self::Guard(guard) => block_on(guard.run())?,
            Self::Batch(batch) => block_on(batch.run())?,
            Self::Transcript(transcript) => block_on(transcript.run())?,
            Self::Job(job) => return block_on(job.run()),
            Self::Store(store) => block_on(store.run())?,
            Self::Usage(usage) => return block_on(usage.run()),
            Self::Model(model) => model.run()?,
            Self::Deployment(deployment) => block_on(deployment.run())?,
            Self::Node(node) => block_on(node.run())?,
            Self::Region(region) => return region.run(),
            Self::Rollout(rollout) => return rollout.run(),
            Self::Status(status) => return status.run(),
            Self::Doctor(doctor) => return doctor.run(),
            Self::History(history) => block_on(history.run())?,
            Self::Request(request) => block_on(request.run())?,
            Self::Logs(logs) => logs.run()?,
            Self::Console(console) => block_on(console.run())?,
            Self::Drill(drill) => return drill.run(),
            Self::Get(get) => block_on(get.run())?,
            Self::Apply(apply) => block_on(apply.run())?,
            Self::Import(import) => import.run()?,
            Self::Init(init) => init.run()?,
            Self::Join(join) => join.run()?,
            Self::Login(login) => block_on(login.run())?,
            Self::Host(host) => return host.run(),
            Self::Cluster(cluster) => cluster.run()?,
            Self::Domain(domain) => return domain.run(),
            Self::Access(access) => access.run()?,
            Self::Run(process) => process.run()?,
            Self::GpuTest { uuid } => gpu::self_test(&uuid)?,
            Self::JobReaper { memory_gib, program, args } => {
                region_agent::jobs::reaper::run(&program, &args, memory_gib)?;
            }
            Self::Pod(pod) => pod.run()?,
            Self::Completion { shell } => {
                let mut script = Vec::new();
                clap_complete::generate(shell, &mut Cli::listed(), "rhumb", &mut script);
                stdout::print(&String::from_utf8_lossy(&script))?;
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Turns `--fallbacks false` into `--fallbacks=false`. Such an option also stands alone, and then the next word may be a
/// name. So this reading is tried only after the first has failed.
fn with_attached_booleans(words: &[OsString]) -> Vec<OsString> {
    let mut attached: Vec<OsString> = Vec::new();
    let mut has_options = true;
    for word in words {
        has_options &= word != "--";
        let is_boolean = word == "true" || word == "false";
        let is_bare_option =
            |word: &OsString| word.to_str().is_some_and(|it| it.starts_with("--") && !it.contains('='));
        match attached.last_mut() {
            Some(option) if has_options && is_boolean && is_bare_option(option) => {
                option.push("=");
                option.push(word);
            }
            _ => attached.push(word.clone()),
        }
    }
    attached
}

#[cfg(test)]
mod documentation;

#[cfg(test)]
mod tests;
