//! Starts an engine as a child process that ends with its agent and writes its output to a log file.

use crate::desired::ReplicaSpec;
use crate::processes::{Process, Processes, Purpose};
use std::ffi::{OsStr, OsString};
use std::fmt::Display;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use tokio::process::Command;
use tracing::warn;
use types::{ModelVersion, ReplicaId};

/// What is the same for all engines of this node.
#[derive(Debug, Clone)]
pub struct Launcher {
    pub program: PathBuf,
    pub logs: PathBuf,
    pub processes: Arc<Processes>,
}

#[derive(Debug, thiserror::Error)]
pub enum LaunchError {
    #[error("cannot start {}", program.display())]
    Spawn { program: PathBuf, source: io::Error },
}

impl Launcher {
    /// Whether the previous agent has left an engine with this number, which has loaded its files already.
    pub(crate) fn inherits(&self, number: u16) -> bool {
        self.processes
            .inherited()
            .iter()
            .any(|it| matches!(it, Purpose::Replica { number: own, .. } if *own == number))
    }

    pub fn start(
        &self,
        spec: &ReplicaSpec,
        files: &Path,
        address: SocketAddr,
        replica: &ReplicaId,
    ) -> Result<Process, LaunchError> {
        let purpose = Purpose::Replica { number: replica.number, start: replica.start, spec: spec.clone() };
        if let Some(adopted) = self.processes.adopt(&purpose).filter(|adopted| adopted.address == address) {
            return Ok(adopted);
        }
        let path = self.log_path(replica.number);
        let child = command(&self.program, &path, replica)
            .args(arguments(spec, files, address, replica))
            .env("RHUMB_LIFELINE", "stdin")
            .envs(credentials(spec.version))
            .stdin(Stdio::piped())
            // So that Ctrl-C at the terminal reaches only the agent, which lets its engines finish first.
            .process_group(0)
            .spawn()
            .map_err(|source| LaunchError::Spawn { program: self.program.clone(), source })?;
        Ok(self.processes.add(purpose, address, child, None, Vec::new()))
    }

    fn log_path(&self, number: u16) -> PathBuf {
        self.logs.join(format!("engine-{number}.log"))
    }
}

/// A command for any engine, which writes to `log`.
pub(crate) fn command(program: impl AsRef<OsStr>, log: &Path, name: &dyn Display) -> Command {
    // Engines must start even if the disk is full.
    let (stdout, stderr) = match open_log(log, name) {
        Ok((stdout, stderr)) => (stdout.into(), stderr.into()),
        Err(error) => {
            warn!(engine = %name, log = %log.display(), %error, "cannot write the engine's log; starting the engine without one");
            (Stdio::null(), Stdio::null())
        }
    };
    let mut command = Command::new(program);
    command.stdout(stdout).stderr(stderr);
    // The agent's environment may hold secrets, which an engine does not need.
    command.env_clear().envs(ENVIRONMENT.iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
    // The agent does without huge pages, and children inherit that. Engines are faster with them, but run without.
    // SAFETY: the closure makes one system call, and neither allocates nor takes a lock.
    unsafe { command.pre_exec(|| nix::sys::prctl::set_thp_disable(false).or(Ok(()))) };
    command
}

/// Search replicas read the store, so they alone get what the agent reaches buckets with.
fn credentials(version: ModelVersion) -> Vec<(OsString, OsString)> {
    let is_for_buckets = |name: &OsString| {
        let name = name.to_string_lossy().to_uppercase();
        name.ends_with("_PROXY") || FOR_BUCKETS.iter().any(|prefix| name.starts_with(prefix))
    };
    if version == ModelVersion::SEARCH {
        std::env::vars_os().filter(|(name, _)| is_for_buckets(name)).collect()
    } else {
        Vec::new()
    }
}

fn arguments(spec: &ReplicaSpec, files: &Path, address: SocketAddr, replica: &ReplicaId) -> Vec<String> {
    let mut arguments = vec!["engine".to_owned()];
    let mut push = |flag: &str, value: String| arguments.extend([flag.to_owned(), value]);
    push("--model", files.display().to_string());
    push("--listen", address.to_string());
    push("--version", spec.version.to_string());
    push("--replica", replica.to_string());
    push("--served-name", spec.served_name.to_string());
    push("--slots", spec.slots.to_string());
    push("--threads", spec.threads.to_string());
    if let Some(tokens) = spec.kv_tokens {
        push("--kv-tokens", tokens.to_string());
    }
    push("--step-time", format!("{}ms", spec.step_time.as_millis()));
    arguments.extend(spec.settings.options());
    arguments
}

/// Appends, to keep the last output of a process that crashed.
fn open_log(path: &Path, name: &dyn Display) -> io::Result<(File, File)> {
    if path.metadata().is_ok_and(|log| log.len() > LOG_MAX) {
        std::fs::rename(path, path.with_extension("log.1"))?;
    }
    let mut log = OpenOptions::new().create(true).append(true).open(path)?;
    log.write_all(log_heading(name).as_bytes())?;
    Ok((log.try_clone()?, log))
}

/// The line before the output of each start.
pub(crate) fn log_heading(name: &dyn Display) -> String {
    format!("-- {name} --\n")
}

/// The variables that an engine gets from its agent: where to find programs, libraries and temporary files, and how to
/// write the log.
const ENVIRONMENT: &[&str] = &[
    "PATH",
    "HOME",
    "TMPDIR",
    "LD_LIBRARY_PATH",
    "LANG",
    "LC_ALL",
    "TZ",
    "NO_COLOR",
    "RHUMB_LOG",
    "RUST_BACKTRACE",
];

/// How the variables of the three clouds begin, and those that name CAs.
const FOR_BUCKETS: &[&str] = &["AWS_", "GOOGLE_", "GCE_", "AZURE_", "AZURITE_", "IDENTITY_", "SSL_CERT_"];

/// A longer log is replaced at the next start, and one old log is kept, so that an engine that crashes for weeks does
/// not fill the disk. The built-in engine logs changes of state and no requests, so it needs no bound while it runs.
pub(crate) const LOG_MAX: u64 = 64 * 1024 * 1024;

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn spec() -> ReplicaSpec {
        ReplicaSpec {
            version: ModelVersion::from_digest([1; 32]),
            model_dir: "/models/tiny".into(),
            served_name: "tiny".parse().unwrap(),
            slots: 8,
            threads: 1,
            kv_tokens: Some(4096),
            settings: Default::default(),
            step_time: Duration::from_millis(20),
            restarts: 0,
        }
    }

    #[test]
    fn settings_become_the_engine_s_arguments() {
        let (address, replica) = ("127.0.1.1:7500".parse().unwrap(), "us-east/n1/0-3".parse().unwrap());
        let version = format!("sha256:{}", "01".repeat(32));
        let expected = format!(
            "engine --model /models/tiny --listen 127.0.1.1:7500 --version {version} --replica us-east/n1/0-3 \
             --served-name tiny --slots 8 --threads 1 --kv-tokens 4096 --step-time 20ms"
        );
        assert_eq!(arguments(&spec(), &spec().model_dir, address, &replica).join(" "), expected);
        let unbounded = ReplicaSpec { kv_tokens: None, ..spec() };
        assert!(
            !arguments(&unbounded, &unbounded.model_dir, address, &replica)
                .contains(&"--kv-tokens".to_owned())
        );
    }

    #[tokio::test]
    async fn an_engine_starts_even_if_its_log_cannot_be_written() {
        let dir = tempfile::tempdir().unwrap();
        let launcher = Launcher {
            program: "/bin/true".into(),
            logs: dir.path().join("not there"),
            processes: Arc::default(),
        };
        let (address, replica) = ("127.0.1.1:7500".parse().unwrap(), "us-east/n1/0-3".parse().unwrap());
        let mut process = launcher.start(&spec(), &spec().model_dir, address, &replica).unwrap();
        assert_eq!(process.wait().await, "exit status: 0");
    }

    /// Every test has the variables of cargo, which stand for secrets here.
    #[tokio::test]
    async fn an_engine_does_not_get_the_agents_secrets() {
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join("engine.sh");
        std::fs::write(&program, "#!/bin/sh\nenv\n").unwrap();
        std::fs::set_permissions(&program, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
        let launcher = Launcher { program, logs: dir.path().to_owned(), processes: Arc::default() };
        let (address, replica) = ("127.0.1.1:7500".parse().unwrap(), "us-east/n1/0-3".parse().unwrap());
        let mut process = launcher.start(&spec(), &spec().model_dir, address, &replica).unwrap();
        assert_eq!(process.wait().await, "exit status: 0");
        let environment = std::fs::read_to_string(dir.path().join("engine-0.log")).unwrap();
        let has = |name: &str| environment.lines().any(|line| line.starts_with(name));
        assert!(has("RHUMB_LIFELINE=stdin") && has("PATH="), "{environment}");
        assert!(std::env::var_os("CARGO_MANIFEST_DIR").is_some() && !has("CARGO"), "{environment}");
    }

    #[tokio::test]
    async fn an_engine_may_use_huge_pages_although_its_agent_does_not() {
        nix::sys::prctl::set_thp_disable(true).unwrap();
        let log = tempfile::NamedTempFile::new().unwrap();
        command("cat", log.path(), &"cat").arg("/proc/self/status").status().await.unwrap();
        let status = std::fs::read_to_string(log.path()).unwrap();
        assert!(status.contains("THP_enabled:\t1"), "{status}");
    }

    #[test]
    fn a_log_that_is_too_long_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("engine-0.log");
        open_log(&path, &"us-east/n1/0-0").unwrap();
        open_log(&path, &"us-east/n1/0-1").unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "-- us-east/n1/0-0 --\n-- us-east/n1/0-1 --\n");
        File::options().write(true).open(&path).unwrap().set_len(LOG_MAX + 1).unwrap();
        open_log(&path, &"us-east/n1/0-2").unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "-- us-east/n1/0-2 --\n");
        assert!(dir.path().join("engine-0.log.1").exists());
    }
}
