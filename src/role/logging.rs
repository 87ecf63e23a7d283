//! The log of a role, on standard error, and its last lines in memory.

use anyhow::Context;
use std::io::IsTerminal;
use std::panic::PanicHookInfo;
use tracing::error;
use tracing_subscriber::prelude::*;
use tracing_subscriber::{EnvFilter, fmt};

/// Starts logging. `RHUMB_LOG` takes directives of tracing-subscriber, such as `debug` or `info,edge=trace`.
pub fn start() -> anyhow::Result<()> {
    let wanted = std::env::var("RHUMB_LOG").unwrap_or_default();
    let wanted = if wanted.is_empty() { "info" } else { &wanted };
    // The operator's directives come last, because the last directive for a target wins.
    let filter = EnvFilter::try_new(format!("{QUIET},{wanted}"))
        .with_context(|| format!("RHUMB_LOG={wanted:?} is not a valid filter; try RHUMB_LOG=debug"))?;
    let is_colourful = std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none();
    let recent = fmt::layer().with_writer(|| daemon::recent_log::Writer).with_ansi(false);
    let stderr = fmt::layer()
        .with_writer(std::io::stderr)
        .with_ansi(is_colourful)
        // Otherwise it reports a closed standard error on standard error, and panics.
        .log_internal_errors(false);
    tracing_subscriber::registry().with(filter).with(recent).with(stderr).init();
    std::panic::set_hook(Box::new(log_panic));
    Ok(())
}

/// A panic only fails its request; the log shows where it happened.
fn log_panic(panic: &PanicHookInfo<'_>) {
    let location = panic.location().map(ToString::to_string).unwrap_or_default();
    let message = panic.payload_as_str().unwrap_or("(not a string)");
    let backtrace = std::backtrace::Backtrace::capture();
    error!(location, message, %backtrace, "panic");
}

/// Pingora logs an ERROR for a harmless race in its connection pool, and a WARN when a client leaves. openraft logs
/// every message, every missed heartbeat and every call that arrives while a voter stops, and rskafka every retry; our
/// own packages log the results. rmcp would log the arguments and results of tools.
const QUIET: &str = "pingora_core=error,pingora_core::connectors=off,openraft=error,openraft::raft::raft_inner=off,\
                     rskafka=off,rmcp=off";
