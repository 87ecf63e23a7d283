//! `rhumb-drill`: runs a control plane under faults, and reports whether it forgot anything.

#![allow(clippy::print_stdout, reason = "its output is the summary")]

use anyhow::{Context, bail};
use clap::Parser;
use consistency::{Kind, Plan, run};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// Runs a control plane under faults, and checks that no acknowledged write is lost, no read is stale, and no subscriber
/// misses a change.
#[derive(Parser)]
#[command(version)]
struct Options {
    /// How long faults are tried; start and end take half a minute more
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Repeats the faults of an earlier run
    #[arg(long)]
    seed: Option<u64>,
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=5))]
    voters: u64,
    /// The faults to try, separated by commas
    #[arg(long, value_delimiter = ',', default_values_t = Kind::survivable())]
    faults: Vec<Kind>,
    /// The program to test; the default is `rhumb` next to this program
    #[arg(long)]
    binary: Option<PathBuf>,
}

fn main() -> anyhow::Result<ExitCode> {
    let Options { seconds, seed, voters, faults, binary } = Options::parse();
    if voters.is_multiple_of(2) {
        bail!("a control plane has 1, 3 or 5 voters, not {voters}");
    }
    let program = match binary {
        Some(program) => program,
        None => std::env::current_exe()?.with_file_name("rhumb"),
    };
    let program = program.canonicalize().with_context(|| {
        format!("cannot find {}; build it with `cargo build`, or name it with `--binary`", program.display())
    })?;
    let seed = seed.unwrap_or_else(|| fastrand::u64(..));
    eprintln!("seed {seed}");
    let plan = Plan { program, voters, lasts: Duration::from_secs(seconds), seed, faults };
    let summary = run(&plan).with_context(|| format!("the drill failed; repeat it with `--seed {seed}`"))?;
    println!("{summary}");
    Ok(if summary.is_good() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
