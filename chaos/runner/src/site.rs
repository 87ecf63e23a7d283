//! How faults reach processes, their files and the command line.

pub mod units;

use anyhow::{Context, bail};
use nix::unistd::Pid;
use sandbox::control::{self, Question, Reply};
use sandbox::layout::{Host, Instance, Role as Started};
use sandbox::paths::Paths;
use scenario::drill::Command;
use scenario::target::{Process, Role};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;
use terminal::say;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::time::timeout;
use types::admin::replicas::Replica;
use types::{NodeKey, RegionName, access};

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Site {
    Sandbox {
        data: PathBuf,
    },
    /// Seen from the operator's machine, which only runs commands.
    Cluster {
        context: PathBuf,
    },
    /// One of a cluster, for one fault. `peers` are the addresses at the other ends of its links.
    Host {
        fault: u64,
        peers: Vec<(RegionName, String)>,
    },
}

/// What a command has printed.
pub struct Printed {
    pub succeeded: bool,
    pub out: String,
    pub err: String,
}

impl Site {
    /// # Panics
    /// Outside of a sandbox, where the faults that need this are refused before they begin.
    pub fn paths(&self) -> Paths {
        let Self::Sandbox { data } = self else { panic!("only a sandbox has these files") };
        Paths::below(data.clone())
    }

    pub fn ask(&self, question: &Question) -> anyhow::Result<Reply> {
        match control::ask(&self.paths(), question)? {
            Reply::Refused { problem } => bail!(problem),
            response => Ok(response),
        }
    }

    /// The ids of the process, or of all engines of its host. Empty if it does not run.
    pub async fn pids(&self, process: &Process) -> anyhow::Result<Vec<Pid>> {
        self.pids_if(process, |_| true).await
    }

    /// The same for the engines that are meant.
    pub async fn pids_if(
        &self,
        process: &Process,
        is_meant: impl Fn(&&Replica) -> bool,
    ) -> anyhow::Result<Vec<Pid>> {
        if self.is_host() {
            return units::pids(process.role, is_meant).await;
        }
        let pids = match (process.role, self.ask(&Question::Processes)?) {
            (Role::Engine, _) => {
                let replicas = sandbox::replicas::fetch(&self.host(process)?).await.map(|it| it.replicas);
                replicas
                    .unwrap_or_default()
                    .iter()
                    .filter(is_meant)
                    .filter_map(|replica| replica.pid)
                    .collect()
            }
            (role, Reply::Processes { processes }) => {
                let own =
                    processes.iter().filter(|it| it.role == role.as_str() && it.region == process.region);
                own.map(|it| it.pid).collect()
            }
            _ => Vec::new(),
        };
        Ok(pids.into_iter().map(|pid| Pid::from_raw(pid.cast_signed())).collect())
    }

    /// Starts it unless it runs. Engines are left to their agents.
    pub fn start(&self, process: &Process) -> anyhow::Result<()> {
        match process.role {
            Role::Engine => Ok(()),
            role if self.is_host() => units::start(role),
            _ => self.ask(&Question::Start(instance(process))).map(drop),
        }
    }

    /// Keeps systemd from restarting a process that has ended.
    pub fn keep_down(&self, process: &Process) -> anyhow::Result<()> {
        if self.is_host() && process.role != Role::Engine { units::stop(process.role) } else { Ok(()) }
    }

    pub fn is_host(&self) -> bool {
        matches!(self, Self::Host { .. })
    }

    /// Its port for metrics and health; for engines, that of their agent.
    pub fn admin(&self, process: &Process) -> anyhow::Result<SocketAddr> {
        if self.is_host() {
            return units::admin(process.role);
        }
        Ok(self.host(process)?.admin(started(process.role)))
    }

    /// Where the equipment of a process has its files.
    pub fn equipment(&self, process: &Process) -> PathBuf {
        equipment_of(&self.paths(), &instance(process))
    }

    fn host(&self, process: &Process) -> anyhow::Result<Host> {
        let layout = sandbox::kept_layout(&self.paths())?;
        layout.host(&process.region).with_context(|| format!("the sandbox has no region {}", process.region))
    }

    pub fn context(&self) -> PathBuf {
        match self {
            Self::Cluster { context } => context.clone(),
            _ => self.paths().context(),
        }
    }

    /// Runs a command of this binary against the site.
    pub async fn run(&self, command: &Command, input: Option<&str>) -> anyhow::Result<Printed> {
        let words = Vec::from_iter(command.words());
        let (own, rest) = words.split_at(words.iter().position(|word| *word == "--").unwrap_or(words.len()));
        let mut process = tokio::process::Command::new(std::env::current_exe()?);
        if let Self::Cluster { context } = self {
            process.args(own).arg("--context").arg(context).args(rest);
        } else {
            process.args(own).arg("--data").arg(self.paths().data()).args(rest);
            let sabotage = std::fs::read_to_string(self.paths().data().join(daemon::sabotage::VARIABLE));
            process.envs(sabotage.map(|it| (daemon::sabotage::VARIABLE, it)));
        }
        // In a group of its own, so that Ctrl-C does not end what reverts a fault.
        process
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .process_group(0)
            .kill_on_drop(true);
        let mut child = process.spawn().with_context(|| format!("cannot run `{command}`"))?;
        let mut stdin = child.stdin.take().expect("standard input is a pipe");
        let feed = async move { stdin.write_all(input.unwrap_or_default().as_bytes()).await };
        let mut lines = BufReader::new(child.stderr.take().expect("standard error is a pipe")).lines();
        let listen = async move {
            let mut err = String::new();
            while let Ok(Some(line)) = lines.next_line().await {
                if line.contains("`rhumb access approval give ") {
                    say!("  `{command}`: {line}");
                }
                err += &(line + "\n");
            }
            err
        };
        let ended =
            timeout(COMMAND_MAX, async { tokio::join!(feed, listen, child.wait_with_output()) }).await;
        let (_, err, output) = ended.with_context(|| format!("`{command}` does not end"))?;
        let (succeeded, out) = output.map(|it| (it.status.success(), it.stdout))?;
        Ok(Printed { succeeded, out: String::from_utf8_lossy(&out).into_owned(), err })
    }

    /// The same, if it must succeed. Returns its standard output.
    pub async fn succeed(&self, command: &Command, input: Option<&str>) -> anyhow::Result<String> {
        let printed = self.run(command, input).await?;
        anyhow::ensure!(printed.succeeded, "`{command}` failed: {}", printed.err.trim());
        Ok(printed.out)
    }

    /// Held by the runner. It also fails while faults of a runner that was killed are being reverted.
    pub fn lock_for_drill(&self) -> anyhow::Result<File> {
        let (drill, faults) = (self.lock_file("drill.lock")?, self.lock_file("faults.lock")?);
        if drill.try_lock().is_err() || faults.try_lock().is_err() {
            bail!("another drill is running in {}; wait for its end", self.paths().data().display());
        }
        Ok(drill)
    }

    /// Held by each injector of a sandbox.
    pub fn lock_for_fault(&self) -> anyhow::Result<Option<File>> {
        let Self::Sandbox { .. } = self else { return Ok(None) };
        let faults = self.lock_file("faults.lock")?;
        faults.lock_shared()?;
        Ok(Some(faults))
    }

    fn lock_file(&self, name: &str) -> anyhow::Result<File> {
        let path = self.paths().data().join(name);
        File::create(&path).with_context(|| format!("cannot create {}", path.display()))
    }
}

/// The role that `rhumb up` starts for it.
pub fn started(role: Role) -> Started {
    match role {
        Role::Edge => Started::Edge,
        Role::Engine | Role::RegionAgent => Started::RegionAgent,
        Role::ControlPlane => Started::ControlPlane,
        Role::Dns => Started::Dns,
    }
}

pub fn instance(process: &Process) -> Instance {
    Instance { region: process.region.clone(), role: started(process.role) }
}

/// `None` for an operator.
pub fn process_of(role: access::Role, host: &NodeKey) -> Option<Process> {
    let role = Role::ALL.into_iter().find(|it| access_role(*it) == Some(role))?;
    Some(Process { role, region: host.region.clone(), host: host.node.clone() })
}

/// `None` for engines.
pub fn access_role(role: Role) -> Option<access::Role> {
    role.as_str().parse().ok()
}

pub fn equipment_of(paths: &Paths, instance: &Instance) -> PathBuf {
    paths.role_dir(instance).join("drill")
}

/// Where the webhook of `no-capacity` listens: next to the sandbox's one address for clients.
pub fn cloud(paths: &Paths) -> anyhow::Result<SocketAddr> {
    Ok((sandbox::kept_layout(paths)?.anycast()[0].ip(), CLOUD_PORT).into())
}

/// The files in the directory of a process's equipment.
pub const CLOCK: &str = "clock";
pub const DISK: &str = "disk";
pub const GPUS: &str = "gpus";
pub const REDIS: &str = "redis.json";
pub const RESOLVER: &str = "resolver-outage";
/// The default of `drain_seconds`, which the edges and agents of a new sandbox get.
pub const DRAIN_SECONDS: u32 = 30;
const CLOUD_PORT: u16 = 7900;
const COMMAND_MAX: Duration = Duration::from_secs(120);
