//! Starts one agent, and shuts it down after its requests have finished.

use crate::admin::Pages;
use crate::config::Config;
use crate::dial_out::{self, DialOut};
use crate::files::Region;
use crate::hosted::ServerPage;
use crate::ingress::{self, Ingress};
use crate::inventory::Reporter;
use crate::node::{Host, Node};
use crate::pools;
use crate::processes::Processes;
use crate::replicas::launch::Launcher;
use crate::replicas::{Options, Replicas};
use crate::servers;
use crate::supervisor::life::Stage;
use crate::{engine_logs, intent, jobs, preflight};
use axum::routing::get;
use client::follow::OpenError;
use client::process_stream::{ENGINE_LOGS, Process};
use client::renew::{Signer, keep_renewed};
use client::{Dialer, VoterList};
use daemon::handover::{HandoverError, ListeningSockets, READY_MAX, SocketKind};
use daemon::workers::Workers;
use futures_util::future::BoxFuture;
use identity::{Identity, Live, LoadError, Name, Role};
use proto::signal::NodeReport;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{error, info, warn};
use types::NodeKey;

/// Why an agent cannot start, and what to do about it.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("cannot use the identity in {}; fix `identity`, or issue this node a new certificate", dir.display())]
    Identity { dir: PathBuf, source: LoadError },
    #[error("the identity in {} belongs to {found}, but this is node {expected}; fix `identity`, `region` or `node`", dir.display())]
    OtherIdentity { dir: PathBuf, found: Box<Name>, expected: String },
    #[error("cannot create the directory {} for engine logs; make it writable or fix `logs`", dir.display())]
    Logs { dir: PathBuf, source: io::Error },
    #[error("cannot store the intent in {}; make it writable or fix `data`", dir.display())]
    Intent { dir: PathBuf, source: OpenError },
    #[error("cannot take over from the running agent; see `handover`")]
    Handover(#[from] HandoverError),
    #[error("cannot keep notes about engines in {}; make it writable or fix `data`", dir.display())]
    Notes { dir: PathBuf, source: io::Error },
    #[error("cannot listen on {address}; stop the process that uses it or change `{field}`")]
    Listen { field: &'static str, address: SocketAddr, source: io::Error },
    #[error("cannot start worker threads")]
    Threads(#[source] io::Error),
}

/// Runs an agent until `shutdown`, then drains it. Returns when its engines have ended, or another agent has them.
///
/// Not an `async fn`, because the code of one is generated in each program that calls it.
pub fn run(config: Config, shutdown: CancellationToken) -> BoxFuture<'static, Result<(), StartError>> {
    Box::pin(serve(config, shutdown))
}

async fn serve(config: Config, shutdown: CancellationToken) -> Result<(), StartError> {
    let identity = Live::new(load_identity(&config)?);
    std::fs::create_dir_all(&config.logs)
        .map_err(|source| StartError::Logs { dir: config.logs.clone(), source })?;
    let node = Node::new(config.region.clone(), config.node.clone(), config.queue_max);
    // Before anything on disk changes: if another agent runs with this configuration, this one stops here.
    let listen = |field, address| move |source| StartError::Listen { field, address, source };
    let mut sockets = ListeningSockets::take_over(config.handover.as_deref()).await?;
    let ingress =
        sockets.open(SocketKind::Secure, config.ingress).await.map_err(listen("ingress", config.ingress))?;
    let (workers, _threads) = Workers::start("ingress", WORKERS_MAX, || ()).map_err(StartError::Threads)?;
    let server = Arc::new(ingress::server(&identity).on(workers.runtimes()));
    let ingress = Ingress::on(ingress, server.clone(), node.clone());
    let admin = sockets.open(SocketKind::Admin, config.admin).await.map_err(listen("admin", config.admin))?;
    let dir = config.data.join("engines");
    let processes = config.handover.as_ref().map(|_| Processes::open(dir.clone(), sockets.are_taken_over()));
    let processes = Arc::new(
        processes.transpose().map_err(|source| StartError::Notes { dir, source })?.unwrap_or_default(),
    );
    let (intent, follower) = intent::open(&config, &identity.current().name().cluster)
        .map_err(|source| StartError::Intent { dir: config.data.clone(), source })?;
    info!(region = %config.region, zone = %config.zone, node = %config.node, ingress = %config.ingress, "region agent started");

    let dialer = Dialer::new(identity.clone()).through(config.dial_map.clone());
    let voters = VoterList::open(config.control_plane.clone(), &config.data);
    let region = Region { desired: intent.desired.clone(), dialer: dialer.clone(), voters: voters.clone() };
    let prefetch = node.files.open(&config, node.metrics.weights.clone(), region);
    let launcher =
        Launcher { program: config.program.clone(), logs: config.logs.clone(), processes: processes.clone() };
    let replicas = Replicas::new(Options {
        node: node.clone(),
        launcher,
        first: config.engines_first,
        ports: config.engine_ports,
        drain: config.drain,
    });
    let status = replicas.status();
    let drain = CancellationToken::new();
    node.gpus.watch(gpu::Gpus::watch(config.program.clone()).await, config.job_idle);
    let (built_in, with_planned) = watch::channel(None);
    let replicas = replicas.run(with_planned, drain.clone());
    let host = Host { node: node.clone(), config: Arc::new(config.clone()), processes: processes.clone() };
    let planned = pools::run(host.clone(), intent.desired.clone(), built_in, drain.clone());
    let stop_jobs = CancellationToken::new();
    let jobs = jobs::run(host.clone(), intent.desired.clone(), stop_jobs.clone());
    let servers = servers::run(host, intent.desired.clone(), drain.clone());
    let engines = [tokio::spawn(replicas), tokio::spawn(servers), tokio::spawn(planned)];

    let close = CancellationToken::new();
    let clients = TaskTracker::new();
    clients.spawn(close.clone().run_until_cancelled_owned(prefetch));
    clients.spawn(voters.clone().keep_current(dialer.clone(), close.clone()));
    clients.spawn(follower.run(dialer.clone(), voters.clone(), close.clone()));
    let report = report_of(config.node_key(), node.clone());
    clients.spawn(client::signal::report(dialer.clone(), voters.clone(), report, close.clone()));
    let reporter = Reporter::new(&config, node.clone(), intent.desired.clone(), status.clone());
    clients.spawn(close.clone().run_until_cancelled_owned(reporter.clone().watch_files()));
    let (signer, dir) =
        (Signer::Voters { dialer: dialer.clone(), voters: voters.clone() }, config.identity.clone());
    clients.spawn(keep_renewed(signer, identity.clone(), dir, close.clone()));
    let pages = Pages {
        node: node.clone(),
        replicas: status,
        intent,
        identity,
        voters: voters.clone(),
        dcgm_names: config.dcgm_names,
    };
    if sockets.are_taken_over() {
        shutdown.run_until_cancelled(until_adopted(&pages)).await.unwrap_or(Err(HandoverError::NotReady))?;
    }
    // Only now, because the agent that this one replaces reports under the same name.
    let inventory = move |_| {
        let json = proto::json::text(&reporter.inventory()?).into();
        Some(proto::v1::FleetReport { json, ..Default::default() })
    };
    clients.spawn(client::signal::report_fleet(dialer.clone(), voters.clone(), inventory, close.clone()));
    let (edges, to_dial) = watch::channel(dial_out::saved(&config.data));
    let (trying, desired, dialled) = (dialer.clone(), pages.intent.desired.clone(), to_dial.clone());
    let plan =
        move || preflight::jobs(&trying, &desired.borrow().clone().unwrap_or_default(), &dialled.borrow());
    clients.spawn(attended(pages.clone(), &config).with_edges(edges).with_preflight(plan).attend(
        dialer.clone(),
        voters,
        close.clone(),
    ));
    clients.close();

    let listeners = TaskTracker::new();
    listeners.spawn(ingress.serve(close.clone()));
    let (tasks, stop) = (listeners.clone(), close.clone());
    let dialling =
        DialOut { server, node: node.clone(), dialer, tasks, stop }.run(to_dial, config.data.clone());
    listeners.spawn(close.clone().run_until_cancelled_owned(dialling));
    listeners.spawn(serve_admin(admin, pages, close.clone()));
    listeners.close();
    let offer = sockets.serving().await;
    processes.set_shared(false);
    processes.forget_inherited();
    // Only now, because the agent that this one replaces has the same directories.
    let jobs = tokio::spawn(jobs);

    let replaced = async {
        match offer {
            Some(offer) => offer.until_taken().await,
            None => std::future::pending().await,
        }
    };
    let is_replaced = shutdown.run_until_cancelled(replaced).await.is_some();
    // The next agent could not learn how an adopted process ends, so jobs give way.
    stop_jobs.cancel();
    if is_replaced {
        info!(in_flight = node.in_flight.len(), "another agent has taken over; running requests may finish");
        processes.set_shared(true);
        engines.iter().for_each(JoinHandle::abort);
        close.cancel();
        // Connections end with their last request.
        if tokio::time::timeout(config.drain, listeners.wait()).await.is_err() {
            warn!("some responses were not sent in time; edges resume them elsewhere");
        }
    } else {
        finish(&config, &node, engines, &drain).await;
        close.cancel();
    }
    // Edges and voters may keep idle connections open, which must not keep the agent from ending.
    let closed = async { tokio::join!(listeners.wait(), clients.wait(), jobs) };
    if tokio::time::timeout(CLOSE_MAX, closed).await.is_err() {
        warn!("some connections did not close in time; ending anyway");
    }
    info!("region agent stopped");
    Ok(())
}

/// Waits until this agent has an intent, and its engines serve. Engines that are still loading get only a moment.
async fn until_adopted(pages: &Pages) -> Result<(), HandoverError> {
    let mut desired = pages.intent.desired.clone();
    let has_intent = tokio::time::timeout(READY_MAX, desired.wait_for(Option::is_some))
        .await
        .is_ok_and(|found| found.is_ok());
    let is_starting = || {
        pages.replicas.borrow().by_number.values().any(|replica| replica.stage != Stage::Serving)
            || pages.node.servers.pages().iter().any(ServerPage::is_loading)
            || pages.node.files.store().is_some_and(|store| store.is_waiting())
    };
    for _ in 0..ADOPTION_CHECKS {
        tokio::time::sleep(ADOPTION_PAUSE).await;
        if !is_starting() {
            break;
        }
    }
    if has_intent { Ok(()) } else { Err(HandoverError::NotReady) }
}

/// The logs of engines may contain prompts, so they are not on the admin port.
fn attended(pages: Pages, config: &Config) -> Process {
    let dir = config.logs.clone();
    let logs = async move || {
        let read =
            tokio::task::spawn_blocking(move || engine_logs::ends(&dir)).await.map_err(io::Error::other);
        read.flatten()
            .unwrap_or_else(|error| format!("cannot read the logs of engines: {error}\n").into_bytes())
    };
    let routes = pages.clone().router().route(ENGINE_LOGS, get(logs));
    Process::new(routes, config.admin, config.data.clone(), &config.identity).with_status(move |status| {
        status.engine_ports = pages.engines().iter().map(|it| it.port().into()).collect();
    })
}

/// Loads the configured identity, and checks that it belongs to this node.
pub fn load_identity(config: &Config) -> Result<Identity, StartError> {
    let dir = || config.identity.clone();
    let identity =
        Identity::load(&config.identity).map_err(|source| StartError::Identity { dir: dir(), source })?;
    let name = identity.name();
    if name.role == Role::RegionAgent && name.region == config.region && name.name == config.node {
        return Ok(identity);
    }
    let expected = format!("{} of region {}", config.node, config.region);
    Err(StartError::OtherIdentity { dir: dir(), found: Box::new(name.clone()), expected })
}

/// Refuses new requests, lets running ones finish, and ends the engines.
async fn finish(config: &Config, node: &Arc<Node>, engines: [JoinHandle<()>; 3], drain: &CancellationToken) {
    info!(
        seconds = config.drain.as_secs(),
        in_flight = node.in_flight.len(),
        "draining; running requests may finish"
    );
    let until = Instant::now() + config.drain;
    node.slots.drain();
    node.in_flight.close();
    drain.cancel();
    for task in engines {
        if let Err(error) = task.await {
            error!(%error, "a task that manages engines ended unexpectedly");
        }
    }
    // Responses that engines have finished may still be on their way to slow edges.
    if tokio::time::timeout_at(until, node.in_flight.wait()).await.is_err() {
        warn!(
            in_flight = node.in_flight.len(),
            "some responses were not sent in time; edges resume them elsewhere"
        );
    }
}

/// The voters pass on to edges what the node itself reports to them.
fn report_of(key: NodeKey, node: Arc<Node>) -> impl Fn() -> NodeReport + Send {
    move || NodeReport { node: key.clone(), loads: node.loads(), age: Duration::ZERO }
}

async fn serve_admin(listener: TcpListener, pages: Pages, close: CancellationToken) {
    let served = axum::serve(listener, pages.router()).with_graceful_shutdown(close.cancelled_owned()).await;
    if let Err(error) = served {
        error!(%error, "the admin server ended unexpectedly");
    }
}

/// The cores of a GPU host are for its engines.
const WORKERS_MAX: usize = 4;
/// Time to close connections that carry no more requests.
const CLOSE_MAX: Duration = Duration::from_secs(2);
const ADOPTION_PAUSE: Duration = Duration::from_millis(100);
const ADOPTION_CHECKS: u32 = 50;
