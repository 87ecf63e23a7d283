//! `rhumb`: one binary for all roles of the system and all commands.
//!
//! In reading order:
//! - [`cli`] and [`options`]: what can be typed
//! - [`role`]: runs one process of the system; [`check`]: checks its configuration without running it
//! - [`generate`]: writes configurations
//! - [`host`]: sets up a real host, with a [`token`]; [`doctor`]: finds what is wrong with it
//! - [`sandbox`]: a whole system on one host
//! - [`commands`]: commands that read and change a cluster; [`explain`]: why requests go where they go
//! - [`mod@load`]: sends load and measures it
//! - [`model`]: finds and downloads models
//!
//! Small parts that all commands share: [`mod@stdout`], [`say`], [`failure`], [`files`], [`duration`], [`moment`],
//! [`mod@table`] and [`version`].

mod check;
mod cli;
mod commands;
mod doctor;
mod duration;
mod explain;
mod failure;
mod generate;
mod host;
mod load;
mod model;
mod options;
mod role;
mod sandbox;
mod say;
mod stdout;
mod table;
mod token;
mod version;

use daemon::files;
use operator::moment;
use std::process::ExitCode;

/// A proxy allocates and frees on many threads, which is where the system's allocator is slow.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    cli::Cli::read().run().unwrap_or_else(|error| failure::report(&commands::hints::explain(error)))
}
