//! `rhumb down`: stops a sandbox. It is no error if none is running.

use crate::claim;
use crate::control::{self, ControlError, Question};
use crate::paths::Paths;
use anyhow::{Context, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::time::{Duration, Instant};
use terminal::say;

pub fn run(paths: &Paths) -> anyhow::Result<()> {
    let data = paths.data().display();
    match control::ask(paths, &Question::Stop) {
        Err(ControlError::NothingRuns { .. }) => {
            say!("no sandbox is running in {data}");
            return Ok(());
        }
        Ok(_) => say!("stopping the sandbox in {data}"),
        Err(error @ ControlError::Look { .. }) => return Err(error.into()),
        Err(ControlError::Silent { pid, .. }) => {
            let pid = pid.with_context(|| format!("a sandbox in {data} is just starting; try again"))?;
            say!("the sandbox in {data} does not respond; sending SIGTERM to process {pid}");
            signal(pid, Signal::SIGTERM);
        }
    }
    if is_released(paths, STOP_MAX)? {
        say!("stopped");
        return Ok(());
    }
    let Some(claim::Holder { pid: Some(pid) }) = claim::holder(paths)? else { return Ok(()) };
    say!("not stopped after {} s; killing process {pid}, which stops all others", STOP_MAX.as_secs());
    signal(pid, Signal::SIGKILL);
    if is_released(paths, KILL_MAX)? {
        return Ok(());
    }
    bail!("process {pid} still holds {data} after it was killed; check it with `ps -fp {pid}`")
}

/// The lock is released when the process exits, so this waits for its exit.
fn is_released(paths: &Paths, timeout: Duration) -> anyhow::Result<bool> {
    let started = Instant::now();
    while started.elapsed() < timeout {
        if claim::holder(paths)?.is_none() {
            return Ok(true);
        }
        std::thread::sleep(LOOK_EVERY);
    }
    Ok(false)
}

/// Only for the holder of the lock: while the lock is held, its process id cannot belong to another process.
fn signal(pid: u32, signal: Signal) {
    let _ = kill(Pid::from_raw(pid.cast_signed()), signal);
}

/// `up` waits for edges, then agents, then voters; this is three times its limit, and a little more.
const STOP_MAX: Duration = Duration::from_secs(28);
const KILL_MAX: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_millis(20);
