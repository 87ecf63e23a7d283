//! The commands of `rhumb drill`.

use crate::files::{self, Named};
use crate::results::Results;
use crate::site::Site;
use crate::{host, injector, run, simulate};
use clap::{Args, Subcommand};
use serde_json::json;
use std::path::PathBuf;
use std::process::ExitCode;
use terminal::options::Output;
use terminal::stdout;
use terminal::table::table;
use types::{ModelName, RegionName};

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the built-in drills
    List(Output),
    /// Print a drill's file, to read it or to start your own
    Show {
        /// Name of a built-in drill, or a file
        drill: String,
        #[command(flatten)]
        output: Output,
    },
    /// Run drills with real processes, each in a new sandbox unless you name a target
    ///
    /// Exits with 0 if all passed, 1 if one failed, 3 if it was aborted, 4 if a fault had no effect, 5 if this host
    /// cannot make a fault, and 6 if a fault was not reverted. Ctrl-C reverts all faults.
    Run(Box<Run>),
    /// Run drills in the simulator, with many seeds
    Simulate(simulate::Options),
    /// Print the JSON Schema of drill files, for editors
    Schema,
    /// Make one fault, and revert it; `run` starts this
    #[command(hide = true)]
    Inject,
    /// The same on a host of a cluster; rhumb-fault@.service starts this
    #[command(hide = true)]
    Host { fault: u64 },
    /// Ask the voters about a fault; `host` starts this
    #[command(hide = true)]
    Follow,
}

#[derive(Debug, Args)]
pub struct Run {
    /// Names of built-in drills, files, `incidents` or `all`
    #[arg(required = true, value_name = "DRILL")]
    pub(crate) drills: Vec<String>,
    /// Use the running sandbox in this directory
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Use the real cluster of this context file; RHUMB_CONTEXT and the saved context never count
    #[arg(long, value_name = "FILE", conflicts_with_all = ["data", "sabotage"], requires = "model", help_heading = CLUSTER)]
    pub(crate) context: Option<PathBuf>,
    /// Allow faults in several regions at once, or at a majority of voters, if the hosts do
    #[arg(long, requires = "context", help_heading = CLUSTER)]
    pub(crate) wide: bool,
    /// Send the load to this base URL [default: to each edge, at the address of its host]
    #[arg(long, value_name = "URL", requires = "context", help_heading = CLUSTER)]
    pub(crate) url: Option<String>,
    /// PEM file of CAs to trust for the load, besides this host's [default: the cluster's own]
    #[arg(long, value_name = "FILE", requires = "context", help_heading = CLUSTER)]
    pub(crate) cacert: Option<PathBuf>,
    /// Do not ask for confirmation
    #[arg(long, help_heading = CLUSTER)]
    pub(crate) yes: bool,
    /// Regions in place of those that the drill names, in their order
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub(crate) regions: Vec<RegionName>,
    /// Model to request [default: the sandbox's]
    #[arg(long, value_name = "NAME")]
    pub(crate) model: Option<ModelName>,
    /// Requests per second [default: the drill's]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub(crate) rate: Option<u32>,
    /// For drills with `shuffle`: draw faults for this long [default: each fault once]
    #[arg(long, value_name = "TIME", value_parser = terminal::duration::parse_some)]
    pub(crate) duration: Option<std::time::Duration>,
    /// Repeat the arrivals and choices of an earlier run
    #[arg(long, value_name = "N")]
    pub(crate) seed: Option<u64>,
    /// Show what each fault would hit, and change nothing
    #[arg(long, conflicts_with_all = ["json", "html", "junit"])]
    pub(crate) dry_run: bool,
    /// Switch off the safeguard that each drill names, and succeed only if all of them fail; needs a development build
    #[arg(long, hide = true, conflicts_with_all = ["data", "dry_run"])]
    pub(crate) sabotage: bool,
    #[command(flatten)]
    pub(crate) results: Results,
}

impl Command {
    pub fn run(self) -> anyhow::Result<ExitCode> {
        match self {
            Self::List(output) => list(&output)?,
            Self::Show { drill, output } => {
                let Named { text, drill, .. } = files::one(&drill)?;
                output.print(&drill, || text)?;
            }
            Self::Run(options) => return run::all(files::find(&options.drills)?, &options),
            Self::Simulate(options) => return options.run(),
            Self::Schema => drop(stdout::print_json(&scenario::schema())?),
            Self::Inject => injector::serve()?,
            Self::Host { fault } => host::serve(fault)?,
            Self::Follow => host::follower::serve()?,
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl Run {
    /// `None` for a new sandbox.
    pub(crate) fn site(&self) -> anyhow::Result<Option<Site>> {
        if let Some(context) = self.context.clone() {
            return Ok(Some(Site::Cluster { context }));
        }
        let existing = self.data.as_deref().map(sandbox::existing).transpose()?;
        Ok(existing.map(|paths| Site::Sandbox { data: paths.data().to_owned() }))
    }
}

fn list(output: &Output) -> anyhow::Result<()> {
    let all = files::built_in()?;
    let fields = |Named { name, drill, .. }: &Named| {
        json!({"name": name, "title": drill.title, "promise": drill.promise, "incident": drill.incident,
               "seconds": drill.lasts().as_secs(), "can_be_simulated": simulate::is_possible(drill)})
    };
    let row = |Named { name, drill, .. }: &Named| {
        [
            name.clone(),
            drill.promise.to_string(),
            format!("{} s", drill.lasts().as_secs()),
            drill.title.clone(),
        ]
    };
    let text = || table(["NAME", "PROMISE", "LASTS", "WHAT HAPPENS"], all.iter().map(row));
    output.print(&Vec::from_iter(all.iter().map(fields)), text)
}

const CLUSTER: &str = "Cluster";
