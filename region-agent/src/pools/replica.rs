//! Runs one planned replica of a stock engine, as its orders say. The [`supervisor`] runs each of its starts.
//!
//! ```text
//! Stopped ──run──▶ gets files, then GPUs ──▶ Starting ──▶ Serving ──rest, stop──▶ Draining ──▶ Stopped
//!                        ▲                       │ exit       │  ▲                    │ rest
//!                        └─────── backoff ───────┴────────────┘  └──────run────── Asleep
//! ```

use super::sleep;
use crate::desired::assignment::Stock;
use crate::engine_logs;
use crate::gpus::{Claim, Turn};
use crate::hosted::{Server, State};
use crate::node::Host;
use crate::servers::bootstrap;
use crate::servers::stock::{PoolMember, StockEngine};
use crate::supervisor;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::{info, warn};
use types::fleet::Phase;
use types::intent::Launch;
use types::{Condition, ModelVersion, NodeName};
use weights::{Lease, arguments};

/// Without a sender, it stops and is forgotten. `drain` is how long its requests may take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    Run,
    Rest { drain: Duration },
    Stop { drain: Duration },
}

pub(super) struct Replica {
    host: Host,
    name: NodeName,
    stock: Arc<Stock>,
    orders: watch::Receiver<Order>,
    /// The GPUs of the engine that the previous agent has left.
    inherited: Option<(Claim, Option<Turn>)>,
    /// The GPUs of an engine whose requests the previous agent finishes.
    draining: Option<Claim>,
    /// Starts in a row that did not serve for long.
    failures: u32,
}

impl Replica {
    pub(super) fn new(host: Host, name: NodeName, stock: Arc<Stock>, orders: watch::Receiver<Order>) -> Self {
        let gpus = host.processes.inherited_gpus(&name);
        let gpus = gpus.map(|gpus| host.node.gpus.adopt(&name, gpus, &stock.needs));
        let (inherited, draining) = match (gpus, *orders.borrow()) {
            (Some(gpus), Order::Run) => {
                let turn = gpus.inherit_turn();
                (Some((gpus, turn)), None)
            }
            (gpus, Order::Stop { .. }) => (None, gpus),
            _ => (None, None),
        };
        Self { host, name, stock, orders, inherited, draining, failures: 0 }
    }

    pub(super) async fn run(mut self) {
        if let Some(_gpus) = self.draining.take() {
            self.set(Phase::Draining, "the previous agent finishes its requests");
            tokio::select! {
                () = self.host.processes.until_inherited_ends(&self.name) => self.set(Phase::Stopped, ""),
                _ = self.until(|_| false) => {}
            }
        }
        while self.until(|order| order == Order::Run).await.is_some() {
            let inherited = self.inherited.take();
            let prepared = tokio::select! {
                biased;
                _ = self.until(|order| order != Order::Run) => None,
                prepared = self.prepare(inherited) => Some(prepared),
            };
            match prepared {
                Some((gpus, launch, files)) => self.serve(gpus, launch, files).await,
                None => self.failures = 0,
            }
            if *self.orders.borrow() != Order::Run {
                self.set(Phase::Stopped, "");
            }
        }
        let (logs, live) =
            (self.host.config.logs.clone(), Vec::from_iter(self.host.node.planned.statuses().into_keys()));
        // If this fails, the next replica that ends tries again.
        let _ = tokio::task::spawn_blocking(move || engine_logs::prune(&logs, &live)).await;
    }

    /// `None` if there are no more orders.
    async fn until(&self, matches: impl Fn(Order) -> bool) -> Option<Order> {
        let mut orders = self.orders.clone();
        while orders.has_changed().is_ok() {
            let order = *orders.borrow_and_update();
            if matches(order) {
                return Some(order);
            }
            let _ = orders.changed().await;
        }
        None
    }

    fn set(&self, phase: Phase, detail: impl Into<String>) {
        self.host.node.planned.set(&self.name, phase, detail);
    }

    /// It stays failed until it serves, so that the planner cannot miss that between two starts.
    fn set_starting(&self, detail: &str) {
        if self.failures < FAILURES_MAX {
            self.set(Phase::Starting, detail);
        }
    }

    /// The files come first, so that no GPU is idle during a fetch.
    async fn prepare(
        &self,
        inherited: Option<(Claim, Option<Turn>)>,
    ) -> ((Claim, Option<Turn>), Launch, Option<Lease>) {
        self.set_starting("");
        let (_, fetched) = self.launch().await;
        if fetched.is_some() && inherited.is_none() {
            self.until_group_has_files().await;
        }
        let gpus = match inherited {
            Some(gpus) => gpus,
            None => self.claim_gpus().await,
        };
        // Again, because the wait for GPUs may have been long.
        let (launch, files) = self.launch().await;
        (gpus, launch, files)
    }

    /// A process that started earlier would give up waiting for the others, and the group would never form.
    async fn until_group_has_files(&self) {
        let files = &self.host.node.files;
        // Files in a `source` are in no cache.
        let version = files.version(self.stock.version).filter(|version| version.source.is_empty());
        let Some((store, version)) = files.store().zip(version) else { return };
        for other in &self.stock.others {
            self.set(Phase::Fetching, format!("it waits until {other} has the files too"));
            store.until_peer_has(other, &version).await;
        }
        self.set_starting("");
    }

    /// Waits until the files of its version are verified, and adds their path to its arguments.
    async fn launch(&self) -> (Launch, Option<Lease>) {
        loop {
            match self.with_files(self.stock.launch.clone()).await {
                Ok(launch) => return launch,
                Err(why) => self.set(Phase::Failed, why),
            }
            tokio::time::sleep(CHECK_EVERY).await;
        }
    }

    async fn with_files(&self, launch: Launch) -> Result<(Launch, Option<Lease>), String> {
        let (Stock { model, version, .. }, files) = (&*self.stock, &self.host.node.files);
        if *version == ModelVersion::for_servers(model) {
            return Ok((launch, None));
        }
        // Without the path, vLLM would serve a model of its own choice.
        let known = files.version(*version).ok_or("its version was removed")?;
        // Otherwise the arguments are the deployment's, and name the weights themselves.
        if known.engine.is_none() && !launch.args.iter().any(|arg| arg.contains(arguments::FILES)) {
            return Ok((launch, None));
        }
        let lease = files.provide(*version).await;
        let directory = lease.as_ref().map(|lease| lease.directory().to_string_lossy());
        let Some(directory) = directory.as_deref().or(known.source.strip_prefix("file://")) else {
            return Ok((launch, None));
        };
        let args = arguments::complete(launch.engine, &launch.args, &known.files, directory);
        Ok((Launch { args: args.map_err(|bad| bad.to_string())?, ..launch }, lease))
    }

    /// On a shared GPU, it also waits for its turn to start.
    async fn claim_gpus(&self) -> (Claim, Option<Turn>) {
        let is_awaited = self.host.node.planned.statuses().get(&self.name).is_some_and(|it| it.is_woken);
        let claim = async || {
            let gpus = self.host.node.gpus.claim(&self.name, &self.stock.needs, is_awaited).await?;
            let note_wait = || {
                if self.failures < FAILURES_MAX {
                    self.set(Phase::Fetching, "it waits until another engine on its GPU has started");
                }
            };
            let turn = gpus.wait_for_turn(note_wait).await?;
            Ok::<_, String>((gpus, turn))
        };
        loop {
            match claim().await {
                Ok(claimed) => return claimed,
                Err(why) => self.set_starting(&why),
            }
            self.host.node.planned.lacks_gpus(&self.name);
            tokio::time::sleep(CHECK_EVERY).await;
        }
    }

    /// Runs the engine once. If it ends without an order, this also waits until it may start again.
    async fn serve(&mut self, (mut gpus, turn): (Claim, Option<Turn>), launch: Launch, files: Option<Lease>) {
        let (host, server) = (self.host.clone(), self.host.node.servers.add(&self.name));
        server.state().adapters_max = self.stock.adapters_max;
        let (devices, program) = (gpus.devices(launch.engine), self.stock.program.clone());
        let uuids = devices.uuids.clone();
        let member = Some(PoolMember { devices, program, is_worker: self.is_worker() });
        let engine = StockEngine { host, server: server.clone(), launch, member };
        let mut life = engine.life();
        life.retries = self.failures;
        self.set_starting("");
        let drain = async {
            tokio::select! {
                () = self.relay_bootstrap() => {}
                () = pass_on(turn, &server) => {}
                () = self.obey(&server, &mut gpus) => {}
                () = self.until_dead(&server, &uuids) => {}
            }
        };
        let rest =
            supervisor::run_once(&engine, &mut life, &self.host.node.metrics.engine_exits, drain).await;
        self.host.node.servers.remove(&self.name);
        let Some(delay) = rest.filter(|_| *self.orders.borrow() == Order::Run) else {
            self.failures = 0;
            return;
        };
        gpus.distrust();
        drop((gpus, files));
        self.failures = life.retries;
        let detail = server.state().detail.clone();
        self.back_off(delay, detail).await;
    }

    /// Never returns.
    async fn relay_bootstrap(&self) {
        let own = self.host.config.engines_first.ip();
        match self.stock.bootstrap.filter(|public| public.ip() != own && !own.is_unspecified()) {
            Some(public) => bootstrap::relay(public, SocketAddr::new(own, public.port())).await,
            None => std::future::pending().await,
        }
    }

    /// Returns when a GPU is lost and the engine has stopped computing. It then starts again on others, also without a
    /// planner. NVML's word alone is not enough: a false alarm must not end all engines.
    async fn until_dead(&self, server: &Server, gpus: &[String]) {
        let is_lost = || self.host.node.gpus.fault(gpus).is_some_and(|fault| fault.is_lost);
        while server.state().missed_probes < MISSED_PROBES_MAX || !is_lost() {
            tokio::time::sleep(CHECK_EVERY).await;
        }
        warn!(replica = %self.name, "GPU lost; killing engine");
    }

    /// Returns when the engine is to end.
    async fn obey(&self, server: &Server, gpus: &mut Claim) {
        loop {
            let order = self.until(|order| order != Order::Run).await;
            // An engine that was just adopted may be serving, although no probe has shown that yet.
            if matches!(*server.state(), State { is_shared: true, condition: Condition::Loading, .. }) {
                tokio::time::sleep(FIRST_PROBE_IN).await;
            }
            let State { condition: Condition::Serving, address: Some(address), .. } = *server.state() else {
                return;
            };
            let is_needed_again = tokio::select! {
                () = self.drain(server, order, gpus) => false,
                Some(_) = self.until(|order| order == Order::Run) => true,
            };
            let sleeps =
                self.stock.sleeps && matches!(order, Some(Order::Rest { .. })) && server.in_flight.is_empty();
            if !(is_needed_again || sleeps && self.sleep(server, address, gpus).await) {
                return;
            }
            server.in_flight.reopen();
            server.set(Condition::Serving, "");
            self.set(Phase::Starting, "");
        }
    }

    async fn drain(&self, server: &Server, order: Option<Order>, gpus: &Claim) {
        let usual = self.host.config.drain;
        if self.is_worker() {
            // Its leader may still have requests. The planner removes the replica when that has drained.
            if let Some(Order::Stop { drain }) = order {
                self.set(Phase::Stopped, "");
                server.set(Condition::Draining, "");
                let _ = timeout(drain, self.until(|_| false)).await;
            }
            return;
        }
        let most = match (order, gpus.fault()) {
            // Edges resume its streams elsewhere as soon as they break.
            (_, Some(fault)) if fault.is_lost => Duration::ZERO,
            (Some(Order::Rest { drain } | Order::Stop { drain }), None) => drain,
            _ => usual,
        };
        info!(replica = %self.name, in_flight = server.in_flight.len(), "replica draining");
        self.set(Phase::Draining, "");
        server.set(Condition::Draining, "the planner removes it, or its agent stops");
        server.in_flight.close();
        let agent_stops = async {
            self.until(|_| false).await;
            tokio::time::sleep(usual).await;
        };
        let finished = async {
            server.in_flight.wait().await;
            while server.state().is_shared {
                tokio::time::sleep(CHECK_EVERY).await;
            }
        };
        tokio::select! {
            _ = timeout(most, finished) => {}
            () = agent_stops => {}
        }
    }

    /// Returns true when it is awake again, and false if it has to end or to start again.
    async fn sleep(&self, server: &Server, address: SocketAddr, gpus: &mut Claim) -> bool {
        let failed = |error: &sleep::SleepError| {
            warn!(replica = %self.name, error = error as &dyn std::error::Error, "cannot use sleep mode; stopping the engine");
        };
        server.set(Condition::Loading, "it is asleep");
        let Ok(asleep) = sleep::fall_asleep(address, &self.stock.served_name).await.inspect_err(failed)
        else {
            return false;
        };
        info!(replica = %self.name, "replica asleep");
        gpus.lend();
        self.set(Phase::Asleep, "");
        let order = self.until(|order| !matches!(order, Order::Rest { .. })).await;
        if order != Some(Order::Run) || !gpus.take_back().await {
            return false;
        }
        self.set(Phase::Starting, "it wakes up");
        // The planner must not take this for a start.
        server.state().start = None;
        asleep.wake().await.inspect_err(failed).is_ok()
    }

    /// A process of a group cannot join the others again, so the planner replaces the whole group.
    async fn back_off(&self, delay: Duration, detail: String) {
        let is_group = self.stock.rank.is_some();
        self.set(
            if is_group || self.failures >= FAILURES_MAX { Phase::Failed } else { Phase::Starting },
            detail,
        );
        let pause = if is_group { Duration::MAX } else { delay };
        let _ = timeout(pause, self.until(|order| order != Order::Run)).await;
    }

    fn is_worker(&self) -> bool {
        self.stock.rank.is_some_and(|rank| rank > 0)
    }
}

/// Lets the next engine start on a shared GPU once this one serves. Never returns.
async fn pass_on(turn: Option<Turn>, server: &Server) {
    if let Some(turn) = turn {
        turn.pass_on(|| server.state().condition == Condition::Serving).await;
    }
    std::future::pending::<()>().await;
}

const CHECK_EVERY: Duration = Duration::from_millis(250);
const FIRST_PROBE_IN: Duration = Duration::from_secs(2);
const MISSED_PROBES_MAX: u32 = 2;
const FAILURES_MAX: u32 = 3;
