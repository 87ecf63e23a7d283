//! `rhumb up --detach`: starts `up` in the background and waits until it is ready.

use crate::logs;
use crate::progress::{Message, Progress};
use crate::report::Report;
use crate::up::make_data;
use anyhow::Context;
use daemon::lifeline;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs::OpenOptions;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

/// Marks the background process.
pub const DETACHED_FLAG: &str = "--detached";

pub async fn start(data: &Path, is_verbose: bool) -> anyhow::Result<Report> {
    let paths = make_data(data)?;
    let log_path = paths.up_log();
    if let Some(dir) = log_path.parent() {
        std::fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    }
    let log = OpenOptions::new()
        .append(true)
        .create(true)
        .open(&log_path)
        .with_context(|| format!("cannot write {}", log_path.display()))?;
    let mut child = command(log)?.spawn().context("cannot start the background process")?;
    let output = child.stdout.take().expect("standard output is a pipe");
    let waited = tokio::select! {
        report = follow(BufReader::new(output).lines(), is_verbose) => report,
        _ = tokio::signal::ctrl_c() => {
            stop(&mut child).await;
            anyhow::bail!("interrupted before the sandbox was ready; it was stopped");
        }
    };
    match waited? {
        Some(report) => Ok(report),
        None => {
            let status = child.wait().await.context("cannot wait for the background process")?;
            let lines = logs::last_lines(&log_path, logs::LINES_SHOWN).join("\n    ");
            anyhow::bail!(
                "the background process exited before the sandbox was ready: {status}\n  last lines of {}:\n    {lines}",
                log_path.display()
            )
        }
    }
}

/// The same binary with the same arguments, independent of this process.
fn command(log: std::fs::File) -> anyhow::Result<Command> {
    let program = std::env::current_exe().context("cannot find the path of this binary")?;
    let mut arguments = std::env::args_os();
    let mut command = std::process::Command::new(program);
    command.arg0(arguments.next().unwrap_or_else(|| "rhumb".into()));
    command.args(arguments).arg(DETACHED_FLAG);
    command.env_remove(lifeline::VARIABLE).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log);
    Ok(command.into())
}

/// Shows the progress until the sandbox is ready; None if the process exits without a result.
async fn follow(
    mut lines: Lines<BufReader<ChildStdout>>,
    is_verbose: bool,
) -> anyhow::Result<Option<Report>> {
    let mut progress = Progress::on_stderr(is_verbose);
    while let Some(line) = lines.next_line().await.context("cannot read from the background process")? {
        match serde_json::from_str(&line).context("cannot understand the background process")? {
            Message::Download(now) => progress.download(now),
            Message::Layout(layout) => progress.begin(&layout),
            Message::Step(step) => progress.step(&step),
            Message::Ready(report) => {
                progress.end();
                return Ok(Some(*report));
            }
            Message::Failed(chain) => {
                progress.end();
                let mut chain = chain.into_iter().rev();
                let root = anyhow::Error::msg(chain.next().unwrap_or_default());
                return Err(chain.fold(root, anyhow::Error::context));
            }
        }
    }
    Ok(None)
}

async fn stop(child: &mut Child) {
    if let Some(pid) = child.id() {
        // The process is not reaped yet, so its id cannot belong to another one.
        let _ = kill(Pid::from_raw(pid.cast_signed()), Signal::SIGTERM);
        let _ = child.wait().await;
    }
}
