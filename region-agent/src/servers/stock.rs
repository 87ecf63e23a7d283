//! Supervises one hosted server until it is told to drain. An engine that the agent starts has the same
//! [`Life`] as a replica, with more patience.

use crate::config::Config;
use crate::engine_logs::REPLICA_LOG;
use crate::gpus::Devices;
use crate::node::Node;
use crate::processes::{Process, Processes};
use crate::replicas::clock::Clock;
use crate::servers::process;
use crate::servers::server::Server;
use crate::servers::watchdog::Watchdog;
use crate::supervisor::life::{Action, Event, KillReason, Life, Patience, Stage};
use bytes::Bytes;
use http::Response;
use outbound::probe::{Probe, ProbeError};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use stock::Gauges;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};
use types::error::chain;
use types::intent::{Launch, Supervision};
use types::{Condition, Engine};

pub(crate) struct Supervisor {
    pub(crate) node: Arc<Node>,
    pub(crate) config: Arc<Config>,
    pub(crate) processes: Arc<Processes>,
    pub(crate) server: Arc<Server>,
    pub(crate) drain: CancellationToken,
    pub(crate) once: Option<Once>,
}

/// For a replica of the planner, whose own task drains it and starts it again.
pub(crate) struct Once {
    pub(crate) devices: Devices,
    /// Its entry in `commands`, unless that is the engine's name.
    pub(crate) program: Option<String>,
    /// It is a process of a group that serves no HTTP, so it counts as well for as long as it runs.
    pub(crate) is_worker: bool,
}

impl Supervisor {
    /// Returns when the server was told to drain, has finished its requests and has ended.
    pub(crate) async fn run(self, supervision: Supervision) {
        match supervision {
            Supervision::Launch(launch) => self.keep_running(&launch).await,
            Supervision::Attach(address) => {
                self.drain.run_until_cancelled(self.watch(address)).await;
                self.finish_requests().await;
            }
        }
    }

    /// Follows whether an attached engine is there. Edges find out all else themselves.
    async fn watch(&self, address: SocketAddr) {
        self.server.state().address = Some(address);
        loop {
            let next = Instant::now() + PROBE_EVERY;
            let (condition, detail) = match get(address, MODELS).await {
                Err(ProbeError::Refused(_)) => {
                    (Condition::Stopped, format!("nothing listens at {address} on its host"))
                }
                Err(error @ ProbeError::Connect(..)) => (Condition::Stopped, chain(&error)),
                // It may only be busy.
                Ok(_) | Err(_) => (Condition::Serving, String::new()),
            };
            if self.server.state().condition != condition {
                info!(server = %self.server.name, state = %condition, "attached engine changed its state");
            }
            self.server.set(condition, detail);
            sleep_until(next).await;
        }
    }

    async fn keep_running(&self, launch: &Launch) {
        let start = Duration::from_secs(launch.start_seconds.into());
        let (clock, patience) = (Clock::start(), Patience { start, missed_probes: launch.hang_seconds });
        let mut life = Life::new(0, patience, clock.now());
        let (mut process, mut watchdog) = (None, Watchdog::default());
        loop {
            let stage = life.stage();
            let event = tokio::select! {
                () = self.drain.cancelled(), if stage != Stage::Draining => Event::Drain,
                event = self.next_event(process.as_mut(), &mut watchdog, launch, stage) => event,
                () = clock.sleep_until(life.wakes_at()) => Event::Woke,
            };
            if event == Event::Exited
                && let Some(ended) = process.take()
            {
                self.note_exit(ended, stage).await;
            }
            match (life.on(event, clock.now()), &mut process) {
                (Action::Start { .. }, _) => (process, watchdog) = (self.start(launch), Watchdog::default()),
                (Action::Announce, _) if event == Event::Ready => {
                    info!(server = %self.server.name, "engine ready");
                    let mut state = self.server.state();
                    (state.start, state.ready_at) =
                        (process.as_ref().and_then(Process::age), Some(std::time::Instant::now()));
                    drop(state);
                    self.server.set(Condition::Serving, "");
                }
                (Action::Kill(reason), Some(process)) => self.kill(process, reason, launch).await,
                // Killing an engine breaks its streams at once, and edges resume them elsewhere.
                (Action::Terminate, Some(process)) if !self.server.in_flight.is_empty() => {
                    warn!(server = %self.server.name, "requests did not finish within drain_seconds; killing engine");
                    process.stop(Duration::ZERO).await;
                }
                (Action::Terminate, Some(process)) => drop(process.stop(STOP_MAX).await),
                (Action::Finish, _) => return,
                (Action::Rest(_), _) if self.once.is_some() => return,
                _ => {}
            }
        }
    }

    async fn next_event(
        &self,
        process: Option<&mut Process>,
        watchdog: &mut Watchdog,
        launch: &Launch,
        stage: Stage,
    ) -> Event {
        let Some(process) = process else {
            // Unless it rests, the process could not be started.
            return if stage == Stage::Gone { std::future::pending().await } else { Event::Exited };
        };
        let address = process.address;
        let is_worker = self.once.as_ref().is_some_and(|once| once.is_worker);
        let progress = async {
            match stage {
                Stage::Starting if is_worker => Event::Ready,
                Stage::Serving if is_worker => {
                    let _ = process::bound_log(&self.log()).await;
                    tokio::time::sleep(PROBE_EVERY).await;
                    Event::ProbeAnswered
                }
                Stage::Draining if self.once.is_some() => Event::Stop,
                Stage::Starting => until_ready(address).await,
                Stage::Serving => self.probe(address, watchdog, launch).await,
                Stage::Draining => self.finish_requests().await,
                Stage::Gone => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            _ = process.wait() => Event::Exited,
            event = progress => event,
        }
    }

    /// Takes a second for each probe, so that missed ones count seconds.
    async fn probe(&self, address: SocketAddr, watchdog: &mut Watchdog, launch: &Launch) -> Event {
        loop {
            let next = Instant::now() + PROBE_EVERY;
            // Nobody has to act if this fails: the engine runs without a log then.
            let _ = process::bound_log(&self.log()).await;
            let has_requests = !self.server.in_flight.is_empty();
            // Reading its metrics would wake llama.cpp, or keep it awake.
            let rests = launch.engine == Engine::LlamaCpp && watchdog.is_unused() && !has_requests;
            let rests = rests && !(self.once.is_some() && self.server.state().is_shared);
            let page = get(address, if rests { MODELS } else { "/metrics" }).await.ok();
            let gauges = page.map(|page| Gauges::parse(launch.engine, page.body()));
            self.server.measure(gauges.and_then(|gauges| gauges.waiting));
            self.server.state().is_shared &= gauges.is_none_or(|gauges| gauges.running.unwrap_or(0) > 0);
            let event = watchdog.judge(gauges, has_requests);
            sleep_until(next).await;
            if let Some(event) = event {
                let missed = &mut self.server.state().missed_probes;
                *missed = if event == Event::ProbeMissed { *missed + 1 } else { 0 };
                return event;
            }
        }
    }

    /// Refuses new requests, and waits for the running ones.
    async fn finish_requests(&self) -> Event {
        info!(server = %self.server.name, in_flight = self.server.in_flight.len(), "engine draining");
        self.server.set(Condition::Draining, "its agent stops, or its node was changed");
        self.server.in_flight.close();
        let _ = tokio::time::timeout(self.config.drain, self.server.in_flight.wait()).await;
        Event::Stop
    }

    fn start(&self, launch: &Launch) -> Option<Process> {
        let (server, ip) = (&self.server, self.config.engines_first.ip());
        let devices = self.once.as_ref().map(|once| once.devices.clone()).unwrap_or_default();
        let entry = self
            .once
            .as_ref()
            .and_then(|once| once.program.clone())
            .unwrap_or_else(|| launch.engine.to_string());
        let started = match self.config.commands.get(&entry) {
            Some(command) => {
                process::start(&self.processes, &server.name, command, launch, devices, ip, &self.log())
                    .map_err(|error| format!("its agent cannot run `{}`: {error}", command.join(" ")))
            }
            None => Err(format!("`commands` in its agent's configuration has no entry for {entry}")),
        };
        let process = started.inspect_err(|reason| {
            error!(server = %server.name, reason, "cannot start engine");
            server.set(Condition::Stopped, reason);
        });
        let process = process.ok()?;
        info!(server = %server.name, pid = process.id(), address = %process.address, "engine started");
        self.node.metrics.engine_starts.inc();
        let mut state = server.state();
        (state.address, state.pid) = (Some(process.address), process.id());
        (state.starts, state.is_shared) = (state.starts + 1, process.age().is_none());
        // After a failure the reason stays, so that an engine which fails at each start does not seem to load forever.
        if state.condition == Condition::Loading {
            state.detail = format!("its agent has started it; log: {}", self.log().display());
        }
        Some(process)
    }

    async fn kill(&self, process: &mut Process, reason: KillReason, launch: &Launch) {
        let reason = match reason {
            KillReason::NotReadyInTime => {
                format!("was not ready after start_seconds ({})", launch.start_seconds)
            }
            KillReason::MissedProbes => {
                format!("computed nothing for hang_seconds ({})", launch.hang_seconds)
            }
        };
        warn!(server = %self.server.name, reason, "killing engine");
        self.stopped(&reason);
        process.stop(Duration::ZERO).await;
    }

    async fn note_exit(&self, mut ended: Process, stage: Stage) {
        let status = ended.wait().await;
        match stage {
            Stage::Starting | Stage::Serving => {
                warn!(server = %self.server.name, status, log = %self.log().display(), "engine exited; starting it again");
                self.stopped(&format!("exited with {status}"));
            }
            Stage::Draining | Stage::Gone => info!(server = %self.server.name, status, "engine exited"),
        }
        self.node.metrics.engine_exits.inc();
        self.server.state().pid = None;
        ended.stop(Duration::ZERO).await;
    }

    fn stopped(&self, reason: &str) {
        let again = if self.once.is_some() { "" } else { ", and its agent starts it again" };
        let detail = format!("it {reason}{again}; log: {}", self.log().display());
        self.server.set(Condition::Stopped, detail);
    }

    fn log(&self) -> PathBuf {
        let kind = if self.once.is_some() { REPLICA_LOG } else { "server-" };
        self.config.logs.join(format!("{kind}{}.log", self.server.name))
    }
}

/// vLLM opens its port last, and llama.cpp answers 503 while it loads. An engine that asks for a key is ready too.
async fn until_ready(address: SocketAddr) -> Event {
    while !get(address, MODELS).await.is_ok_and(|answer| !answer.status().is_server_error()) {
        tokio::time::sleep(READY_EVERY).await;
    }
    Event::Ready
}

async fn get(address: SocketAddr, path: &str) -> Result<Response<Bytes>, ProbeError> {
    Probe { timeout: PROBE_EVERY, ..Probe::new(path) }.send(address).await
}

const MODELS: &str = "/v1/models";
const PROBE_EVERY: Duration = Duration::from_secs(1);
/// A request may be waiting for it.
const READY_EVERY: Duration = Duration::from_millis(50);
/// An idle vLLM needs some seconds to stop its workers.
const STOP_MAX: Duration = Duration::from_secs(10);
