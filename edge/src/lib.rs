//! The edge: carries requests from clients to regions, and their answers back.
//!
//! The way of a request:
//!
//! 1. [`network`] accepts connections and reads requests.
//! 2. [`answer`] calls the following steps in order. Start reading here.
//! 3. [`request`] checks the API key, reads the body and admits the request. [`quota`](mod@quota) reserves its tokens.
//! 4. [`attempts`] sends it to nodes that the package `routing` chooses, and tries others when one fails.
//! 5. [`response`] checks the answer and passes it on to the client.
//! 6. [`request_record`] ends the request: [`decision_log`] keeps why it went where it went, [`usage_log`] what it used.
//!
//! What requests rest on:
//!
//! - [`start`] and [`shutdown`] run an edge with its [`config`]; [`mod@edge`] is the state that requests share.
//! - [`intent`] receives what operators configured, and [`tenant_table`] holds the keys, tenants and policies of it.
//! - [`probe`] finds out which nodes are up, and [`servers`] keeps what is known of those without an agent.
//! - [`demand`] counts requests for the planner, and [`waking`] starts a replica for those that have none.
//! - [`ready`] tells load balancers and name servers whether to send clients.
//! - [`admin`], [`metrics`] and [`traces`] show operators what the edge does.
//! - [`clock`] and [`random`] are the only sources of time and randomness for decisions; [`alarm`] has cheap timers.

mod admin;
mod admit;
mod alarm;
mod answer;
mod attempts;
mod clock;
pub mod config;
mod decision_log;
mod demand;
mod edge;
mod fleet_report;
mod golden;
mod handle;
mod intent;
mod kept_responses;
mod metrics;
mod models;
mod network;
mod outcome;
mod probe;
mod quota;
mod random;
mod ready;
mod recipient;
mod refusal;
mod relay;
mod request;
mod request_record;
mod response;
mod servers;
mod shadow;
mod shutdown;
mod start;
mod tenant_table;
mod trace_context;
mod traces;
mod translate;
mod usage_log;
mod waking;

pub use config::{BadConfig, Config, File, IDLE_SECONDS, NotBuilt};
pub use handle::Handle;
pub use network::balancers::Balancers;
pub use recipient::Collected;

pub(crate) use crate::edge::Edge;

use daemon::handover::HandoverError;
use futures_util::future::BoxFuture;
use identity::Identity;
use network::tls::HttpsAcceptor;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use tokio_util::sync::CancellationToken;
use types::RegionName;
use usage_log::spool::SpoolError;

/// Why an edge cannot start, and what to do about it.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("cannot use this edge's identity; fix `identity` or create the certificate again")]
    Identity(#[from] identity::LoadError),
    #[error(
        "the identity in {dir} belongs to {found}, but this is an edge in {region}; fix `identity` or `region`"
    )]
    WrongIdentity { dir: String, found: String, region: RegionName },
    #[error("cannot store the intent; make the directory in `data` writable or choose another")]
    Intent(#[from] client::follow::OpenError),
    #[error("cannot open the usage log; check `usage.dir`, or `data` if that is not set")]
    Usage(#[from] SpoolError),
    #[error(transparent)]
    NotBuilt(#[from] NotBuilt),
    #[cfg(feature = "export")]
    #[error("cannot export usage records; check `usage.export.url`")]
    Export(#[from] usage::export::StoreError),
    #[error("cannot serve HTTPS; check `tls.certificate` and `tls.key`")]
    Tls(#[from] identity::public::TlsError),
    #[error("cannot hand listening sockets over at {}", path.display())]
    Handover { path: PathBuf, source: HandoverError },
    #[cfg(feature = "redis")]
    #[error("cannot use the Redis server in `quota.redis`")]
    Redis(#[source] redis::RedisError),
    #[error("cannot export traces")]
    Traces(#[from] traces::BadCollector),
    #[error("cannot start the worker threads")]
    Threads(#[source] io::Error),
    #[error("cannot listen on {address}; stop the process that uses it or choose another address")]
    Listen { address: SocketAddr, source: io::Error },
}

/// The configuration, with the certificates that it points to.
pub struct Prepared {
    config: Config,
    identity: Identity,
    tls: Option<(SocketAddr, HttpsAcceptor)>,
    collector: Option<traces::Collector>,
}

/// Reads and checks the certificates that the configuration points to. Returns all problems at once.
pub fn prepare(config: Config) -> Result<Prepared, Vec<StartError>> {
    let identity = own_identity(&config);
    let tls = config.tls.as_ref().map(|tls| {
        let acceptor = HttpsAcceptor::new(&tls.certificate, &tls.key)?;
        Ok::<_, StartError>((tls.listen, acceptor))
    });
    let mut problems: Vec<StartError> = config.not_built().map(StartError::from).collect();
    let collector = config.traces.as_ref().map(traces::Collector::new);
    let collector = collector.and_then(|it| it.map_err(|bad| problems.push(bad.into())).ok());
    match (identity, tls.transpose()) {
        (Ok(identity), Ok(tls)) if problems.is_empty() => {
            return Ok(Prepared { config, identity, tls, collector });
        }
        (identity, tls) => problems.extend([identity.err(), tls.err()].into_iter().flatten()),
    }
    Err(problems)
}

fn own_identity(config: &Config) -> Result<Identity, StartError> {
    let identity = Identity::load(&config.identity)?;
    let name = identity.name();
    if name.role == identity::Role::Edge && name.region == config.region {
        return Ok(identity);
    }
    let (dir, found) = (config.identity.display().to_string(), name.to_string());
    Err(StartError::WrongIdentity { dir, found, region: config.region.clone() })
}

/// Runs an edge until `shutdown` or until another edge replaces it. Returns when its requests have finished.
///
/// Not an `async fn`, because the code of one is generated in each program that calls it.
pub fn run(prepared: Prepared, shutdown: CancellationToken) -> BoxFuture<'static, Result<(), StartError>> {
    run_with_handle(prepared, shutdown, Box::new(drop))
}

/// Like [`run`], and calls `started` once the edge accepts requests.
pub fn run_with_handle(
    prepared: Prepared,
    shutdown: CancellationToken,
    started: Box<dyn FnOnce(Handle) + Send>,
) -> BoxFuture<'static, Result<(), StartError>> {
    Box::pin(async move {
        let running = start::start(prepared, &shutdown).await?;
        started(Handle(running.edge.clone()));
        running.until_ended(&shutdown).await;
        Ok(())
    })
}
