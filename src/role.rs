//! Runs one process of the system: what all roles do when they start and stop.

mod admin_api;
mod huge_pages;
pub mod logging;

use crate::check;
use crate::host::layout::Configured;
use anyhow::Context;
use identity::Role;
use outbound::probe;
use std::path::Path;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

pub fn edge(config: &Path) -> anyhow::Result<()> {
    begin()?;
    let prepared = check::prepare_edge(config)
        .map_err(|problems| anyhow::anyhow!(problems.join("\n")).context("the edge cannot start"))?;
    keep_watchdog(config, Role::Edge)?;
    serve(|shutdown| async { edge::run(prepared, shutdown).await.context("the edge cannot start") })
}

pub fn control_plane(config: &Path) -> anyhow::Result<()> {
    begin()?;
    let prepared = check::prepare_control_plane(config)
        .map_err(|problems| anyhow::anyhow!(problems.join("\n")).context("the control plane cannot start"))?;
    keep_watchdog(config, Role::ControlPlane)?;
    serve(|shutdown| async {
        control_plane::run(prepared, Some(admin_api::API), shutdown).await.context("the control plane failed")
    })
}

pub fn region_agent(config: &Path) -> anyhow::Result<()> {
    begin()?;
    keep_watchdog(config, Role::RegionAgent)?;
    let config: region_agent::Config = configuration::read::<region_agent::File, _>(config, "region-agent")?;
    serve(|shutdown| async {
        region_agent::run(config, shutdown).await.context("the region agent cannot start")
    })
}

pub fn dns(config: &Path) -> anyhow::Result<()> {
    begin()?;
    let prepared = dns::prepare(configuration::read::<dns::File, _>(config, "dns")?)?;
    keep_watchdog(config, Role::Dns)?;
    serve(|shutdown| async { dns::run(prepared, shutdown).await.context("the name server cannot start") })
}

pub fn engine(config: engine::Config) -> anyhow::Result<()> {
    begin()?;
    // Weights are read from start to end, which huge pages speed up.
    huge_pages::allow_for_data(true);
    // The engine itself logs where it listens.
    serve(|shutdown| async { engine::run(config, shutdown, None).await.context("the engine failed") })
}

pub fn search(config: search::Config) -> anyhow::Result<()> {
    begin()?;
    serve(|shutdown| async { search::run(config, shutdown).await.context("the search replica failed") })
}

fn begin() -> anyhow::Result<()> {
    logging::start()?;
    daemon::lifeline::watch().context("cannot watch the parent process")?;
    daemon::raise_open_files();
    // A development build has several times as much code, and is replaced too often.
    if !cfg!(debug_assertions) {
        huge_pages::use_for_code();
    }
    // Many small allocations fill pages of two megabytes badly: without huge pages a voter with ten thousand tenants
    // takes 68 MB instead of 120.
    huge_pages::allow_for_data(false);
    Ok(())
}

/// Tells systemd that the role is alive whenever its admin port responds, which a process that hangs does not.
fn keep_watchdog(config: &Path, role: Role) -> anyhow::Result<()> {
    if !daemon::systemd::is_listening() {
        return Ok(());
    }
    let admin = Configured::read(config, role)?.admin;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let watch = move || {
        loop {
            std::thread::sleep(WATCHDOG_EVERY);
            if runtime.block_on(probe::get(admin, "/livez")).is_ok() {
                daemon::systemd::is_alive();
            }
        }
    };
    std::thread::Builder::new().name("watchdog".to_owned()).spawn(watch)?;
    Ok(())
}

/// Runs a role until it exits on its own, or until SIGTERM or Ctrl-C, after which it shuts down gracefully.
fn serve<F>(run: impl FnOnce(CancellationToken) -> F) -> anyhow::Result<()>
where
    F: Future<Output = anyhow::Result<()>>,
{
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let shutdown = CancellationToken::new();
    let ended = runtime.block_on(async {
        let mut terminate = signal(SignalKind::terminate()).context("cannot listen for signals")?;
        let mut interrupt = signal(SignalKind::interrupt()).context("cannot listen for signals")?;
        let stop = shutdown.clone();
        tokio::spawn(async move {
            for _ in 0..2 {
                tokio::select! {
                    _ = terminate.recv() => {}
                    _ = interrupt.recv() => {}
                }
                if stop.is_cancelled() || daemon::sabotage::is_off("graceful-stop") {
                    warn!("second signal; stopping immediately");
                    std::process::exit(1);
                }
                info!("stopping; a second signal stops immediately");
                stop.cancel();
            }
        });
        run(shutdown).await
    });
    // Everything is drained by now, and a thread that hangs must not keep the process alive.
    runtime.shutdown_timeout(LINGER_MAX);
    ended
}

const LINGER_MAX: Duration = Duration::from_secs(1);
/// A sixth of `WatchdogSec` in the units.
const WATCHDOG_EVERY: Duration = Duration::from_secs(5);
