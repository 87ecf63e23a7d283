//! How faults reach processes, their files and the command line.

use anyhow::{Context, bail};
use nix::unistd::Pid;
use sandbox::control::{self, Answer, Question};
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
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Site {
    Sandbox { data: PathBuf },
}

/// What a command has printed.
pub struct Printed {
    pub succeeded: bool,
    pub out: String,
    pub err: String,
}

impl Site {
    pub fn paths(&self) -> Paths {
        let Self::Sandbox { data } = self;
        Paths::below(data.clone())
    }

    pub fn ask(&self, question: &Question) -> anyhow::Result<Answer> {
        match control::ask(&self.paths(), question)? {
            Answer::Refused { problem } => bail!(problem),
            answer => Ok(answer),
        }
    }

    /// Of the process, or of all engines of its host. Empty if it does not run.
    pub async fn pids(&self, process: &Process) -> anyhow::Result<Vec<Pid>> {
        let pids = match (process.role, self.ask(&Question::Processes)?) {
            (Role::Engine, _) => {
                let replicas = sandbox::replicas::of(&self.host(process)?).await.map(|it| it.replicas);
                replicas.unwrap_or_default().iter().filter_map(|replica| replica.pid).collect()
            }
            (role, Answer::Processes { processes }) => {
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
        if process.role != Role::Engine {
            self.ask(&Question::Start(instance(process)))?;
        }
        Ok(())
    }

    /// Its port for metrics and health; for engines, that of their agent.
    pub fn admin(&self, process: &Process) -> anyhow::Result<SocketAddr> {
        Ok(self.host(process)?.admin(started(process.role)))
    }

    /// Where the equipment of a process has its files.
    pub fn equipment(&self, process: &Process) -> PathBuf {
        super::equipment::directory(&self.paths(), &instance(process))
    }

    fn host(&self, process: &Process) -> anyhow::Result<Host> {
        let layout = sandbox::kept_layout(&self.paths())?;
        layout.host(&process.region).with_context(|| format!("the sandbox has no region {}", process.region))
    }

    pub fn context(&self) -> PathBuf {
        self.paths().context()
    }

    /// Runs a command of this binary against the site.
    pub async fn run(&self, command: &Command, input: Option<&str>) -> anyhow::Result<Printed> {
        let words = Vec::from_iter(command.words());
        let (own, rest) = words.split_at(words.iter().position(|word| *word == "--").unwrap_or(words.len()));
        let mut process = tokio::process::Command::new(std::env::current_exe()?);
        process.args(own).arg("--data").arg(self.paths().data()).args(rest);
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
        let ended = timeout(COMMAND_MAX, async { tokio::join!(feed, child.wait_with_output()).1 }).await;
        let output = ended.with_context(|| format!("`{command}` does not end"))??;
        let [out, err] = [output.stdout, output.stderr].map(|it| String::from_utf8_lossy(&it).into_owned());
        Ok(Printed { succeeded: output.status.success(), out, err })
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

    /// Held by each injector.
    pub fn lock_for_fault(&self) -> anyhow::Result<File> {
        let faults = self.lock_file("faults.lock")?;
        faults.lock_shared()?;
        Ok(faults)
    }

    fn lock_file(&self, name: &str) -> anyhow::Result<File> {
        let path = self.paths().data().join(name);
        File::create(&path).with_context(|| format!("cannot create {}", path.display()))
    }
}

impl Printed {
    pub fn all(self) -> String {
        self.out + &self.err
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

const COMMAND_MAX: Duration = Duration::from_secs(120);
