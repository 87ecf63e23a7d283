//! Faults of processes, by signals.

use super::making::{Bite, Making, PROCESSES, counted};
use crate::site::{DRAIN_SECONDS, Site};
use anyhow::Context;
use futures_util::future::try_join_all;
use nix::sys::signal::{SIGCONT, SIGKILL, SIGSTOP, SIGTERM, Signal, kill as send};
use nix::unistd::Pid;
use outbound::probe;
use scenario::target::{Process, Role};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use types::admin::replicas::Replica;

pub async fn kill(it: &Making<'_>, engines: Option<u32>) -> Bite {
    counted("killed", end_with(it, SIGKILL, engines).await?, PROCESSES)
}

pub async fn terminate(it: &Making<'_>) -> Bite {
    counted("stopped", end_with(it, SIGTERM, None).await?, PROCESSES)
}

async fn end_with(it: &Making<'_>, how: Signal, engines: Option<u32>) -> anyhow::Result<usize> {
    let found = find_each(it, engines).await?;
    revive_at_end(it);
    let ended = signal(&found.concat(), how);
    let keep_down = async |(process, pids): (&Process, &Vec<Pid>)| {
        while pids.iter().any(runs) {
            if !it.lasts_after(LOOK_EVERY).await {
                return Ok(());
            }
        }
        it.site.keep_down(process)
    };
    try_join_all(it.processes().zip(&found).map(keep_down)).await?;
    it.hold().await;
    // A sandbox cannot start a process that still drains. On a host, systemd waits for it.
    let drain = Duration::from_secs(if it.site.is_host() { 0 } else { DRAIN_SECONDS.into() });
    wait_for_exit(&found.concat(), drain + GONE_WITHIN).await;
    Ok(ended)
}

pub async fn pause(it: &Making<'_>) -> Bite {
    pause_all(it, find(it, None).await?).await
}

pub async fn pause_all(it: &Making<'_>, pids: Vec<Pid>) -> Bite {
    continue_at_end(it, &pids);
    let paused = signal(&pids, SIGSTOP);
    it.hold().await;
    counted("paused", paused, PROCESSES)
}

/// Each life is of another length, so that it ends in another part of the start.
pub async fn crash_loop(it: &Making<'_>) -> Bite {
    let (mut rng, mut killed) = (fastrand::Rng::with_seed(it.order.seed), 0);
    revive_at_end(it);
    loop {
        killed += kill_and_restart(it).await?;
        if !it.lasts_after(Duration::from_millis(rng.u64(LIFE_MS))).await {
            return counted("killed", killed, PROCESSES);
        }
    }
}

pub async fn slow_start(it: &Making<'_>) -> Bite {
    revive_at_end(it);
    kill_and_restart(it).await?;
    limit_cpu(it, 1).await
}

/// As `cpulimit` does it, which needs no privileges.
pub async fn limit_cpu(it: &Making<'_>, percent: u8) -> Bite {
    let (pids, runs) = (find(it, None).await?, PERIOD * u32::from(percent) / 100);
    continue_at_end(it, &pids);
    loop {
        let throttled = signal(&pids, SIGSTOP);
        let goes_on = it.lasts_after(PERIOD - runs).await;
        signal(&pids, SIGCONT);
        if !goes_on || !it.lasts_after(runs).await {
            return counted("throttled", throttled, PROCESSES);
        }
    }
}

async fn kill_and_restart(it: &Making<'_>) -> anyhow::Result<usize> {
    let pids = find(it, None).await?;
    let killed = signal(&pids, SIGKILL);
    until_gone(&pids).await;
    // Until their parent has noticed, it would not start others.
    while find(it, None).await?.iter().any(|pid| pids.contains(pid)) && it.lasts_after(PERIOD / 10).await {}
    // Otherwise systemd would wait before it starts them.
    it.processes().try_for_each(|process| it.site.keep_down(process))?;
    it.processes().try_for_each(|process| it.site.start(process))?;
    Ok(killed)
}

pub async fn find(it: &Making<'_>, engines: Option<u32>) -> anyhow::Result<Vec<Pid>> {
    Ok(find_each(it, engines).await?.concat())
}

/// All are found before the first one is hit, since only their agents know the engines.
async fn find_each(it: &Making<'_>, engines: Option<u32>) -> anyhow::Result<Vec<Vec<Pid>>> {
    let is_meant = |replica: &&Replica| match &it.order.fault {
        scenario::Fault::Kill { role, model, .. } => {
            (role.is_none() || replica.role == *role)
                && model.as_ref().is_none_or(|model| *model == replica.model)
        }
        _ => true,
    };
    let mut found = try_join_all(it.processes().map(|process| it.site.pids_if(process, is_meant))).await?;
    found.iter_mut().for_each(|pids| pids.truncate(engines.map_or(usize::MAX, |most| most as usize)));
    Ok(found)
}

/// Returns how many were there to get it.
pub fn signal(pids: &[Pid], signal: Signal) -> usize {
    pids.iter().filter(|pid| send(**pid, signal).is_ok()).count()
}

fn continue_at_end(it: &Making<'_>, pids: &[Pid]) {
    let pids = pids.to_vec();
    it.undo(async move {
        signal(&pids, SIGCONT);
        Ok(())
    });
}

/// A process that has ended counts as gone before its parent has noticed.
fn runs(pid: &Pid) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    status.rsplit_once(") ").is_some_and(|(_, state)| !state.starts_with('Z'))
}

pub async fn until_gone(pids: &[Pid]) {
    wait_for_exit(pids, GONE_WITHIN).await;
}

async fn wait_for_exit(pids: &[Pid], timeout: Duration) {
    let deadline = Instant::now() + timeout;
    while pids.iter().any(runs) && Instant::now() < deadline {
        sleep(LOOK_EVERY).await;
    }
}

pub fn revive_at_end<'a>(it: &Making<'a>) {
    let services = it.processes().filter(|process| process.role != Role::Engine);
    let site = it.site;
    it.undo(async move { try_join_all(services.map(|process| revive(site, process))).await.map(drop) });
}

pub async fn restore(it: &Making<'_>) -> anyhow::Result<()> {
    signal(&find(it, None).await?, SIGCONT);
    it.processes().try_for_each(|process| it.site.start(process))
}

/// Waits a while for readiness, which can depend on faults that still last. A voter's always does.
async fn revive(site: &Site, process: &Process) -> anyhow::Result<()> {
    let (began, admin) = (Instant::now(), site.admin(process)?);
    loop {
        site.start(process)?;
        let waits = process.role != Role::ControlPlane && began.elapsed() < READY_WITHIN;
        match probe::get(admin, "/readyz").await {
            Ok((status, _)) if status.is_success() || !waits => return Ok(()),
            Err(error) if began.elapsed() > RUNS_WITHIN => {
                return Err(error)
                    .with_context(|| format!("{}/{} does not start", process.role, process.region));
            }
            _ => sleep(Duration::from_millis(100)).await,
        }
    }
}

/// The period of the kernel's own CPU limits.
const PERIOD: Duration = Duration::from_millis(100);
const LOOK_EVERY: Duration = Duration::from_millis(10);
const LIFE_MS: std::ops::Range<u64> = 50..1_000;
const GONE_WITHIN: Duration = Duration::from_secs(10);
const READY_WITHIN: Duration = Duration::from_secs(10);
const RUNS_WITHIN: Duration = Duration::from_secs(30);
