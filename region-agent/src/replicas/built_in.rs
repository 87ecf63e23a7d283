//! The built-in engine under its [supervisor](crate::supervisor).

use crate::desired::ReplicaSpec;
use crate::load;
use crate::node::Node;
use crate::processes::Process;
use crate::replica_status::NodeStatus;
use crate::replicas::launch::Launcher;
use crate::slots::engine::Engine;
use crate::supervisor::life::{Event, Life};
use crate::supervisor::{Change, Kind, LogFields};
use bytes::Bytes;
use http::{Response, StatusCode};
use outbound::probe::Probe;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::info;
use types::error::chain;
use types::{ReplicaId, header};
use weights::Lease;

pub struct BuiltIn {
    pub node: Arc<Node>,
    pub launcher: Launcher,
    pub number: u16,
    pub address: SocketAddr,
    pub spec: ReplicaSpec,
    pub files: Option<Lease>,
    /// How long requests may finish when the replica drains.
    pub drain_max: watch::Receiver<Duration>,
    /// Has an entry for this number while the supervisor runs.
    pub status: watch::Sender<NodeStatus>,
}

pub struct Run {
    engine: Arc<Engine>,
    next_probe: Instant,
    /// The last probe was missed. Broken connections then trigger no further ones, so that misses are counted once an
    /// interval, however many streams break.
    is_missed: bool,
    /// How long it took to become ready.
    start: Option<Duration>,
}

impl Kind for BuiltIn {
    type Run = Run;
    const READY_EVERY: Duration = Duration::from_millis(25);
    /// An idle engine ends in milliseconds.
    const STOP_MAX: Duration = Duration::from_secs(5);

    fn log_fields(&self, start: u32) -> LogFields {
        let (replica, model) = (self.id(start).to_string(), self.spec.served_name.to_string());
        LogFields { replica: Some(replica), model: Some(model), ..LogFields::default() }
    }

    /// The replica counts as starting meanwhile, so those that it replaces go on serving.
    async fn prepare(&mut self) {
        if !self.launcher.inherits(self.number) {
            self.files = self.node.files.provide(self.spec.version).await;
        }
    }

    fn start(&self, start: u32) -> Result<(Process, Run), String> {
        let (Self { address, spec, .. }, replica) = (self, self.id(start));
        self.node.metrics.engine_starts.inc();
        let files = self.files.as_ref().map_or(spec.model_dir.as_path(), Lease::directory);
        let process = self.launcher.start(spec, files, *address, &replica).map_err(|error| chain(&error))?;
        let engine = Engine::new(replica, spec.version, *address, spec.slots);
        Ok((process, Run { engine, next_probe: Instant::now(), is_missed: false, start: None }))
    }

    /// Compares the id, because another process may listen on the port.
    async fn is_ready(&self, Run { engine, .. }: &mut Run, _: SocketAddr) -> bool {
        let Some(response) = get(engine, "/readyz").await else { return false };
        let is_ready =
            response.headers().get(header::REPLICA).is_some_and(|id| *id == engine.replica.to_string());
        if is_ready {
            // While the engine is idle, all of its KV cache is free, which tells the size.
            read_load(engine).await;
        }
        is_ready
    }

    async fn probe(&self, Run { engine, next_probe, is_missed, .. }: &mut Run, _: SocketAddr) -> Event {
        tokio::select! {
            () = tokio::time::sleep_until(*next_probe) => {}
            () = engine.probe_now.notified(), if !*is_missed => {}
        }
        let probed_at = Instant::now();
        engine.has_output.store(false, Relaxed);
        let response = get(engine, "/livez").await;
        (*is_missed, *next_probe) = (response.is_none(), probed_at + PROBE_EVERY);
        let Some(response) = response else {
            if probed_at.elapsed() >= PROBE_EVERY && engine.has_output.load(Relaxed) {
                return Event::ProbeLate;
            }
            self.node.metrics.probes_missed.inc();
            return Event::ProbeMissed;
        };
        match response.headers().get(header::LOAD) {
            Some(load) => observe(engine, load.as_bytes()),
            // The engine is of an earlier release.
            None => read_load(engine).await,
        }
        Event::ProbeAnswered
    }

    async fn until_drained(&self, run: &Run) {
        let (since, mut most) = (Instant::now(), self.drain_max.clone());
        loop {
            let deadline = since + *most.borrow_and_update();
            tokio::select! {
                _ = tokio::time::timeout_at(deadline, run.engine.wait_idle()) => return,
                Ok(()) = most.changed() => {}
            }
        }
    }

    fn is_busy(&self, run: &Run) -> bool {
        run.engine.is_busy()
    }

    fn note(&self, Run { engine, start, .. }: &mut Run, change: Change<'_>) {
        match change {
            Change::Ready { took } => {
                *start = took;
                self.node.slots.engine_ready(engine);
            }
            Change::ProbeAnswered => self.node.slots.engine_ready(engine),
            Change::Draining => {
                info!(replica = %engine.replica, "engine draining");
                self.node.slots.suspend(engine);
            }
            Change::Killed(_) | Change::Exited { .. } => self.node.slots.engine_gone(engine),
        }
    }

    fn publish(&self, life: &Life, running: Option<(&Process, &Run)>) {
        self.status.send_modify(|status| {
            let Some(status) = status.by_number.get_mut(&self.number) else { return };
            status.stage = life.stage();
            status.is_failing = life.is_failing;
            (status.starts, status.failures) = (life.starts, life.retries);
            status.start = running.and_then(|(_, run)| run.start);
            status.pid = running.and_then(|(process, _)| process.id());
            if let Some((_, run)) = running {
                status.id = Some(run.engine.replica.clone());
            }
        });
    }
}

impl BuiltIn {
    fn id(&self, start: u32) -> ReplicaId {
        ReplicaId {
            region: self.node.region.clone(),
            node: self.node.name.clone(),
            number: self.number,
            start,
        }
    }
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

/// Also the timeout of a probe, so a missed one is followed by the next at once. An engine on loopback answers in a
/// millisecond. One that hangs is found within 1.4 s, and edges resume its streams elsewhere.
const PROBE_EVERY: Duration = Duration::from_millis(350);
