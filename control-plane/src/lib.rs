//! One voter of the control plane: stores the intent of operators together with the other voters, and publishes it.
//!
//! Where a call goes: [`listener`] accepts the connection, [`authorise`] checks the role, [`access_control`]
//! the level and approvals of an operator, then one of the services:
//! - [`intent`]: operators read and write the intent; [`older_edges`] can keep them from naming a guard
//! - [`watch`]: edges and agents subscribe to it. [`watch::subscriber`] sends one subscriber the updates that
//!   [`watch::updates`] makes from the changes, as far as [`watch::interest`] includes them
//! - [`signal`]: current load of the nodes; [`servers`]: the state of those without an agent
//! - [`fleet`]: reports for the planner, which are kept on a [`board`], and what it decides
//! - [`history`]: what clients get, and what was wrong when
//! - [`quota`](mod@quota): credit for limits
//! - [`usage`]: roll-ups from edges, queries from operators
//! - [`uploads`]: files of models, from operators for agents
//! - [`access`]: hosts, operators and the audit log; [`join`] receives those without a certificate
//! - [`hosts`]: where they are, and whether they are still there
//! - [`renew`]: signs new certificates
//! - [`processes`]: lets operators reach what runs on hosts; [`drills`]: lets admins break it
//! - [`preflight`]: what this voter tries for `rhumb doctor`
//! - [`cluster_service`]: changes to the control plane itself, [`members`] to who belongs to it, and what [`edges`]
//!   remembers of its subscribers. [`cluster`] has the parts that services share
//! - [`mod@backup`] of the control plane, and what to do when it was [`restored`]
//!
//! The admin API and the console pass their changes to these services; [`api_host`] connects them to this voter.
//!
//! Beside them: [`config`], the [`jobs`] of the [`leader`], [`admin`], [`metrics`], [`discovery`] and
//! [`missing_voters`] for operators, [`parts`], which splits long responses, and [`grpc_errors`]. The replicated logs
//! are in the package `raft`.
//!
//! **Invariant:** no user request waits for this process.

mod access;
mod access_control;
mod admin;
mod api_host;
mod authorise;
pub mod backup;
mod board;
mod cluster;
mod cluster_service;
pub mod config;
mod discovery;
mod domains;
mod drills;
mod edges;
mod fleet;
mod grpc_errors;
mod history;
mod hosts;
mod intent;
mod jobs;
mod join;
mod leader;
mod listener;
mod members;
mod metrics;
mod missing_voters;
mod older_edges;
mod parts;
mod preflight;
mod processes;
mod quota;
mod renew;
mod responses;
mod restored;
mod servers;
mod signal;
mod store_facts;
mod stores;
mod transcripts;
mod uploads;
mod usage;
mod watch;

pub use access_control::AccessControl;
pub use api_host::{Api, ApiHost};
pub use config::{ApiFile, BackupFile, BadConfig, Config, File, VoterEntry};
pub use raft::{
    AuthorityPem, Backup, BackupHead, BadBackup, LOGS_BYTES_MAX, NewVoter, RestoreError, Survivor,
    SurvivorError, VoterConfig, create, create_joining, is_joining, known_addresses, owner, restore,
};

use admin::Pages;
use backup::Backups;
use board::Boards;
use client::own_address::Joined;
use client::process_stream::Process;
use client::renew::{Signer, keep_renewed};
use client::responses::remote::Remote;
use client::{Dialer, Operator, VoterList};
use cluster::Cluster;
use cluster_service::ClusterService;
use edges::Edges;
use fleet::Fleet;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use history::History;
use identity::public::{PublicCertificate, TlsError};
use identity::{Authority, AuthorityError, Identity, Live, LoadError, Name, Role};
use intent::IntentService;
use jobs::Jobs;
use metering::Ledger;
use metrics::Metrics;
use quota::Quota;
use raft::{Channels, Raft, Service};
use renew::Renew;
use signal::Signal;
use state::State;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use time::OffsetDateTime;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::service::Routes;
use tracing::{error, info, warn};
use types::HostPort;
use usage::UsageService;
use watch::WatchService;

/// Why a voter cannot start, and what to do about it.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("cannot load the identity in {}; fix `identity`", dir.display())]
    Identity { dir: PathBuf, source: LoadError },
    #[error("the identity in {} belongs to {found}, but the configuration is for {expected}; fix `identity`, `region` or `name`", dir.display())]
    OtherIdentity { dir: PathBuf, found: Box<Name>, expected: String },
    #[error(
        "`members` lists this voter with server name {listed}, but its certificate is valid for {certificate}; fix `members`"
    )]
    OtherServerName { listed: String, certificate: String },
    #[error("cannot load the CA in {}; fix `authority`", dir.display())]
    Authority { dir: PathBuf, source: AuthorityError },
    #[error("this build cannot take backups; build it with the feature `backup`, or remove `[backup]`")]
    NotBuilt,
    #[error("cannot load the certificate of the admin API; fix `api.certificate` or `api.key`")]
    ApiCertificate(#[source] TlsError),
}

/// Why a voter stopped running.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error("cannot listen on {address}; stop the process that uses it or change `{field}`")]
    Listen { field: &'static str, address: SocketAddr, source: io::Error },
    #[error("cannot start this voter")]
    Raft(#[from] raft::StartError),
    #[error("this voter failed: {0}")]
    Failed(String),
    #[error(
        "this voter was removed from the control plane; stop it and delete its data directory; `rhumb cluster voter add` gives \
         the host a new one"
    )]
    Removed,
    #[error(
        "the certificate of this voter was revoked; if another host has taken its place, run `rhumb host leave --local`; otherwise \
         join again with a token from `rhumb host invite --host`"
    )]
    Revoked,
}

/// What is loaded before the first socket is opened.
pub struct Prepared {
    config: Config,
    identity: Identity,
    authority: Option<Arc<Authority>>,
    api_certificate: Option<Arc<PublicCertificate>>,
    listeners: Option<Listeners>,
}

/// The sockets for `listen` and `admin`.
pub struct Listeners {
    pub listen: TcpListener,
    pub admin: TcpListener,
}

impl Prepared {
    /// For a caller that has let the kernel choose the ports. If it closed them, another process could take them.
    pub fn with_listeners(self, listeners: Listeners) -> Self {
        Self { listeners: Some(listeners), ..self }
    }
}

/// Loads and checks the files that the configuration refers to, and returns every problem.
pub fn prepare(config: Config) -> Result<Prepared, Vec<StartError>> {
    let identity = load_identity(&config);
    // Without a key, another voter sends the authority later. This never creates one.
    let authority = config.authority.clone().filter(|dir| Authority::is_in(dir)).map(|dir| {
        let authority = Authority::open(&dir, config.name.as_str(), OffsetDateTime::now_utc());
        authority.map(Arc::new).map_err(|source| StartError::Authority { dir, source })
    });
    let not_built = (config.backup.is_some() && !cfg!(feature = "backup")).then_some(StartError::NotBuilt);
    let files = config.api.as_ref().and_then(|api| api.certificate.as_ref().zip(api.key.as_ref()));
    let api_certificate =
        files.map(|(chain, key)| PublicCertificate::load(chain, key).map_err(StartError::ApiCertificate));
    match (identity, authority.transpose(), api_certificate.transpose(), not_built) {
        (Ok(identity), Ok(authority), Ok(api_certificate), None) => {
            Ok(Prepared { config, identity, authority, api_certificate, listeners: None })
        }
        (identity, authority, api_certificate, not_built) => {
            Err([identity.err(), authority.err(), api_certificate.err(), not_built]
                .into_iter()
                .flatten()
                .collect())
        }
    }
}

fn load_identity(config: &Config) -> Result<Identity, StartError> {
    let dir = config.identity.clone();
    let identity = match Identity::load(&dir) {
        Ok(identity) => identity,
        Err(source) => return Err(StartError::Identity { dir, source }),
    };
    let name = identity.name();
    if name.role != Role::ControlPlane || name.region != config.region || name.name != config.name {
        let expected = format!("voter {} in {}", config.name, config.region);
        return Err(StartError::OtherIdentity { dir, found: Box::new(name.clone()), expected });
    }
    let own = config.voters.iter().find(|voter| voter.id == config.id);
    let listed = own.map(|voter| voter.server_name.clone()).unwrap_or_default();
    let certificate = name.host_name();
    if listed == certificate {
        Ok(identity)
    } else {
        Err(StartError::OtherServerName { listed, certificate })
    }
}

/// Runs a voter until `shutdown`, or until it fails. Without an `api`, it ignores the setting of that name.
///
/// This is not an `async fn`, because those are compiled in each program that calls them.
pub fn run(
    prepared: Prepared,
    api: Option<Api>,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), RunError>> {
    Box::pin(serve(prepared, api, shutdown))
}

async fn serve(prepared: Prepared, api: Option<Api>, shutdown: CancellationToken) -> Result<(), RunError> {
    let Prepared { mut config, identity, authority, api_certificate, listeners } = prepared;
    follow_own_address(&mut config);
    let listen = |field, address| move |source| RunError::Listen { field, address, source };
    let Listeners { listen: listener, admin: pages } = match listeners {
        Some(listeners) => listeners,
        None => Listeners {
            listen: TcpListener::bind(config.listen).await.map_err(listen("listen", config.listen))?,
            admin: TcpListener::bind(config.admin).await.map_err(listen("admin", config.admin))?,
        },
    };
    let keda = match config.keda {
        Some(address) => Some(TcpListener::bind(address).await.map_err(listen("keda_listen", address))?),
        None => None,
    };

    let cluster = identity.name().cluster.clone();
    let identity = Live::new(identity);
    let dialer = Dialer::new(identity.clone()).through(config.dial_map.clone());
    let options = raft::Options {
        cluster: cluster.clone(),
        id: config.id,
        voters: config.voters.clone(),
        data: config.data.clone(),
        snapshot_every: config.snapshot_every,
        dialer: dialer.clone(),
    };
    let channels = Channels::open(&options);
    let raft = Raft::<State>::start(&options, &channels).await?;
    let metering = Raft::<Ledger>::start(&options, &channels).await?;
    let metrics = Arc::new(Metrics::new());
    let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());

    let access_control = AccessControl::new(raft.clone());
    let boards = Arc::new(Boards::default());
    let history = History::open(raft.clone(), boards.clone(), &config.data).await;
    let fleet = Fleet::new(raft.clone(), metering.clone(), boards.clone(), history.clone());
    let signal = Signal::new(access_control.clone(), boards.clone(), metrics.clone(), stop.clone());
    let edges = Edges::default();
    let watch = WatchService::new(
        raft.clone(),
        cluster.clone(),
        edges.clone(),
        metrics.clone(),
        tasks.clone(),
        stop.clone(),
    );
    let quota = Quota::new(
        raft.clone(),
        metering.clone(),
        config.region.clone(),
        config.data.clone(),
        metrics.clone(),
        &tasks,
        &stop,
    );
    let renew = Renew::new(authority.clone(), config.authority.clone(), config.certificate_life);
    let backups = Backups::new(raft.clone(), metering.clone(), renew.clone());
    let cluster_calls = Cluster {
        raft: raft.clone(),
        metering: metering.clone(),
        cluster: cluster.clone(),
        id: config.id,
        dialer: dialer.clone(),
        renew: renew.clone(),
        access_control: access_control.clone(),
        edges,
        backups,
        console: api_host::Address::from_config(&config).zip(api),
    };
    let others = config.voters.iter().filter(|voter| voter.id != config.id);
    let others = VoterList::from(others.map(config::address).collect::<Vec<_>>());
    let attended = VoterList::from(config.voters.iter().map(config::address).collect::<Vec<_>>());
    if let Some((settings, api)) = config.api.clone().zip(api) {
        let host = ApiHost {
            settings,
            config: config.clone(),
            certificate: api_certificate,
            raft: raft.clone(),
            access_control: access_control.clone(),
            dialer: dialer.clone(),
            others: others.clone(),
            authority: renew.authorities(),
            responses: metrics.api_responses.clone(),
        };
        tasks.spawn((api.serve)(host, stop.clone()));
    }
    let jobs = Jobs::new(&raft, metrics.clone());
    let intent = IntentService {
        raft: raft.clone(),
        metering: metering.clone(),
        cluster,
        id: config.id,
        access_control: access_control.clone(),
        metrics: metrics.clone(),
        jobs: jobs.clone(),
        cluster_calls: cluster_calls.clone(),
    };
    let responses = responses::Responses::new(raft.clone(), config.region.clone(), metrics.clone());
    let uploads = uploads::Uploads::new(&config.data, raft.clone(), access_control.clone());
    let (uploading, files) = uploads.services();
    let voters = Service::server([raft.group(), metering.group()]);
    let routes = Routes::new(voters.max_decoding_message_size(RAFT_BYTES_MAX))
        .add_service(intent.service())
        .add_service(ClusterService(cluster_calls.clone()).service())
        .add_service(access::AccessService(cluster_calls.clone()).service())
        .add_service(processes::Processes::new(cluster_calls.clone(), stop.clone()).service())
        .add_service(
            UsageService::new(raft.clone(), metering.clone(), access_control, metrics.clone()).service(),
        )
        .add_service(watch.service())
        .add_service(signal.service())
        .add_service(fleet.service())
        .add_service(servers::Servers::default().service())
        .add_service(responses.service())
        .add_service(uploading)
        .add_service(files)
        .add_service(quota.service())
        .add_service(renew.service())
        .prepare();
    let signer = match authority {
        Some(_) => Signer::Own { authority: renew.authorities(), life: config.certificate_life },
        None => Signer::Voters { dialer: dialer.clone(), voters: others.clone() },
    };
    let endpoints = Pages {
        raft: raft.clone(),
        metering: metering.clone(),
        identity: identity.clone(),
        metrics: metrics.clone(),
        fleet: fleet.clone(),
        history: history.clone(),
        discovery: Arc::new(discovery::Discovery::new(
            Operator::new(dialer.clone(), attended.now().to_vec()),
            raft.clone(),
        )),
    };
    let process =
        Process::new(endpoints.clone().router(), config.admin, config.data.clone(), &config.identity);
    let (known, trying, settings) = (raft.clone(), dialer.clone(), config.clone());
    let process = process.with_preflight(move || preflight::jobs(&known.state(), &trying, &settings));

    // These hold nothing that needs closing, so `stop` drops them.
    let loops = [
        cluster_calls.clone().list_members(others.clone(), attended.clone()).boxed(),
        cluster_calls.clone().complete_changes().boxed(),
        missing_voters::watch(raft.clone()).boxed(),
        signal::follow_peers(others.clone(), dialer.clone(), signal.clone()).boxed(),
        cluster_calls.clone().keep_nearby().boxed(),
        responses.clone().keep_refilling(Remote::new(dialer.clone(), others.clone())).boxed(),
        responses.keep_sweeping().boxed(),
        uploads.keep_sweeping().boxed(),
        renew::follow_trust(raft.clone(), identity.clone()).boxed(),
        renew::watch_expiry(identity.clone()).boxed(),
        renew.keep_authority(identity.clone(), dialer.clone(), others).boxed(),
        jobs.clone().log_terms().boxed(),
        fleet.clone().follow().boxed(),
        history.clone().keep_checking_budgets(metering.clone()).boxed(),
    ];
    let keda = keda.map(|listener| fleet::keda::serve(listener, raft.clone()).boxed());
    let observer =
        api.map(|api| history.clone().keep_observing(api.observe, dialer.clone(), attended.clone()).boxed());
    for task in loops.into_iter().chain(keda).chain(observer).chain(leader::tasks(
        &jobs,
        &cluster_calls,
        &fleet,
        &config,
        &metrics,
    )) {
        tasks.spawn(stop.clone().run_until_cancelled_owned(task));
    }
    // These watch `stop` themselves.
    tasks.spawn(listener::serve(listener, identity.clone(), cluster_calls, routes, metrics, stop.clone()));
    tasks.spawn(serve_pages(pages, endpoints, stop.clone()));
    tasks.spawn(process.attend(dialer.clone(), attended, stop.clone()));
    tasks.spawn(fleet.keep_recording(signal.clone(), stop.clone()));
    tasks.spawn(signal.publish());
    tasks.spawn(quota.run(dialer.clone(), boards));
    tasks.spawn(keep_renewed(signer, identity, config.identity.clone(), stop.clone()));
    info!(region = %config.region, name = %config.name, id = config.id, listen = %config.listen, "voter started");
    daemon::systemd::ready();

    let ended = tokio::select! {
        () = shutdown.cancelled() => Ok(()),
        why = raft.failed() => Err(RunError::Failed(why)),
        why = metering.failed() => Err(RunError::Failed(why)),
        () = removed(&raft, &metering) => Err(RunError::Removed),
        // Otherwise the roles of its host would go on following it, and never learn of a change.
        () = dialer.until_revoked() => Err(RunError::Revoked),
    };
    if ended.is_ok() {
        info!("voter stopping");
        // Transfers leadership while the other voters can still reach this one.
        let stopped = async { tokio::join!(raft.stop(), metering.stop()) };
        if tokio::time::timeout(STOP_MAX, stopped).await.is_err() {
            warn!("leadership was not transferred in time");
        }
    }
    stop.cancel();
    tasks.close();
    if tokio::time::timeout(CLOSE_MAX, tasks.wait()).await.is_err() {
        warn!("connections did not close in time");
    }
    ended
}

/// A voter announces the address in its configuration, which its host may have lost since the join.
fn follow_own_address(config: &mut Config) {
    let Some(joined) = Joined::read(&config.identity) else { return };
    for own in config.voters.iter_mut().filter(|voter| voter.id == config.id) {
        if let (HostPort::Address(address), Some(now)) = (&mut own.address, joined.now())
            && address.ip() == joined.0
        {
            address.set_ip(now);
        }
    }
}

/// Waits until this voter was removed from both groups. The second one still needs it while the first one does not.
async fn removed(raft: &Raft<State>, metering: &Raft<Ledger>) {
    for mut has_left in [raft.has_left(), metering.has_left()] {
        if has_left.wait_for(|has_left| *has_left).await.is_err() {
            return std::future::pending().await;
        }
    }
}

async fn serve_pages(listener: TcpListener, pages: Pages, stop: CancellationToken) {
    let served = axum::serve(listener, pages.router()).with_graceful_shutdown(stop.cancelled_owned()).await;
    if let Err(error) = served {
        error!(error = &error as &dyn std::error::Error, "admin listener failed");
    }
}

/// The largest batch of log entries or part of a snapshot.
const RAFT_BYTES_MAX: usize = 64 * 1024 * 1024;
const STOP_MAX: Duration = Duration::from_secs(5);
/// Enough for connections without open calls to close.
const CLOSE_MAX: Duration = Duration::from_secs(2);
