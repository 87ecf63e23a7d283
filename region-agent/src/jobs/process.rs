//! Starts the program of a job under its [`reaper`], and returns its GPUs once all of its processes have ended.

use super::blocking;
use super::reaper::{self, Exit};
use crate::config::Config;
use crate::gpus::Loan;
use crate::replicas::launch;
use crate::servers::process::{inherited_variables, set_devices};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use tokio::process::Child;
use tokio::task::JoinHandle;
use tokio_util::task::TaskTracker;
use types::intent::GpuJob;

/// Dropping it kills all processes of the job.
pub(super) struct Process {
    pub(super) loan: Arc<Loan>,
    exit: JoinHandle<Exit>,
}

impl Process {
    /// A task of `tasks` watches it, so that it gives way whatever its attempt is busy with.
    pub(super) fn start(
        config: &Config,
        job: &GpuJob,
        command: &[String],
        directory: &Path,
        loan: Loan,
        tasks: &TaskTracker,
    ) -> io::Result<Self> {
        let program = command.first().ok_or(io::ErrorKind::InvalidInput)?;
        let mut reaper = launch::command(&config.program, &directory.join(LOG), &format!("job {}", job.name));
        reaper
            .args(["job-reaper", "--memory-gib", &job.needs.memory_gib.to_string(), "--"])
            .args(command)
            .envs(inherited_variables(program.as_ref()))
            .env(reaper::MARK, directory)
            // Otherwise Python keeps its last lines in a buffer, and SIGKILL loses them.
            .env("PYTHONUNBUFFERED", "1")
            // TRL keeps a copy of its input there, which no erasure would reach in the agent's home.
            .env("HF_DATASETS_CACHE", directory.join(SCRATCH).join("datasets"))
            .current_dir(directory.join(SCRATCH))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .process_group(0);
        set_devices(&mut reaper, loan.devices().variables);
        let loan = Arc::new(loan);
        let exit = tasks.spawn(watch(reaper.spawn()?, loan.clone(), directory.to_owned()));
        Ok(Self { loan, exit })
    }

    /// Must not be called again after it has returned.
    pub(super) async fn wait(&mut self) -> Exit {
        (&mut self.exit).await.unwrap_or_else(|error| Exit::Failed(error.to_string()))
    }

    pub(super) async fn kill(mut self) {
        self.loan.recall().cancel();
        self.wait().await;
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.loan.recall().cancel();
    }
}

async fn watch(mut reaper: Child, loan: Arc<Loan>, directory: PathBuf) -> Exit {
    let lifeline = reaper.stdin.take();
    let is_recalled = loan.recall().run_until_cancelled(reaper.wait()).await.is_none();
    drop(lifeline);
    loan.note_due();
    let said =
        reaper.wait_with_output().await.ok().and_then(|output| serde_json::from_slice(&output.stdout).ok());
    if said.is_none() {
        blocking(move || reaper::kill_strays(&directory)).await;
    }
    match said {
        Some(Exit::Preempted(_)) | None if is_recalled => {
            Exit::Preempted("it has given way to a replica".to_owned())
        }
        Some(exit) => exit,
        None => Exit::Failed("the process that watches its program was killed".to_owned()),
    }
}

/// The names in an attempt's directory.
pub(super) const LOG: &str = "log";
pub(super) const SCRATCH: &str = "scratch";
