//! The processes that `up` started. They exit with it, and are never restarted automatically.
//!
//! The standard input of each child is a pipe to which nothing is ever written. When `up` exits, for whatever reason,
//! the kernel closes the pipe and the child stops.

use crate::layout::{Instance, Layout, Role};
use crate::paths::Paths;
use daemon::lifeline;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::process::{ChildStdin, Command};
use tokio::sync::mpsc;
use types::RegionName;

/// All running processes, by region and role.
pub struct Supervisor {
    program: PathBuf,
    layout: Layout,
    paths: Paths,
    children: BTreeMap<Instance, Child>,
    exits: mpsc::Sender<Exit>,
}

/// A process that exited.
#[derive(Debug)]
pub struct Exit {
    pub instance: Instance,
    pub pid: u32,
    pub status: ExitStatus,
}

/// A running process, as `rhumb sandbox ps` shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    pub role: String,
    pub region: RegionName,
    pub pid: u32,
    pub addr: SocketAddr,
}

#[derive(Debug, thiserror::Error)]
pub enum SpawnError {
    #[error("cannot write {}", path.display())]
    Log { path: PathBuf, source: io::Error },
    #[error("cannot read {}", path.display())]
    Environment { path: PathBuf, source: io::Error },
    #[error("cannot run {}", program.display())]
    Spawn { program: PathBuf, source: io::Error },
}

struct Child {
    pid: u32,
    /// Signals for the task that owns the process; only the owner knows that the process id is still valid.
    signals: mpsc::Sender<Signal>,
}

impl Supervisor {
    /// `program` is this binary.
    pub fn new(program: PathBuf, layout: Layout, paths: Paths) -> (Self, mpsc::Receiver<Exit>) {
        let (exits, exited) = mpsc::channel(EXITS_MAX);
        (Self { program, layout, paths, children: BTreeMap::new(), exits }, exited)
    }

    /// The running process of a role, if any.
    pub fn pid(&self, instance: &Instance) -> Option<u32> {
        self.children.get(instance).map(|child| child.pid)
    }

    pub fn start(&mut self, instance: &Instance) -> Result<u32, SpawnError> {
        let log_path = self.paths.log(instance);
        let (out, err) = open_log(&log_path).map_err(|source| SpawnError::Log { path: log_path, source })?;
        let path = self.paths.environment(instance);
        let environment = match disk::files::read_text(&path, ENVIRONMENT_BYTES_MAX) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            read => read.map_err(|source| SpawnError::Environment { path, source })?,
        };
        let variables = environment.lines().filter(|line| !line.starts_with('#'));
        let spawn = Command::new(&self.program)
            .arg(instance.role.as_str())
            .arg("--config")
            .arg(self.paths.config(instance))
            .envs(variables.filter_map(|line| line.split_once('=')))
            .env(lifeline::VARIABLE, lifeline::STDIN)
            .stdin(Stdio::piped())
            .stdout(out)
            .stderr(err)
            // Ctrl-C is for `up`, which stops everything in order.
            .process_group(0)
            .spawn();
        let failed = |source| SpawnError::Spawn { program: self.program.clone(), source };
        let mut process = spawn.map_err(failed)?;
        let pid = process.id().expect("a process that was not waited for has an id");
        let lifeline = process.stdin.take().expect("standard input is a pipe");
        let (signals, received) = mpsc::channel(SIGNALS_MAX);
        self.children.insert(instance.clone(), Child { pid, signals });
        tokio::spawn(hold(process, lifeline, received, instance.clone(), self.exits.clone()));
        Ok(pid)
    }

    /// Forgets a process that exited.
    pub fn remove(&mut self, exit: &Exit) {
        if self.pid(&exit.instance) == Some(exit.pid) {
            self.children.remove(&exit.instance);
        }
    }

    pub fn processes(&self) -> Vec<Process> {
        let process = |instance: Instance| {
            let host = self.layout.host(&instance.region)?;
            let pid = self.pid(&instance)?;
            Some(Process {
                role: instance.role.to_string(),
                region: instance.region,
                pid,
                addr: host.address(instance.role),
            })
        };
        self.layout.instances().filter_map(process).collect()
    }

    /// Stops everything: edges first, so that no request goes to an agent that has stopped; the control plane last,
    /// because the others may still need it.
    pub async fn stop(&mut self, exited: &mut mpsc::Receiver<Exit>) {
        for role in [Role::Dns, Role::Edge, Role::RegionAgent, Role::ControlPlane] {
            self.signal(role, Signal::SIGTERM);
            if tokio::time::timeout(STOP_MAX, self.gone(role, exited)).await.is_err() {
                self.signal(role, Signal::SIGKILL);
                self.gone(role, exited).await;
            }
        }
    }

    fn signal(&self, role: Role, signal: Signal) {
        for (_, child) in self.children.iter().filter(|(instance, _)| instance.role == role) {
            // A full queue means that enough signals are on their way.
            let _ = child.signals.try_send(signal);
        }
    }

    async fn gone(&mut self, role: Role, exited: &mut mpsc::Receiver<Exit>) {
        while self.children.keys().any(|instance| instance.role == role) {
            let exit = exited.recv().await.expect("the supervisor itself holds a sender");
            self.remove(&exit);
        }
    }
}

/// Owns one process until it exits.
async fn hold(
    mut process: tokio::process::Child,
    lifeline: ChildStdin,
    mut signals: mpsc::Receiver<Signal>,
    instance: Instance,
    exits: mpsc::Sender<Exit>,
) {
    let pid = process.id().expect("it was not waited for");
    let status = loop {
        tokio::select! {
            status = process.wait() => break status,
            Some(signal) = signals.recv() => {
                if let Some(pid) = process.id() {
                    // The process is not reaped yet, so the id is still its own. It may have just exited.
                    let _ = kill(Pid::from_raw(pid.cast_signed()), signal);
                }
            }
        }
    };
    drop(lifeline);
    chaos::equipment::remove_leftovers(pid);
    let status = status.expect("a child that nobody else waits for can be waited for");
    // Without the supervisor nobody needs to know.
    let _ = exits.send(Exit { instance, pid, status }).await;
}

fn open_log(path: &Path) -> io::Result<(File, File)> {
    if let Some(dir) = path.parent() {
        std::fs::create_dir_all(dir)?;
    }
    let file = OpenOptions::new().append(true).create(true).open(path)?;
    Ok((file.try_clone()?, file))
}

/// Edges finish their streams within `write::DRAIN_SECONDS`; this is a little more.
const STOP_MAX: Duration = Duration::from_secs(8);
/// Each process exits at most once between two starts, and the receiving loop is fast.
const EXITS_MAX: usize = 64;
const SIGNALS_MAX: usize = 4;
const ENVIRONMENT_BYTES_MAX: u64 = 64 << 10;
