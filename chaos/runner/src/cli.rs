//! The commands of `rhumb drill`.

use crate::files::{self, Named};
use crate::options::Options;
use crate::{host, injector, run, simulate};
use clap::Subcommand;
use serde_json::json;
use std::process::ExitCode;
use terminal::options::Output;
use terminal::stdout;
use terminal::table::table;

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
    /// Exits with 0 if all passed, 1 if one failed, 3 if it was aborted, 4 if a fault had no effect or this host was
    /// starved of CPU time, 5 if it cannot make a fault, and 6 if a fault was not reverted. Ctrl-C reverts all faults.
    Run(Box<Options>),
    /// Run drills in the simulator, with many seeds
    Simulate(simulate::Options),
    /// Print the JSON Schema of drill files, for editors
    Schema(Output),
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
            Self::Schema(_) => drop(stdout::print_json(&scenario::schema())?),
            Self::Inject => injector::serve()?,
            Self::Host { fault } => host::serve(fault)?,
            Self::Follow => host::follower::serve()?,
        }
        Ok(ExitCode::SUCCESS)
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
