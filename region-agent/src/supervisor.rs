//! Supervises the process of an engine: waits for the next event, asks [`life`] what to do, and does it.
//!
//! What differs between engines is their [`Kind`]: [built in](crate::replicas::built_in) or
//! [stock](crate::servers::stock).

pub mod life;

use crate::processes::Process;
use life::{Action, Event, KillReason, Life, Stage};
use prometheus::IntCounter;
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::field::display;
use tracing::{error, info, warn};
use types::Monotonic;

/// How an engine is started and probed, and who learns of its state.
pub(crate) trait Kind {
    /// What belongs to one start of the engine.
    type Run;
    /// The pause between the probes of an engine that is not ready yet.
    const READY_EVERY: Duration;
    /// How long an idle engine may take to end.
    const STOP_MAX: Duration;

    /// `start` counts the earlier starts.
    fn log_fields(&self, start: u32) -> LogFields;
    /// The reason in the words of its settings.
    fn describe(&self, reason: KillReason) -> String {
        format!("{reason:?}")
    }
    /// Runs before each start, and is dropped if the engine drains meanwhile.
    async fn prepare(&mut self) {}
    /// Starts the process or adopts it, or says why it cannot.
    fn start(&self, start: u32) -> Result<(Process, Self::Run), String>;
    async fn is_ready(&self, run: &mut Self::Run, address: SocketAddr) -> bool;
    /// Waits until a probe of the serving engine is due, and returns its outcome.
    async fn probe(&self, run: &mut Self::Run, address: SocketAddr) -> Event;
    /// Waits until a draining engine has finished its requests, or their time is over.
    async fn until_drained(&self, run: &Self::Run);
    fn is_busy(&self, run: &Self::Run) -> bool;
    fn note(&self, run: &mut Self::Run, change: Change<'_>);
    /// Called after each event, with the process if there is one.
    fn publish(&self, _life: &Life, _running: Option<(&Process, &Self::Run)>) {}
}

/// How the log names an engine. Operators filter by these fields, and those that are `None` are left out.
#[derive(Default)]
pub(crate) struct LogFields {
    pub(crate) replica: Option<String>,
    pub(crate) server: Option<String>,
    pub(crate) model: Option<String>,
    /// The file with the engine's own output.
    pub(crate) log: Option<String>,
}

/// What decides whether an engine gets requests.
pub(crate) enum Change<'a> {
    /// `took` is `None` if the engine was adopted.
    Ready {
        took: Option<Duration>,
    },
    ProbeAnswered,
    Draining,
    Killed(KillReason),
    /// It has crashed unless it was draining or killed.
    Exited {
        status: &'a str,
        has_crashed: bool,
    },
}

/// Starts the engine again whenever it ends, which `exits` counts. Returns when it was told to drain, has finished and
/// has ended.
pub(crate) async fn keep_running(
    mut kind: impl Kind,
    mut life: Life,
    exits: &IntCounter,
    drain: &CancellationToken,
) {
    let mut rest = Some(Duration::ZERO);
    while let Some(delay) = rest {
        let prepared = drain.run_until_cancelled(async {
            sleep(delay).await;
            kind.prepare().await;
        });
        let Some(()) = prepared.await else { return };
        rest = run_once(&kind, &mut life, exits, drain.cancelled()).await;
    }
}

/// Starts the engine, and returns when it has ended: with the delay before the next start, or with `None` if `drain`
/// has told it to end.
pub(crate) async fn run_once<K: Kind>(
    kind: &K,
    life: &mut Life,
    exits: &IntCounter,
    drain: impl Future<Output = ()>,
) -> Option<Duration> {
    let began = Instant::now();
    let now = || Monotonic::from_micros(began.elapsed().as_micros() as u64);
    let start = life.start(now());
    let LogFields { replica, server, model, log } = kind.log_fields(start);
    let [replica, server, model, log] = [replica, server, model, log].map(|field| field.map(display));
    let (mut process, mut run) = match kind.start(start) {
        Ok(started) => started,
        Err(reason) => {
            error!(replica, server, reason, "cannot start engine");
            let delay = life.rest();
            kind.publish(life, None);
            return Some(delay);
        }
    };
    let (address, mut drain) = (process.address, pin!(drain));
    info!(replica, server, pid = process.id(), %address, model, "engine started");
    loop {
        kind.publish(life, Some((&process, &run)));
        let (stage, deadline) = (life.stage(), life.wakes_at());
        let event = tokio::select! {
            // The exit comes before the progress, so that a process that has ended is not asked to end.
            biased;
            () = &mut drain, if stage != Stage::Draining => Event::Drain,
            _ = process.wait() => Event::Exited,
            event = progress(kind, &mut run, address, stage) => event,
            () = async { sleep(deadline.unwrap_or_default().since(now())).await }, if deadline.is_some() => Event::Woke,
        };
        let action = life.on(event, now());
        match action {
            Action::Nothing => {}
            Action::Announce if event == Event::Ready => {
                info!(replica, server, "engine ready");
                kind.note(&mut run, Change::Ready { took: process.age() });
            }
            Action::Announce => kind.note(&mut run, Change::ProbeAnswered),
            Action::Withdraw => kind.note(&mut run, Change::Draining),
            Action::Kill(reason) => {
                warn!(replica, server, reason = kind.describe(reason), "killing engine");
                kind.note(&mut run, Change::Killed(reason));
                process.stop(Duration::ZERO).await;
            }
            // An engine that is asked to end would first finish its requests, beyond the promised time. Killing it
            // breaks its streams at once, and edges resume them elsewhere.
            Action::Terminate if kind.is_busy(&run) => {
                warn!(replica, server, "requests did not finish within drain_seconds; killing engine");
                process.stop(Duration::ZERO).await;
            }
            Action::Terminate => {
                if !process.stop(K::STOP_MAX).await {
                    warn!(replica, server, "engine ignored SIGTERM; killed it");
                }
            }
            Action::Rest(_) | Action::Finish => {
                let (status, has_crashed) =
                    (process.wait().await, matches!(stage, Stage::Starting | Stage::Serving));
                kind.note(&mut run, Change::Exited { status: &status, has_crashed });
                exits.inc();
                // Its workers may still hold their GPUs.
                process.stop(Duration::ZERO).await;
                kind.publish(life, None);
                let Action::Rest(delay) = action else {
                    info!(replica, server, status, "engine exited");
                    return None;
                };
                warn!(replica, server, status, log, ?delay, "engine exited; starting it again after a delay");
                return Some(delay);
            }
        }
    }
}

async fn progress<K: Kind>(kind: &K, run: &mut K::Run, address: SocketAddr, stage: Stage) -> Event {
    match stage {
        Stage::Starting => {
            while !kind.is_ready(run, address).await {
                sleep(K::READY_EVERY).await;
            }
            Event::Ready
        }
        Stage::Serving => kind.probe(run, address).await,
        Stage::Draining => {
            kind.until_drained(run).await;
            Event::Stop
        }
        Stage::Gone => std::future::pending().await,
    }
}
