//! Starts an edge: sockets, then the shared state, then the tasks around it. The order matters; comments say why.

use crate::Edge;
use crate::base::config::Config;
use crate::base::metrics::Metrics;
use crate::base::network::admin_port::AdminPort;
use crate::base::network::listen::Listener;
use crate::base::quota::ask::EdgeClient;
use crate::base::quota::store::{Embedded, Store};
use crate::base::traces::Traces;
use crate::base::usage_log::Recorder;
use crate::base::usage_log::export::Destinations;
use crate::base::usage_log::ship::keep_shipping;
use crate::base::usage_log::spool::{Spool, SpoolError};
use crate::features::adapters;
use crate::features::batches::jobs::Jobs;
use crate::features::guards::canary;
use crate::features::rollouts::evaluation::Evaluations;
use crate::features::transcripts::export::Exports;
use crate::features::transcripts::writer;
use crate::process::admin::other_edges::OtherEdges;
use crate::process::admin::server_tests::ServerTests;
use crate::process::admin::store_calls;
use crate::process::admin::{self, Pages};
use crate::process::fleet_report;
use crate::process::intent;
use crate::process::preflight;
use crate::process::prepare::{Prepared, StartError};
use crate::process::probe;
use crate::process::shutdown::{Running, Tasks};
use crate::process::suspensions;
use client::process_stream::Process;
use client::{Dialer, VoterList};
use daemon::handover::{HandoverError, ListeningSockets, READY_MAX, SocketKind};
use daemon::sabotage;
use daemon::workers::Workers;
use identity::Live;
use proto::signal::NodeReport;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use types::briefing::Briefing;

/// Returns once the edge accepts requests.
pub(crate) async fn start(prepared: Prepared, shutdown: &CancellationToken) -> Result<Running, StartError> {
    let Prepared { config, identity, tls, collector } = prepared;
    let cluster = identity.name().cluster.clone();
    let public = tls.as_ref().map(|(_, acceptor)| acceptor.certificates());
    let public_port =
        tls.as_ref().map(|(address, _)| *address).or(config.listen).map(|address| address.port());
    let public_addresses = Vec::from_iter(config.public_addresses.iter().map(ToString::to_string));
    let identity = Live::new(identity);
    let metrics = Arc::new(Metrics::new(&config.metrics_tenants));
    let (workers, threads) = Workers::start("edge", WORKERS_MAX, crate::base::alarm::share_on_this_thread)
        .map_err(StartError::Threads)?;
    let handover_failed = |source| {
        let path = config.handover.clone().unwrap_or_default();
        StartError::Handover { path, source }
    };
    let sockets = ListeningSockets::take_over(config.handover.as_deref()).await;
    let mut sockets = sockets.map_err(handover_failed)?;
    // All sockets are bound before the first request is accepted, so that no request is lost if a port is in use.
    // They are also bound before anything on disk changes: such a start must not count as a crash caused by the saved
    // intent.
    let plain = match config.listen {
        Some(address) => Some(listen(&mut sockets, SocketKind::Plain, address).await?),
        None => None,
    };
    let secure = match tls {
        Some((address, acceptor)) => {
            Some((listen(&mut sockets, SocketKind::Secure, address).await?, acceptor))
        }
        None => None,
    };
    let admin = listen(&mut sockets, SocketKind::Admin, config.admin).await?;

    let usage_recorder = Arc::new(open_usage_log(&config, &identity, metrics.clone()).await?);
    let store = quota_store(&config, &cluster, &metrics)?;
    let dialer = Dialer::new(identity.clone()).through(config.dial_map.clone());
    let voters = VoterList::open(config.control_plane.clone(), &config.data);
    let edge =
        Edge::new(&config, &dialer, store, workers.clone(), metrics.clone(), usage_recorder.clone(), &voters);
    let emptied = CancellationToken::new();
    let tracing = collector.zip(config.traces.as_ref()).map(|(collector, settings)| {
        Traces::new(
            collector,
            settings.sample_ratio,
            identity.current().name().host(),
            metrics.clone(),
            emptied.clone(),
        )
    });
    let (traces, exporting) = tracing.unzip();
    let edge = Arc::new(Edge { traces, ..edge });
    let followers = intent::open(&edge, public.clone(), &config, &cluster)?;
    let (tried, settings) = (edge.clone(), config.clone());
    let (drain, balancers) = (edge.drain.clone(), config.balancers.clone());
    let listener = Listener::new(edge.clone(), metrics, drain, balancers, config.idle, workers);
    let [_, (_, tenants)] = followers.states();
    edge.stores.follower.get_or_init(|| tenants);
    let name = format!("{}/{}", config.region, config.name);
    let jobs = Jobs::new(edge.clone(), name.clone(), listener.connections.clone());
    let exports = Arc::<Exports>::default();
    let pages = Pages {
        exports: exports.clone(),
        edge: edge.clone(),
        name,
        jobs: jobs.clone(),
        other_edges: OtherEdges::new(config.other_edges),
        follower_states: followers.states(),
        public: public.clone(),
        distances: listener.distances.clone(),
    };
    let (stop, background) = (CancellationToken::new(), TaskTracker::new());
    // Also ends the background tasks if this start fails.
    let stop_on_drop = stop.clone().drop_guard();
    background.spawn(voters.clone().keep_current(dialer.clone(), stop.clone()));
    background.spawn(stop.clone().run_until_cancelled_owned(edge.clone().follow_trust(identity.clone())));
    followers.go_live(&dialer, &voters, &stop, &background);
    if sockets.are_taken_over() {
        until_ready(&edge, shutdown).await.map_err(handover_failed)?;
    }

    if let Some(socket) = plain {
        tokio::spawn(listener.clone().accept(socket, None));
    }
    if let Some((socket, acceptor)) = secure {
        tokio::spawn(listener.clone().accept(socket, Some(acceptor)));
    }
    let pages = admin::routes(pages);
    let admin =
        tokio::spawn(axum::serve(AdminPort::new(admin, config.balancers), pages.clone()).into_future())
            .abort_handle();
    if let Some(public) = public.as_ref().filter(|_| !sabotage::is_off("certificate-checks")) {
        background.spawn(stop.clone().run_until_cancelled_owned(public.files.clone().follow_files()));
    }
    let reporter = edge.clone();
    let problems = super::problems::Problems::default();
    let process =
        Process::new(pages, config.admin, config.data.clone(), &config.identity).with_status(move |status| {
            status.unreachable_agents = reporter.unreachable.lock().len().try_into().ok();
            status.public_certificate_end_unix_ms =
                public.as_ref().map(|public| identity::tls::unix_ms(public.files.ends()).0);
            status.public_port = public_port.map(u32::from);
            status.public_addresses.clone_from(&public_addresses);
            status.problems = public.iter().flat_map(|public| public.problems()).collect();
            status.problems.extend(problems.list(&reporter));
        });
    let tests = ServerTests::new(edge.clone());
    let process = process.with_server_tests(move |request| tests.answer(request));
    let lifter = edge.clone();
    let process = process.with_lifts(move |filter| lifter.quarantine.lock().lift(filter, lifter.clock.now()));
    let storing = edge.clone();
    let process = process
        .with_stores(move |call| Box::pin(store_calls::answer(storing.clone(), exports.clone(), call)));
    let process = process.with_preflight(move || preflight::jobs(&tried, &settings));
    background.spawn(process.attend(dialer.clone(), voters.clone(), stop.clone()));
    let probes = tokio::spawn(probe::probe_all(edge.clone())).abort_handle();
    // Quota credit is requested only now, because the edge that this one replaces has its credit under the same name.
    #[cfg(feature = "redis")]
    if let Store::Redis(redis) = edge.quotas.store() {
        let edge = edge.clone();
        let tenants = move || (edge.quotas.tenants(), edge.clock.uptime());
        background.spawn(redis.clone().run(tenants, stop.clone()));
    }
    let quota_client =
        EdgeClient { quotas: edge.quotas.clone(), clock: edge.clock, metrics: edge.metrics.clone() };
    background.spawn(quota_client::keep_asking(dialer.clone(), voters.clone(), quota_client, stop.clone()));
    background.spawn(edge.clone().keep_allowances(stop.clone()));
    if let Some(exporting) = exporting {
        background.spawn(exporting);
    }
    let drained = CancellationToken::new();
    tokio::spawn(drained.clone().run_until_cancelled_owned(writer::keep_writing(edge.clone())));
    let sender = client::usage::RollUpSender::new(dialer.clone(), voters.clone());
    let has_debts = {
        let edge = edge.clone();
        move || edge.quotas.has_payable_debts()
    };
    let shipping = tokio::spawn(keep_shipping(usage_recorder, sender, has_debts, drained.clone()));
    background.spawn(receive_reports(edge.clone(), dialer.clone(), voters.clone(), stop.clone()));
    background.spawn(stop.clone().run_until_cancelled_owned(edge.clone().keep_sweeping_responses()));
    background.spawn(stop.clone().run_until_cancelled_owned(edge.clone().keep_refilling_voters()));
    background.spawn(stop.clone().run_until_cancelled_owned(edge.clone().keep_sweeping_cache()));
    background.spawn(stop.clone().run_until_cancelled_owned(canary::keep_testing(edge.clone())));
    background.spawn(stop.clone().run_until_cancelled_owned(adapters::keep_trying(edge.clone())));
    background.spawn(stop.clone().run_until_cancelled_owned(suspensions::keep_current(edge.clone())));
    background.spawn(stop.clone().run_until_cancelled_owned(edge.issuers.clone().keep_fetching(edge.clock)));
    background.spawn(stop.clone().run_until_cancelled_owned(jobs.keep_running()));
    let reporter = edge.clone();
    let statuses = move |short_since| reporter.server_statuses(short_since);
    background.spawn(client::signal::report_servers(dialer.clone(), voters.clone(), statuses, stop.clone()));
    let (reporter, golden) = (edge.clone(), Arc::default());
    let own_name = identity.current().name().host();
    let evaluations = Evaluations::new(own_name, voters.clone());
    let demand = move |reply| fleet_report::next(&reporter, &golden, &evaluations, reply);
    background.spawn(client::signal::report_fleet(dialer.clone(), voters.clone(), demand, stop.clone()));
    let signer = client::renew::Signer::Voters { dialer, voters };
    background.spawn(client::renew::keep_renewed(signer, identity, config.identity, stop.clone()));
    tracing::info!(region = %config.region, edge = %config.name, "edge started");

    Ok(Running {
        edge,
        listener,
        offer: sockets.serving().await,
        notice: config.notice,
        drain: config.drain,
        tasks: Tasks { threads, admin, probes, background, stop, stop_on_drop, shipping, drained, emptied },
    })
}

async fn listen(
    sockets: &mut ListeningSockets,
    kind: SocketKind,
    address: SocketAddr,
) -> Result<TcpListener, StartError> {
    sockets.open(kind, address).await.map_err(|source| StartError::Listen { address, source })
}

/// Opens the usage log under the name in the certificate, because the ledger identifies edges by it.
async fn open_usage_log(
    config: &Config,
    identity: &Live,
    metrics: Arc<Metrics>,
) -> Result<Recorder, StartError> {
    let current = identity.current();
    let name = current.name();
    let edge = usage::EdgeId { region: name.region.clone(), name: name.name.clone() };
    if sabotage::is_off("usage-log") {
        let _ = std::fs::remove_dir_all(&config.usage_dir);
    }
    let spool = Spool::new(config.usage_dir.clone(), edge.clone(), config.usage);
    let opened = tokio::task::spawn_blocking({
        let config = config.clone();
        move || {
            let destinations = Destinations::open(&config)?;
            Ok::<_, StartError>(Recorder::open(spool, edge, config.when_full, destinations, metrics)?)
        }
    });
    let failed =
        |source| SpoolError::Io { doing: "open a usage log", root: config.usage_dir.clone(), source };
    opened.await.map_err(|error| failed(io::Error::other(error)))?
}

/// Where this edge keeps its quota credit: in Redis if that is configured, otherwise in its own memory.
#[cfg(feature = "redis")]
fn quota_store(config: &Config, cluster: &str, metrics: &Arc<Metrics>) -> Result<Store, StartError> {
    use crate::base::quota::redis::{Redis, RedisConfig};
    metrics.quota_store_is("embedded");
    let Some(address) = &config.redis else { return Ok(Store::Embedded(Embedded)) };
    let password = std::env::var(crate::base::quota::REDIS_PASSWORD).ok();
    let redis = RedisConfig::new(address, password, format!("rhumb:{cluster}:{}", config.region));
    let redis = redis.map_err(StartError::Redis)?;
    Ok(Store::Redis(Arc::new(Redis::new(redis, metrics.clone()))))
}

/// Without Redis, an edge keeps its quota credit in its own memory.
#[cfg(not(feature = "redis"))]
fn quota_store(_: &Config, _: &str, metrics: &Arc<Metrics>) -> Result<Store, StartError> {
    metrics.quota_store_is("embedded");
    Ok(Store::Embedded(Embedded))
}

/// Waits until this edge has its tables. Until then, the edge that it replaces keeps serving.
async fn until_ready(edge: &Edge, shutdown: &CancellationToken) -> Result<(), HandoverError> {
    let ready = async {
        while !intent::missing_tables(edge).is_empty() {
            tokio::time::sleep(READY_PAUSE).await;
        }
    };
    tokio::select! {
        ready = tokio::time::timeout(READY_MAX, ready) => ready.map_err(|_| HandoverError::NotReady),
        () = shutdown.cancelled() => Err(HandoverError::NotReady),
    }
}

/// Receives what agents and other edges report to the control plane once a second.
async fn receive_reports(edge: Arc<Edge>, dialer: Dialer, voters: VoterList, stop: CancellationToken) {
    let take = |reports: Vec<NodeReport>, briefing: Briefing| {
        let now = edge.clock.now();
        for report in reports {
            // The lock is taken for each report, so that no request waits for the reports of thousands of nodes.
            edge.health().reported(&report.node, &report.loads, report.age, now);
        }
        {
            // The table only changes under this lock.
            let mut health = edge.health();
            health.briefed(&briefing, &edge.routing_table().unwrap_or_default(), now);
        }
        edge.guard_queues.briefed(&briefing, now);
        edge.tally.lock().briefed(&briefing.speeds);
        if briefing.roster.is_some() {
            edge.quarantine.lock().log.briefed(briefing.crashes, now);
        }
        *edge.in_demand.lock() = briefing.in_demand;
        // A voter that has just started may not have heard from the other edges.
        if briefing.roster.is_some() {
            edge.reservations.briefed(briefing.reserved.models, now);
        }
        if let Some(roster) = briefing.stores {
            edge.stores.brief(roster);
        }
        let servers = edge.servers.all();
        for (key, reading) in briefing.readings {
            servers
                .get(&key)
                .into_iter()
                .for_each(|it| it.facts().relayed = Some((reading.clone(), Instant::now())));
        }
    };
    client::signal::briefings(dialer, voters, take, stop).await;
}

/// Sixteen workers handle some 300,000 requests a second. The number is bounded because each worker keeps a
/// connection to each node that it has sent to in the last minute.
const WORKERS_MAX: usize = 16;
const READY_PAUSE: Duration = Duration::from_millis(20);
