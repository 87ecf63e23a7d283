//! The roles of this host, as systemd runs them.

use anyhow::Context;
use nix::unistd::Pid;
use outbound::probe;
use scenario::target::Role;
use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};
use types::admin::replicas::{Replica, Replicas};

/// Empty if it does not run.
pub async fn pids(role: Role, is_meant: impl Fn(&&Replica) -> bool) -> anyhow::Result<Vec<Pid>> {
    if role != Role::Engine {
        return Ok(Vec::from_iter(main_pid(role)?));
    }
    let page = probe::get(admin(role)?, "/replicas").await.ok();
    let listed = page.and_then(|(_, body)| serde_json::from_slice::<Replicas>(&body).ok());
    // The agent could name any process.
    let is_in_unit = |pid: &u32| {
        let cgroups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
        cgroups.lines().any(|line| line.ends_with(&format!("/system.slice/{}", unit(role))))
    };
    let pids =
        listed.iter().flat_map(|it| &it.replicas).filter(is_meant).filter_map(|it| it.pid).filter(is_in_unit);
    Ok(pids.map(|pid| Pid::from_raw(pid.cast_signed())).collect())
}

/// Whether it runs, or systemd is about to start it again.
pub fn is_wanted(role: Role) -> anyhow::Result<bool> {
    Ok(property(role, "ActiveState")? != "inactive")
}

/// Returns when it has a process, which may be far from ready.
pub fn start(role: Role) -> anyhow::Result<()> {
    systemctl(&["start", "--no-block"], role)?;
    let deadline = Instant::now() + FORKED_WITHIN;
    while main_pid(role)?.is_none() && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

/// Cancels the restart of a process that has ended.
pub fn stop(role: Role) -> anyhow::Result<()> {
    systemctl(&["stop", "--no-block"], role).map(drop)
}

pub fn admin(role: Role) -> anyhow::Result<SocketAddr> {
    let path = format!("/etc/rhumb/{}.toml", service(role));
    let read = || {
        std::fs::read_to_string(&path).ok()?.parse::<toml::Table>().ok()?.get("admin")?.as_str()?.parse().ok()
    };
    read().with_context(|| format!("cannot read `admin` in {path}"))
}

fn main_pid(role: Role) -> anyhow::Result<Option<Pid>> {
    Ok(property(role, "MainPID")?.parse().ok().filter(|pid| *pid > 1).map(Pid::from_raw))
}

fn property(role: Role, name: &str) -> anyhow::Result<String> {
    systemctl(&["show", "--value", "--property", name], role)
}

fn systemctl(words: &[&str], role: Role) -> anyhow::Result<String> {
    let done =
        Command::new("systemctl").args(words).arg(unit(role)).output().context("cannot run systemctl")?;
    anyhow::ensure!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr).trim());
    Ok(String::from_utf8_lossy(&done.stdout).trim().to_owned())
}

fn unit(role: Role) -> String {
    format!("rhumb-{}.service", service(role))
}

fn service(role: Role) -> Role {
    if role == Role::Engine { Role::RegionAgent } else { role }
}

const FORKED_WITHIN: Duration = Duration::from_secs(1);
