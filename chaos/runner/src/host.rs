//! The injector on a host of a cluster: `rhumb-fault@ID.service`, which runs as root.
//!
//! Roles are less trusted than root. So a [`follower`] talks to the voters as the role's user, and what it passes on is
//! only a request: [`policy`] decides, and the only processes that can be hit are those of Rhumb's [`units`].

pub mod follower;
pub mod policy;

use crate::faults;
use crate::injector::line;
use crate::order::Order;
use crate::site::{Site, process_of, units};
use anyhow::Context;
use client::drill::{self, Hit, Part, Progress};
use follower::Told;
use nix::unistd::User;
use policy::Policy;
use scenario::observation::Outcome;
use scenario::target::{Role, Victim};
use scenario::{Fault, Time};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use terminal::table::printable;
use terminal::{failure, say};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Lines, Take};
use tokio::process::{ChildStdin, ChildStdout, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

/// Root's end of the pipes to the follower.
struct Follower {
    progress: ChildStdin,
    told: Lines<BufReader<Take<ChildStdout>>>,
}

/// `packaging/fault` has put the role's name and its request into the directory of the fault.
#[tokio::main(flavor = "current_thread")]
pub async fn serve(id: u64) -> anyhow::Result<()> {
    tokio::spawn(async {
        loop {
            daemon::systemd::is_alive();
            sleep(ALIVE_EVERY).await;
        }
    });
    let directory = Path::new(FAULTS).join(id.to_string());
    let role = std::fs::read_to_string(directory.join("role")).context("no role has asked for this fault")?;
    let user = User::from_name(&format!("rhumb-{}", role.trim()))?.context("the role has no user")?;
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["drill", "follow"]).env_clear().uid(user.uid.as_raw()).gid(faults::EXEMPT_GROUP);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    let (progress, told) = child.stdin.take().zip(child.stdout.take()).expect("both are pipes");
    let mut follower = Follower { progress, told: BufReader::new(told.take(TOLD_BYTES_MAX)).lines() };
    follower.progress.write_all(&std::fs::read(directory.join("request"))?).await?;
    let progress = match obey(id, &directory, &mut follower).await {
        Ok(outcome) => Progress::Reverted(serde_json::to_string(&outcome)?),
        Err(error) => {
            Progress::Failed(failure::chain(&error).join(": ").chars().take(REASON_CHARS_MAX).collect())
        }
    };
    say!("{progress:?}");
    follower.report(&progress).await;
    // It ends when the runner has the outcome.
    let _ = timeout(2 * follower::REPORTS_FOR, child.wait()).await;
    Ok(())
}

async fn obey(id: u64, directory: &Path, follower: &mut Follower) -> anyhow::Result<Outcome> {
    let Ok(Told::Prepare(request)) = timeout(PREPARED_WITHIN, follower.next()).await else {
        anyhow::bail!("no majority of the voters knows this fault");
    };
    let order = accept(id, &request)?;
    follower.report(&Progress::Ready).await;
    if !matches!(timeout(PREPARED_WITHIN, follower.next()).await, Ok(Told::Make)) {
        return Ok(Outcome::default());
    }
    say!("{} for {}: {}", order.fault.describe(), order.lasts, printable(&drill::list(&request.hits)));
    // For `packaging/fault revert`, should this process die.
    let (hit, roles) = (directory.join("hit"), order.victims.iter().filter_map(Victim::process));
    let (site, end) = (Site::Host { fault: id, peers: request.peers }, CancellationToken::new());
    let (mut terminated, mut is_lapsed) = (signal(SignalKind::terminate())?, false);
    std::fs::write(&hit, String::from_iter(roles.map(|it| format!("{}\n", it.role))))?;
    let ending = async {
        tokio::select! {
            told = follower.next() => is_lapsed = !matches!(told, Told::Revert),
            _ = terminated.recv() => is_lapsed = true,
        }
        end.cancel();
        std::future::pending().await
    };
    let outcome = tokio::select! {
        outcome = faults::make(&site, &order, &end) => outcome?,
        never = ending => never,
    };
    if outcome.not_reverted.is_none() {
        std::fs::remove_file(hit)?;
        anyhow::ensure!(
            !is_lapsed,
            "it was reverted early, because its lease expired or its unit was stopped"
        );
    }
    Ok(outcome)
}

fn accept(seed: u64, request: &drill::Order) -> anyhow::Result<Order> {
    let fault: Fault =
        serde_json::from_str(&request.fault).context("this release does not know the fault")?;
    let lasts = Time::millis(request.lasts_ms);
    Policy::read()?.allows(&fault, lasts, request.is_wide)?;
    let victim = |Hit { host, part }: &Hit| match part {
        Part::Process(role) => process_of(*role, host).map(Victim::Process),
        Part::Engines => process_of(types::access::Role::RegionAgent, host)
            .map(|agent| Victim::Process(scenario::target::Process { role: Role::Engine, ..agent })),
        Part::To(region) => Some(Victim::Link { from: host.region.clone(), to: region.clone() }),
        Part::From(region) => Some(Victim::Link { from: region.clone(), to: host.region.clone() }),
    };
    let victims = Vec::from_iter(request.hits.iter().filter_map(victim));
    // The end of a fault must not start what an operator has stopped.
    for process in victims.iter().filter_map(Victim::process).filter(|it| it.role != Role::Engine) {
        anyhow::ensure!(units::is_wanted(process.role)?, "its {} is stopped", process.role);
    }
    Ok(Order { fault, victims, lasts, seed })
}

impl Follower {
    async fn next(&mut self) -> Told {
        let line = self.told.next_line().await.ok().flatten();
        line.and_then(|line| serde_json::from_str(&line).ok()).unwrap_or(Told::Lapsed)
    }

    async fn report(&mut self, progress: &Progress) {
        // If it has died, `next` says so.
        let _ = self.progress.write_all(&line(progress)).await;
    }
}

const FAULTS: &str = "/run/rhumb/faults";
/// A fifth of the unit's `WatchdogSec`.
const ALIVE_EVERY: Duration = Duration::from_secs(2);
/// Longer than the runner waits for the slowest host.
const PREPARED_WITHIN: Duration = Duration::from_secs(45);
/// The addresses of 10,000 hosts.
const TOLD_BYTES_MAX: u64 = 1 << 20;
/// Voters limit the size of a report.
const REASON_CHARS_MAX: usize = 500;
