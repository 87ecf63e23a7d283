//! Starts a name server, and stops it.

use crate::admin::{self, Pages};
use crate::config::{Config, File};
use crate::inputs::{Inputs, Shared};
use crate::intent::Intent;
use crate::steer::Steering;
use crate::{checks, map, round_trips, saved};
use client::process_stream::Process;
use client::renew::{Signer, keep_renewed};
use client::{Changed, Dialer, Follower, Interest, Snapshot, VoterList, preflight};
use futures_util::future::BoxFuture;
use geo::Atlas;
use identity::{Identity, Live, Role};
use nameserver::{Limits, Server};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use steering::Health;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use types::RegionName;
use types::intent::IntentFollower;

/// Why a name server cannot start, and what to do about it.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("cannot use this name server's identity; fix `identity` or create the certificate again")]
    Identity(#[from] identity::LoadError),
    #[error("the identity in {} belongs to {found}, but this is a name server in {region}; fix `identity` or `region`", dir.display())]
    WrongIdentity { dir: PathBuf, found: String, region: RegionName },
    #[error("cannot store the zones; make the directory in `data` writable or choose another")]
    Intent(#[from] client::follow::OpenError),
    #[error("cannot serve queries; stop the process that uses the port, or change `listen`")]
    Listen(#[from] nameserver::ListenError),
    #[error("cannot listen on {address}; stop the process that uses it or choose another address")]
    Admin { address: SocketAddr, source: std::io::Error },
}

/// The configuration, with the certificate that it points to.
pub struct Prepared(Config, Identity);

pub fn prepare(config: Config) -> Result<Prepared, StartError> {
    let File { identity: dir, region, .. } = config.file().clone();
    let identity = Identity::load(&dir)?;
    match identity.name() {
        name if name.role == Role::Dns && name.region == region => Ok(Prepared(config, identity)),
        name => Err(StartError::WrongIdentity { dir, found: name.to_string(), region }),
    }
}

/// Runs a name server until `stop`. It needs no drain, because resolvers ask another one after a moment.
pub fn run(
    Prepared(config, identity): Prepared,
    stop: CancellationToken,
) -> BoxFuture<'static, Result<(), StartError>> {
    Box::pin(async move {
        let file = config.file().clone();
        let address = file.admin;
        let admin =
            TcpListener::bind(address).await.map_err(|source| StartError::Admin { address, source })?;
        let (down, measured) = (file.data.join("down.json"), file.data.join("round-trips.json"));
        let inputs = Shared::new(Inputs {
            intent: None,
            health: Arc::default(),
            measured: Arc::new(saved::read(&measured)),
            atlas: Arc::new(Atlas::embedded()),
            is_revoked: identity.is_revoked(),
            map_problem: None,
        });
        let follower = Follower::open(interest(&file, &identity), consumer(inputs.clone(), down.clone()))?;
        // The first query must find the zones from the disk: a resolver that is refused avoids this server for minutes.
        let mut steering = Steering::new(file.region.clone());
        steering.update(&inputs.borrow());
        let threads = std::thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX);
        let limits = Limits { responses_per_second: file.responses_per_second, ..Limits::default() };
        let server = Server::start(&file.listen, threads, limits, steering.catalog.clone())?;

        let identity = Live::new(identity);
        let dialer = Dialer::new(identity.clone()).through(file.dial_map.clone());
        let voters = VoterList::open(file.control_plane, &file.data);
        let pages = Arc::new(Pages {
            inputs: inputs.subscribe(),
            plans: steering.plans.clone(),
            counters: server.counters(),
            follower: follower.state(),
            dialer: dialer.clone(),
        });
        let routes = admin::routes(pages.clone());
        let process =
            Process::new(routes.clone(), file.admin, file.data, &file.identity).with_status(move |status| {
                status.public_addresses = config.public().iter().map(ToString::to_string).collect();
                status.problems = pages.problems();
            });

        let (trying, known) = (dialer.clone(), inputs.subscribe());
        let process = process.with_preflight(move || {
            let intent = known.borrow().intent.clone();
            let edges = intent.iter().flat_map(|intent| &intent.fleet.edges);
            preflight::public_edges(&trying, edges.map(|(address, edge)| (*address, &edge.hosts[..])))
        });

        let tasks = TaskTracker::new();
        let until_stop =
            |task: BoxFuture<'static, ()>| tasks.spawn(stop.clone().run_until_cancelled_owned(task));
        until_stop(Box::pin(steering.keep_updating(inputs.subscribe())));
        until_stop(Box::pin(checks::keep_checking(inputs.clone(), file.dial_map, down)));
        until_stop(Box::pin(round_trips::keep_collecting(
            inputs.clone(),
            dialer.clone(),
            voters.clone(),
            measured,
        )));
        until_stop(Box::pin(follow_revocation(identity.clone(), inputs.clone())));
        until_stop(Box::pin(async { drop(axum::serve(admin, routes).await) }));
        if let Some(path) = file.geo_database {
            until_stop(Box::pin(map::keep_following(inputs, path)));
        }
        tasks.spawn(follower.run(dialer.clone(), voters.clone(), stop.clone()));
        tasks.spawn(voters.clone().keep_current(dialer.clone(), stop.clone()));
        tasks.spawn(process.attend(dialer.clone(), voters.clone(), stop.clone()));
        tasks.spawn(keep_renewed(Signer::Voters { dialer, voters }, identity, file.identity, stop.clone()));
        tracing::info!(region = %file.region, name = %file.name, listen = ?file.listen, "name server started");
        daemon::systemd::ready();

        stop.cancelled().await;
        tasks.close();
        let _ = tokio::time::timeout(STOP_MAX, async { tokio::join!(server.stop(), tasks.wait()) }).await;
        Ok(())
    })
}

async fn follow_revocation(identity: Arc<Live>, inputs: Shared) {
    let mut changes = identity.changes();
    changes.mark_changed();
    while changes.changed().await.is_ok() {
        inputs.send_modify(|inputs| inputs.is_revoked = identity.current().is_revoked());
    }
}

fn interest(file: &File, identity: &Identity) -> Interest {
    let (cluster, keep) = (identity.name().cluster.clone(), file.data.join("zones"));
    Interest { name: "zones", cluster, kinds: IntentFollower::NameServer.kinds(), region: None, keep }
}

/// `down` is the file with the edges that were down when the process last ran.
fn consumer(
    inputs: Shared,
    down: PathBuf,
) -> impl FnMut(&Snapshot, Changed<'_>) -> Result<(), String> + Send {
    move |snapshot, _| {
        let intent = Intent::from_snapshot(snapshot)?;
        inputs.send_modify(|inputs| {
            if inputs.intent.is_none() {
                inputs.health = Arc::new(Health::assumed(&intent.fleet, &saved::read(&down)));
            }
            inputs.intent = Some(Arc::new(intent));
        });
        Ok(())
    }
}

/// Each answers about 200,000 queries a second.
const THREADS_MAX: usize = 4;
const STOP_MAX: Duration = Duration::from_secs(2);
