//! A sandbox for one drill. It exits with the runner, whatever ends that.

use super::equipment;
use anyhow::Context;
use daemon::lifeline;
use sandbox::layout::Layout;
use sandbox::paths::Paths;
use scenario::{Drill, Fault};
use std::process::Stdio;
use tempfile::TempDir;
use terminal::say;
use tokio::io::AsyncReadExt;
use tokio::process::{Child, Command};
use types::RegionName;

pub struct NewSandbox {
    pub paths: Paths,
    up: Child,
    /// Servers such as Redis.
    _services: Vec<Child>,
    directory: TempDir,
}

impl NewSandbox {
    /// `sabotage` is a safeguard to switch off.
    pub async fn start(drill: &Drill, layout: &Layout, sabotage: Option<&str>) -> anyhow::Result<Self> {
        let directory =
            tempfile::Builder::new().prefix("rhumb-drill-").tempdir().context("cannot create a directory")?;
        let paths = sandbox::up::make_data(directory.path())?;
        let _services = equipment::install(drill, layout, &paths).context("cannot prepare the faults")?;
        // For the commands of the drill.
        sabotage.map(|it| std::fs::write(paths.data().join(daemon::sabotage::VARIABLE), it)).transpose()?;
        let log = paths.data().join("up.log");
        let regions = Vec::from_iter(layout.regions.names().iter().map(RegionName::as_str)).join(",");
        let mut up = Command::new(std::env::current_exe()?);
        up.args(["up", "--json", "--subnet", "auto", "--step-time", "40ms", "--regions", &regions, "--data"])
            .arg(paths.data());
        up.arg(format!("--voters={}", layout.voters.len()))
            .args(drill.round_trip.map(|it| format!("--rtt={it}")))
            .args(drill.certificate_life.map(|it| format!("--certificate-life={it}")));
        if drill.steps.iter().any(|step| matches!(step.fault, Fault::ResolverOutage { .. })) {
            up.arg("--voters-by-name");
        }
        up.env(lifeline::VARIABLE, lifeline::STDIN).envs(sabotage.map(|it| (daemon::sabotage::VARIABLE, it)));
        up.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(std::fs::File::create(&log)?).process_group(0);
        let mut up = up.kill_on_drop(true).spawn().context("cannot start a sandbox")?;
        // It prints nothing until all is ready.
        if up.stdout.as_mut().expect("standard output is a pipe").read(&mut [0; 1 << 16]).await? == 0
            || sandbox::control::ask(&paths, &sandbox::control::Question::Processes).is_err()
        {
            up.wait().await?;
            say!("  logs and data are kept in {}", directory.keep().display());
            anyhow::bail!("the sandbox does not start:\n{}", sandbox::logs::last_lines(&log, 20).join("\n"));
        }
        Ok(Self { paths, up, _services, directory })
    }

    pub async fn end(mut self, keeps_files: bool) {
        let processes = sandbox::control::ask(&self.paths, &sandbox::control::Question::Processes);
        // Without its standard input it exits immediately, and with it all its processes.
        let _ = self.up.wait().await;
        if let Ok(sandbox::control::Reply::Processes { processes }) = processes {
            let pids = processes.iter().map(|it| nix::unistd::Pid::from_raw(it.pid.cast_signed()));
            crate::faults::until_gone(&Vec::from_iter(pids)).await;
        }
        if keeps_files {
            say!("  logs and data are kept in {}", self.directory.keep().display());
        }
    }
}
