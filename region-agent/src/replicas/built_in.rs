//! Supervises one replica until it is told to drain: waits for the next event, asks [`crate::supervisor::life`] what to
//! do, and does it.

use crate::engine::Engine;
use crate::load;
use crate::node::Node;
use crate::processes::Process;
use crate::replicas::clock::Clock;
use crate::replicas::launch::Launcher;
use crate::replicas::placement::ReplicaSpec;
use crate::replicas::status::NodeStatus;
use crate::supervisor::life::{Action, Event, Life, Patience, Stage};
use bytes::Bytes;
use http::{Response, StatusCode};
use outbound::probe::Probe;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};
use types::{ReplicaId, header};
use weights::Lease;

pub struct Supervisor {
    pub node: Arc<Node>,
    pub launcher: Launcher,
    pub number: u16,
    pub address: SocketAddr,
    pub spec: ReplicaSpec,
    /// How often replicas with this number were started before. Each start has another id.
    pub starts: u32,
    /// How long requests may finish when the replica drains.
    pub drain_max: watch::Receiver<Duration>,
    /// Has an entry for this number while the supervisor runs.
    pub status: watch::Sender<NodeStatus>,
}

struct Running {
    process: Process,
    engine: Arc<Engine>,
    probes: Probes,
    /// How long it took to become ready.
    start: Option<Duration>,
    /// `None` unless the replica drains.
    draining_since: Option<Instant>,
}

struct Probes {
    next: Instant,
    /// The last probe was missed. Broken connections then trigger no further ones, so that misses are counted once an
    /// interval, however many streams break.
    is_missed: bool,
}

impl Supervisor {
    /// Returns when the replica was told to drain, has finished and has ended.
    pub async fn run(self, drain: CancellationToken) {
        let clock = Clock::start();
        let mut life = Life::new(self.starts, Patience::BUILT_IN_ENGINE, clock.now());
        let mut running: Option<Running> = None;
        let (mut is_draining, mut files) = (false, None);
        loop {
            let rests = running.is_none();
            let event = tokio::select! {
                () = drain.cancelled(), if !is_draining => Event::Drain,
                event = next_event(running.as_mut(), life.stage(), self.drain_max.clone()) => event,
                () = async {
                    clock.sleep_until(life.wakes_at()).await;
                    // Before each start. The replica counts as starting meanwhile, so those that it replaces go on serving.
                    if rests && !self.launcher.inherits(self.number) {
                        files = self.node.files.provide(self.spec.version).await;
                    }
                } => Event::Woke,
            };
            is_draining |= event == Event::Drain;
            if event == Event::Exited
                && let Some(ended) = running.take()
            {
                self.note_exit(ended).await;
            }
            let action = life.on(event, clock.now());
            self.carry_out(action, event, &mut running, files.as_ref()).await;
            self.publish(&life, running.as_ref());
            if action == Action::Finish {
                return;
            }
        }
    }

    async fn carry_out(
        &self,
        action: Action,
        event: Event,
        running: &mut Option<Running>,
        files: Option<&Lease>,
    ) {
        match (action, running) {
            (Action::Start { start }, running) => *running = self.start(start, files),
            (Action::Announce, Some(running)) => {
                if event == Event::Ready {
                    info!(replica = %running.engine.replica, "engine ready");
                    running.start = running.process.age();
                }
                self.node.slots.engine_ready(&running.engine);
            }
            (Action::Withdraw, Some(running)) => {
                info!(replica = %running.engine.replica, "engine draining");
                self.node.slots.suspend(&running.engine);
                running.draining_since = Some(Instant::now());
            }
            (Action::Kill(reason), Some(running)) => {
                warn!(replica = %running.engine.replica, ?reason, "killing engine");
                self.node.slots.engine_gone(&running.engine);
                self.stop(running, Duration::ZERO).await;
            }
            (Action::Terminate, Some(running)) => {
                // An engine that is asked to end would first finish its requests, beyond the promised time. Killing it
                // breaks its streams at once, and edges resume them elsewhere.
                let timeout = if running.engine.is_busy() {
                    warn!(replica = %running.engine.replica, "requests did not finish within drain_seconds; killing engine");
                    Duration::ZERO
                } else {
                    STOP_MAX
                };
                self.stop(running, timeout).await;
            }
            (Action::Rest(delay), _) => {
                warn!(number = self.number, ?delay, "engine exited; starting it again after a delay");
            }
            (Action::Nothing | Action::Finish, _) | (_, None) => {}
        }
        if event == Event::ProbeMissed {
            self.node.metrics.probes_missed.inc();
        }
    }

    fn start(&self, start: u32, files: Option<&Lease>) -> Option<Running> {
        let Self { number, address, spec, .. } = self;
        let replica = ReplicaId {
            region: self.node.region.clone(),
            node: self.node.name.clone(),
            number: *number,
            start,
        };
        self.node.metrics.engine_starts.inc();
        match self.launcher.start(spec, files.map_or(&spec.model_dir, Lease::directory), *address, &replica) {
            Ok(process) => {
                info!(%replica, pid = process.id(), %address, model = %spec.served_name, "engine started");
                let engine = Engine::new(replica, spec.version, *address, spec.slots);
                let probes = Probes { next: Instant::now(), is_missed: false };
                Some(Running { process, engine, probes, start: None, draining_since: None })
            }
            Err(error) => {
                error!(%replica, error = &error as &dyn std::error::Error, "cannot start engine");
                None
            }
        }
    }

    async fn note_exit(&self, mut ended: Running) {
        self.node.slots.engine_gone(&ended.engine);
        self.node.metrics.engine_exits.inc();
        let status = ended.process.wait().await;
        info!(replica = %ended.engine.replica, %status, "engine exited");
    }

    /// Asks the process to end, and kills it after `timeout`.
    async fn stop(&self, running: &mut Running, timeout: Duration) {
        if !running.process.stop(timeout).await && !timeout.is_zero() {
            warn!(replica = %running.engine.replica, "engine ignored SIGTERM; killed it");
        }
    }

    fn publish(&self, life: &Life, running: Option<&Running>) {
        self.status.send_modify(|status| {
            let Some(status) = status.by_number.get_mut(&self.number) else { return };
            status.stage = life.stage();
            status.is_failing = life.is_failing;
            (status.starts, status.failures) = (life.starts, life.retries);
            status.start = running.and_then(|running| running.start);
            status.pid = running.and_then(|running| running.process.id());
            if let Some(running) = running {
                status.id = Some(running.engine.replica.clone());
            }
        });
    }
}

async fn next_event(
    running: Option<&mut Running>,
    stage: Stage,
    drain_max: watch::Receiver<Duration>,
) -> Event {
    let Some(Running { process, engine, probes, draining_since, .. }) = running else {
        return match stage {
            Stage::Gone => std::future::pending().await,
            // The process could not be started.
            Stage::Starting | Stage::Serving | Stage::Draining => Event::Exited,
        };
    };
    tokio::select! {
        // The exit first, so that a process that has ended is not asked to end.
        biased;
        _ = process.wait() => Event::Exited,
        event = probe_engine(engine, stage, probes) => event,
        () = drained(engine, *draining_since, drain_max) => Event::Stop,
    }
}

/// Waits until a draining engine has finished its requests, or its time is over.
async fn drained(engine: &Engine, since: Option<Instant>, mut most: watch::Receiver<Duration>) {
    let Some(since) = since else { return std::future::pending().await };
    loop {
        let deadline = since + *most.borrow_and_update();
        tokio::select! {
            _ = tokio::time::timeout_at(deadline, engine.wait_idle()) => return,
            Ok(()) = most.changed() => {}
        }
    }
}

/// Probes the engine when it is time. Can be dropped and called again at any point.
async fn probe_engine(engine: &Engine, stage: Stage, probes: &mut Probes) -> Event {
    match stage {
        Stage::Starting => loop {
            tokio::time::sleep_until(probes.next).await;
            let is_ready = is_ready(engine).await;
            probes.next = Instant::now() + READY_EVERY;
            if is_ready {
                // While the engine is idle, all of its KV cache is free, which tells the size.
                read_load(engine).await;
                return Event::Ready;
            }
        },
        Stage::Serving => {
            tokio::select! {
                () = tokio::time::sleep_until(probes.next) => {}
                () = engine.probe_now.notified(), if !probes.is_missed => {}
            }
            let probed_at = Instant::now();
            engine.has_output.store(false, Relaxed);
            let response = get(engine, "/livez").await;
            (probes.is_missed, probes.next) = (response.is_none(), probed_at + PROBE_EVERY);
            let Some(response) = response else {
                let is_late = probed_at.elapsed() >= PROBE_EVERY && engine.has_output.load(Relaxed);
                return if is_late { Event::ProbeLate } else { Event::ProbeMissed };
            };
            match response.headers().get(header::LOAD) {
                Some(load) => observe(engine, load.as_bytes()),
                // The engine is of an earlier release.
                None => read_load(engine).await,
            }
            Event::ProbeAnswered
        }
        Stage::Draining | Stage::Gone => std::future::pending().await,
    }
}

/// Compares the id, because another process may listen on the port.
async fn is_ready(engine: &Engine) -> bool {
    let Some(response) = get(engine, "/readyz").await else { return false };
    let replica = response.headers().get(header::REPLICA).and_then(|replica| replica.to_str().ok());
    replica == Some(engine.replica.to_string().as_str())
}

/// `None` unless the status is 200.
async fn get(engine: &Engine, path: &'static str) -> Option<Response<Bytes>> {
    Probe { timeout: PROBE_EVERY, ..Probe::new(path) }
        .send(engine.address)
        .await
        .ok()
        .filter(|response| response.status() == StatusCode::OK)
}

/// Keeps the last load if this fails: only probes decide whether the engine is alive.
async fn read_load(engine: &Engine) {
    if let Some(response) = get(engine, load::PATH).await {
        observe(engine, response.body());
    }
}

fn observe(engine: &Engine, load: &[u8]) {
    if let Some(load) = std::str::from_utf8(load).ok().and_then(|text| text.trim().parse().ok()) {
        engine.observe(load);
    }
}

const READY_EVERY: Duration = Duration::from_millis(25);
/// Also the timeout of a probe, so a missed one is followed by the next at once. An engine on loopback answers in a
/// millisecond. One that hangs is found within 1.4 s, and edges resume its streams elsewhere.
const PROBE_EVERY: Duration = Duration::from_millis(350);
/// An idle engine ends in milliseconds.
const STOP_MAX: Duration = Duration::from_secs(5);
