//! A stock engine under its [supervisor](crate::supervisor), or attached without one.

use crate::engine_logs::REPLICA_LOG;
use crate::gpus::Devices;
use crate::hosted::{Server, exits};
use crate::node::Host;
use crate::processes::Process;
use crate::servers::process;
use crate::servers::variables::OwnVariables;
use crate::servers::watchdog::Watchdog;
use crate::supervisor::life::{Event, KillReason, Life, Timeouts};
use crate::supervisor::{self, Change, Kind, LogFields};
use bytes::Bytes;
use http::Response;
use outbound::probe::{Probe, ProbeError};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use stock::Gauges;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use tracing::info;
use types::error::chain;
use types::fleet::ExitCause;
use types::intent::{Launch, Supervision};
use types::{Condition, Engine};

pub(crate) struct StockEngine {
    pub(crate) host: Host,
    pub(crate) server: Arc<Server>,
    pub(crate) launch: Launch,
    pub(crate) member: Option<PoolMember>,
}

/// A replica of the planner, whose own task drains it and starts it again.
pub(crate) struct PoolMember {
    pub(crate) devices: Devices,
    /// Its entry in `commands`, unless that is the engine's name.
    pub(crate) program: Option<String>,
    /// It is a process of a group that serves no HTTP, so it counts as well for as long as it runs.
    pub(crate) is_worker: bool,
}

/// Returns when the server was told to drain, has finished its requests and has ended.
pub(super) async fn run(host: Host, server: Arc<Server>, supervision: Supervision, drain: CancellationToken) {
    match supervision {
        Supervision::Launch(launch) => {
            let engine = StockEngine { host: host.clone(), server, launch, member: None };
            let life = engine.life();
            supervisor::keep_running(engine, life, &host.node.metrics.engine_exits, &drain).await;
        }
        Supervision::Attach(address) => {
            drain.run_until_cancelled(watch(&server, address)).await;
            refuse_requests(&server);
            let _ = timeout(host.config.drain, server.in_flight.wait()).await;
        }
    }
}

impl Kind for StockEngine {
    type Run = Watchdog;
    /// A request may be waiting for it.
    const READY_EVERY: Duration = Duration::from_millis(50);
    /// An idle vLLM needs some seconds to stop its workers.
    const STOP_MAX: Duration = Duration::from_secs(10);

    fn log_fields(&self, _: u32) -> LogFields {
        let (server, log) = (self.server.name.to_string(), self.log().display().to_string());
        LogFields { server: Some(server), log: Some(log), ..LogFields::default() }
    }

    fn describe(&self, reason: KillReason) -> String {
        let Launch { start_seconds, hang_seconds, .. } = self.launch;
        match reason {
            KillReason::NotReadyInTime => format!("was not ready after start_seconds ({start_seconds})"),
            KillReason::MissedProbes => format!("computed nothing for hang_seconds ({hang_seconds})"),
        }
    }

    fn start(&self, _: u32) -> Result<(Process, Watchdog), String> {
        let Self { host: Host { node, config, processes }, server, launch, member } = self;
        let devices = member.as_ref().map(|member| member.devices.clone()).unwrap_or_default();
        let program = member.as_ref().and_then(|member| member.program.clone());
        let (entry, ip) = (program.unwrap_or_else(|| launch.engine.to_string()), config.engines_first.ip());
        let start = |command: &[String]| {
            let own = OwnVariables::new(command, launch, &config.data)?;
            server.adapters.set_engine(launch.engine, own.adapter_key.clone());
            process::start(processes, &server.name, command, (launch, &own), devices, ip, &self.log())
        };
        let started = match config.commands.get(&entry) {
            Some(command) => start(command)
                .map_err(|error| format!("its agent cannot run `{}`: {error}", command.join(" "))),
            None => Err(format!("`commands` in its agent's configuration has no entry for {entry}")),
        };
        let process = started.inspect_err(|reason| server.set(Condition::Stopped, reason))?;
        node.metrics.engine_starts.inc();
        let mut state = server.state();
        (state.address, state.pid) = (Some(process.address), process.id());
        (state.starts, state.is_shared) = (state.starts + 1, process.age().is_none());
        // After a failure the reason stays, so that an engine which fails at each start does not seem to load forever.
        if state.condition == Condition::Loading {
            state.detail = format!("its agent has started it; log: {}", self.log().display());
        }
        Ok((process, Watchdog::default()))
    }

    /// vLLM opens its port last, and llama.cpp answers 503 while it loads. An engine that asks for a key is ready too.
    async fn is_ready(&self, _: &mut Watchdog, address: SocketAddr) -> bool {
        self.is_worker()
            || get(address, MODELS).await.is_ok_and(|response| !response.status().is_server_error())
    }

    /// Takes a second for each probe, so that missed ones count seconds.
    async fn probe(&self, watchdog: &mut Watchdog, address: SocketAddr) -> Event {
        loop {
            let next = Instant::now() + PROBE_EVERY;
            // Nobody has to act if this fails: the engine runs without a log then.
            let _ = process::bound_log(&self.log()).await;
            if self.is_worker() {
                sleep_until(next).await;
                return Event::ProbeAnswered;
            }
            let has_requests = self.server.in_flight.len() > self.server.sessions.len();
            // Reading its metrics would wake llama.cpp, or keep it awake.
            let rests = self.launch.engine == Engine::LlamaCpp && watchdog.is_unused() && !has_requests;
            let rests = rests && !(self.member.is_some() && self.server.state().is_shared);
            let page = get(address, if rests { MODELS } else { "/metrics" }).await.ok();
            let gauges = page.map(|page| Gauges::parse(self.launch.engine, page.body()));
            self.server.measure(gauges.and_then(|gauges| gauges.waiting));
            self.server.relay.note_gauges(gauges, self.server.in_flight.len() as u32);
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

    async fn until_drained(&self, _: &Watchdog) {
        if self.member.is_none() {
            let _ = timeout(self.host.config.drain, self.server.in_flight.wait()).await;
        }
    }

    fn is_busy(&self, _: &Watchdog) -> bool {
        !self.server.in_flight.is_empty()
    }

    fn note(&self, _: &mut Watchdog, change: Change<'_>) {
        match change {
            Change::Ready { took } => {
                self.server.state().start = took;
                self.server.set(Condition::Serving, "");
            }
            Change::Draining if self.member.is_none() => refuse_requests(&self.server),
            Change::Draining | Change::ProbeAnswered => {}
            Change::Killed(reason) => self.stopped(&self.describe(reason)),
            Change::Exited { status, has_crashed } => {
                if matches!(self.server.state().condition, Condition::Serving | Condition::Draining) {
                    let log = || process::last_words(&self.log(), &self.server.name);
                    let cause = if has_crashed {
                        exits::cause(self.launch.engine, status, log)
                    } else {
                        ExitCause::Killed
                    };
                    self.host.node.servers.exits.add(&self.server, cause);
                }
                if has_crashed {
                    self.stopped(&format!("exited with {status}"));
                }
                self.server.state().pid = None;
            }
        }
    }
}

impl StockEngine {
    pub(crate) fn life(&self) -> Life {
        let start = Duration::from_secs(self.launch.start_seconds.into());
        Life::new(0, Timeouts { start, missed_probes: self.launch.hang_seconds })
    }

    fn is_worker(&self) -> bool {
        self.member.as_ref().is_some_and(|member| member.is_worker)
    }

    fn stopped(&self, reason: &str) {
        let again = if self.member.is_some() { "" } else { ", and its agent starts it again" };
        let detail = format!("it {reason}{again}; log: {}", self.log().display());
        self.server.set(Condition::Stopped, detail);
    }

    fn log(&self) -> PathBuf {
        let kind = if self.member.is_some() { REPLICA_LOG } else { "server-" };
        self.host.config.logs.join(format!("{kind}{}.log", self.server.name))
    }
}

/// Follows whether an attached engine is there, and reads its metrics for the edges.
async fn watch(server: &Server, address: SocketAddr) {
    server.state().address = Some(address);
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
        if server.state().condition != condition {
            info!(server = %server.name, state = %condition, "attached engine changed its state");
        }
        server.set(condition, detail);
        // Reading its metrics would keep llama.cpp awake. Edges know when they may.
        let gauges = match server.relay.engine().filter(|engine| *engine != Engine::LlamaCpp) {
            Some(engine) => {
                get(address, "/metrics").await.ok().map(|page| Gauges::parse(engine, page.body()))
            }
            None => None,
        };
        server.relay.note_gauges(gauges, server.in_flight.len() as u32);
        sleep_until(next).await;
    }
}

fn refuse_requests(server: &Server) {
    info!(server = %server.name, in_flight = server.in_flight.len(), "engine draining");
    server.set(Condition::Draining, "its agent stops, or its node was changed");
    server.in_flight.close();
}

async fn get(address: SocketAddr, path: &str) -> Result<Response<Bytes>, ProbeError> {
    Probe { timeout: PROBE_EVERY, ..Probe::new(path) }.send(address).await
}

const MODELS: &str = "/v1/models";
const PROBE_EVERY: Duration = Duration::from_secs(1);
