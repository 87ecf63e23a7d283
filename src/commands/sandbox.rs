//! `rhumb sandbox` and `rhumb down`: the processes and the network of the sandbox.

use crate::commands::logs::RoleName;
use clap::{Args, Subcommand};
use sandbox::layout::Instance;
use sandbox::link::Links;
use sandbox::{Data, known_region};
use std::time::Duration;
use terminal::options::Output;
use terminal::say;
use types::RegionName;

#[derive(Debug, Subcommand)]
pub enum Sandbox {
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
        #[command(flatten)]
        output: Output,
    },
    /// Show the live state of the sandbox, until Ctrl-C
    ///
    /// The same as `rhumb status --watch` for a sandbox.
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
pub struct Down {
    #[command(flatten)]
    data: Data,
    #[command(flatten)]
    output: Output,
}

impl Sandbox {
    pub fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Ps { data, output } => sandbox::ps::run(&data.paths()?, &output),
            Self::Start { role, region, data, output } => start(role, region, &data, &output),
            Self::Watch { interval, data, output } => {
                sandbox::view::watch::run(&data.paths()?, interval, output.json)
            }
            Self::Link { link, data, output } => link.run(&data.paths()?, &output),
        }
    }
}

impl Down {
    pub fn run(self) -> anyhow::Result<()> {
        sandbox::down::run(&self.data.paths()?)?;
        self.output.print(&serde_json::json!({ "running": false }), String::new)
    }
}

fn start(role: RoleName, region: RegionName, data: &Data, output: &Output) -> anyhow::Result<()> {
    let paths = data.paths()?;
    let region = known_region(&paths, region)?;
    let Some(role) = role.started_by_up() else {
        say!("region agents restart their engines automatically; see `rhumb sandbox ps`");
        return output.print(&serde_json::json!({ "process": null }), String::new);
    };
    let instance = Instance { region, role };
    sandbox::start::run(&paths, &instance)?;
    output.print(&serde_json::json!({ "process": instance.to_string() }), String::new)
}
