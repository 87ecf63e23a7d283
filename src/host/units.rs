//! Starts and stops the roles of a host: with systemd if the package's units are there, otherwise by saying how.

use super::layout::Layout;
use super::step;
use anyhow::{Context, bail};
use http::StatusCode;
use identity::Role;
use outbound::probe;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use terminal::failure::{Problems, TryLater};
use terminal::say;
use tokio::time::{Instant, sleep};

pub fn name(role: Role) -> String {
    format!("rhumb-{role}")
}

pub fn are_installed(layout: &Layout) -> bool {
    layout.is_system()
        && Path::new("/run/systemd/system").exists()
        && systemctl(&["cat"], &[Role::Edge]).is_ok()
}

pub fn stop(layout: &Layout, roles: &[Role]) -> anyhow::Result<()> {
    if roles.is_empty() || !are_installed(layout) {
        return Ok(());
    }
    systemctl(&["disable", "--now"], roles)
}

/// Starts a role again that was stopped in vain.
pub fn resume(layout: &Layout, role: Role) {
    if are_installed(layout)
        && layout.config(role).exists()
        && let Err(error) = systemctl(&["enable", "--now", "--no-block"], &[role])
    {
        say!("note: {} is stopped: {error}", name(role));
    }
}

/// Enables or disables the unit that runs `rhumb host leave` when the host powers off.
pub fn leave_at_shutdown(layout: &Layout, is_wanted: bool) -> anyhow::Result<()> {
    match (is_wanted, are_installed(layout)) {
        (true, true) => systemctl(&["enable", "--now", LEAVE], &[]),
        (true, false) => {
            say!(
                "note: without the units of Rhumb's package, run `rhumb host leave --yes` at shutdown yourself"
            );
            Ok(())
        }
        // It may be what runs this command, so it is not stopped.
        (false, true) if systemctl(&["is-enabled", LEAVE], &[]).is_ok() => {
            systemctl(&["disable", "--no-reload", LEAVE], &[])
        }
        (false, _) => Ok(()),
    }
}

/// Returns when the roles are ready. Returns false if the operator has to start them.
pub async fn start(layout: &Layout, roles: &[Role]) -> anyhow::Result<bool> {
    if !are_installed(layout) {
        say!("The units of Rhumb's package are not in use here. Start these, and keep them running:");
        for role in roles {
            let word = match role {
                Role::ControlPlane => "voter",
                Role::RegionAgent => "agent",
                other => other.as_str(),
            };
            say!("  rhumb run {word} --config {}", layout.config(*role).display());
        }
        return Ok(false);
    }
    let failed = |problem: String| {
        Problems::one(problem, "the files of this host are complete; `rhumb doctor` finds the cause")
    };
    systemctl(&["enable", "--now"], roles).map_err(|error| failed(format!("{error:#}")))?;
    let deadline = Instant::now() + READY_WITHIN;
    for role in roles {
        let admin = layout.configured(*role)?.admin;
        while let Some(reason) = waits_for(admin).await.filter(|reason| !is_idle(reason)) {
            if Instant::now() > deadline {
                if reason == types::admin::FIRST_REPLICA {
                    say!("note: the replicas of this host are still starting; `rhumb status` shows them");
                    break;
                }
                let error = failed(format!(
                    "{} is not ready after {} s: {reason}",
                    name(*role),
                    READY_WITHIN.as_secs()
                ));
                let runs = probe::get(admin, "/livez").await.is_ok();
                return Err(if runs { TryLater(error).into() } else { error });
            }
            sleep(ASK_EVERY).await;
        }
    }
    step("started", roles.iter().map(|role| name(*role)).collect::<Vec<_>>().join(", "));
    Ok(true)
}

/// Why the role with this admin address is not ready; `None` if it is.
pub async fn waits_for(admin: SocketAddr) -> Option<String> {
    match probe::get(admin, "/readyz").await {
        Ok((StatusCode::OK, _)) => None,
        Ok((_, reason)) => Some(String::from_utf8_lossy(&reason).trim_end().replace('\n', "; ")),
        Err(error) => Some(error.to_string()),
    }
}

/// Whether an agent is not ready only because it has nothing to run.
pub fn is_idle(waits_for: &str) -> bool {
    waits_for == types::admin::NO_REPLICAS
}

fn systemctl(words: &[&str], roles: &[Role]) -> anyhow::Result<()> {
    let units = roles.iter().map(|role| name(*role));
    let output = Command::new("systemctl")
        .arg("--quiet")
        .args(words)
        .args(units)
        .output()
        .context("cannot run systemctl")?;
    if !output.status.success() {
        bail!("systemctl {} failed: {}", words.join(" "), String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}

const LEAVE: &str = "rhumb-leave";
const READY_WITHIN: Duration = Duration::from_secs(60);
const ASK_EVERY: Duration = Duration::from_millis(100);
