//! `rhumb`: one binary for all roles of the system and all commands.
//!
//! In reading order:
//! - [`cli`]: what can be typed
//! - [`role`]: runs one process of the system; [`check`]: checks its configuration without running it
//! - [`config`]: prints a configuration; [`requirements`]: what features need of networks, buckets and hosts
//! - [`host`]: sets up a real host, with a [`token`]; [`doctor`]: finds what is wrong with it
//! - [`commands`]: commands that read and change a cluster; [`explain`]: why requests go where they go
//! - [`destination`]: where `rhumb drill load` sends requests
//! - [`model`]: finds and downloads models
//! - [`built_in_drills`]: what consoles list

mod built_in_drills;
mod check;
mod cli;
mod commands;
mod config;
mod destination;
mod doctor;
mod explain;
mod host;
mod model;
mod requirements;
mod role;
mod runtime;
mod token;
mod version;

use std::process::ExitCode;
use terminal::failure::{self, TryLater};

/// A proxy allocates and frees on many threads, which is where the system's allocator is slow.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    cli::Cli::read().run().unwrap_or_else(|error| {
        let (error, may_pass) =
            error.downcast().map_or_else(|error| (error, false), |TryLater(error)| (error, true));
        failure::report(&commands::hints::explain(error), may_pass, cli::wants_json())
    })
}
