//! A group of three voters in one process, to which others can be added.

use crate::links::Links;
use identity::{Live, Name};
use kit::blocking::eventually;
use kit::ca::{CLUSTER, Ca};
use kit::grpc::Server;
use metering::Ledger;
use raft::{Channels, Options, Service, StartError, Unavailable, VoterConfig};
use state::{State, WriteReply};
use std::collections::BTreeMap;
use std::future::Future;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tonic::service::Routes;
use types::intent::{Change, ClientId, Expect, Operation, Resource, Tenant, Write};

pub type Raft = raft::Raft<State>;

pub struct Group {
    dir: TempDir,
    ca: Ca,
    pub voters: Vec<VoterConfig>,
    /// Where each voter listens.
    listen: BTreeMap<u64, SocketAddr>,
    snapshot_every: u64,
    started: BTreeMap<u64, Voter>,
    /// The links through which voters connect. `None` if they connect directly.
    pub links: Option<Links>,
}

pub struct Voter {
    pub raft: Raft,
    pub metering: raft::Raft<Ledger>,
    server: Server,
    runtime: Option<Runtime>,
}

impl Group {
    /// Starts three voters.
    pub fn start(snapshot_every: u64) -> Self {
        let mut group = Self::stopped(snapshot_every);
        (1..=3).for_each(|id| group.restart(id));
        group
    }

    /// Starts three voters whose links to each other can be cut.
    pub fn start_linked(snapshot_every: u64) -> Self {
        let mut group = Self::stopped(snapshot_every);
        group.links = Some(Links::between(&group.listen));
        (1..=3).for_each(|id| group.restart(id));
        group
    }

    fn stopped(snapshot_every: u64) -> Self {
        // `RUST_LOG=raft=debug` shows what a failing test does.
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        let _ = tracing_subscriber::fmt().with_env_filter(filter).with_test_writer().try_init();
        let dir = tempfile::tempdir().unwrap();
        let listen: BTreeMap<u64, SocketAddr> = (1..).zip(kit::free_addresses::<3>()).collect();
        let config = |(&id, &address): (&u64, &SocketAddr)| VoterConfig {
            id,
            region: "us-east".parse().unwrap(),
            address: address.into(),
            server_name: name(id).host_name(),
        };
        let voters = listen.iter().map(config).collect();
        let started = BTreeMap::new();
        let group = Self { dir, ca: Ca::default(), voters, listen, snapshot_every, started, links: None };
        for id in 1..=3 {
            raft::create(&group.data(id), CLUSTER, id).unwrap();
        }
        group
    }

    pub fn data(&self, id: u64) -> PathBuf {
        self.dir.path().join(format!("data-{id}"))
    }

    pub fn identity(&self, name: &Name) -> Arc<Live> {
        Live::new(self.ca.issue(name))
    }

    pub fn options(&self, id: u64) -> Options {
        let mut voters = self.voters.clone();
        if let Some(links) = &self.links {
            for voter in &mut voters {
                // Nobody listens where a voter says that it is, so that all connections pass the links.
                let nowhere = SocketAddr::from(([127, 0, 0, 1], 1));
                let address = if voter.id == id { nowhere } else { links.address(id, voter.id) };
                voter.address = address.into();
            }
        }
        Options {
            cluster: CLUSTER.to_owned(),
            id,
            voters,
            data: self.data(id),
            snapshot_every: self.snapshot_every,
            dialer: client::Dialer::new(self.identity(&name(id))),
        }
    }

    pub fn restart(&mut self, id: u64) {
        self.try_restart(id).unwrap();
    }

    pub fn try_restart(&mut self, id: u64) -> Result<(), StartError> {
        let voter = Voter::start(self.options(id), self.listen[&id], &self.identity(&name(id)))?;
        self.started.insert(id, voter);
        Ok(())
    }

    /// Prepares a voter that joins the group, and returns how the others list it.
    pub fn prepare_joining(&mut self, id: u64) -> VoterConfig {
        raft::create_joining(&self.data(id), CLUSTER, id).unwrap();
        let (region, server_name) = ("us-east".parse().unwrap(), name(id).host_name());
        let config = VoterConfig { id, region, address: self.move_to_free_port(id).into(), server_name };
        self.voters.push(config.clone());
        config
    }

    /// The voter listens elsewhere from its next start on.
    pub fn move_to_free_port(&mut self, id: u64) -> SocketAddr {
        let [address] = kit::free_addresses();
        self.listen.insert(id, address);
        address
    }

    pub fn voter(&self, id: u64) -> &Voter {
        &self.started[&id]
    }

    pub fn take(&mut self, id: u64) -> Voter {
        self.started.remove(&id).unwrap()
    }

    /// Ends a voter in the middle of whatever it does.
    pub fn kill(&mut self, id: u64) {
        self.take(id).kill();
    }

    pub fn running(&self) -> Vec<u64> {
        self.started.keys().copied().collect()
    }

    /// The leader that all running voters follow.
    pub fn leader(&self) -> u64 {
        self.leader_of(&self.running())
    }

    /// The leader that all of these voters follow, and which is one of them.
    pub fn leader_of(&self, ids: &[u64]) -> u64 {
        eventually("one leader", || {
            let standings = ids.iter().map(|id| self.voter(*id).raft.standing().borrow().leader);
            let leaders: Vec<_> = standings.collect();
            let first = (*leaders.first()?)?;
            (leaders.iter().all(|leader| *leader == Some(first)) && ids.contains(&first)).then_some(first)
        })
    }

    pub fn follower(&self) -> u64 {
        let leader = self.leader();
        self.running().into_iter().find(|id| *id != leader).unwrap()
    }

    /// Waits until all running voters have the same state, and returns it.
    pub fn same_state(&self) -> State {
        eventually("the same state everywhere", || {
            let states: Vec<State> =
                self.running().into_iter().map(|id| self.voter(id).raft.state().clone()).collect();
            states.windows(2).all(|pair| pair[0] == pair[1]).then(|| states[0].clone())
        })
    }
}

impl Voter {
    pub fn start(options: Options, address: SocketAddr, identity: &Arc<Live>) -> Result<Self, StartError> {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let listener = runtime.block_on(TcpListener::bind(address)).unwrap();
        let start = async move {
            let channels = Channels::open(&options);
            Ok((
                Raft::start(&options, &channels).await?,
                raft::Raft::<Ledger>::start(&options, &channels).await?,
            ))
        };
        let started = runtime.block_on(runtime.spawn(start)).unwrap();
        let (raft, metering) = started.inspect_err(|error| eprintln!("not started: {error}"))?;
        let routes = Routes::new(Service::server([raft.group(), metering.group()]));
        let server = runtime.block_on(async { Server::start(listener, identity.server_config(), routes) });
        Ok(Self { raft, metering, server, runtime: Some(runtime) })
    }

    /// How often another voter has connected to this one.
    pub fn connections_of(&self, id: u64) -> usize {
        self.server.clients().iter().filter(|(caller, _)| *caller == name(id)).count()
    }

    pub fn run<T>(&self, ask: impl AsyncFnOnce(Raft) -> T) -> T {
        // This runs on the thread of the test, as calls may come from any thread of a process.
        self.runtime.as_ref().unwrap().block_on(ask(self.raft.clone()))
    }

    /// Runs beside the test until the voter ends.
    pub fn spawn<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> tokio::task::JoinHandle<T> {
        self.runtime.as_ref().unwrap().spawn(work)
    }

    pub fn write(&self, write: Write) -> Result<WriteReply, Unavailable> {
        self.run(async move |raft: Raft| raft.write(write).await)
    }

    /// Repeats the write with the same sequence number until there is a reply.
    pub fn write_surely(&self, write: Write) -> WriteReply {
        eventually("a reply", || self.write(write.clone()))
    }

    pub fn catch_up(&self) {
        eventually("a read", || self.run(async |raft: Raft| raft.catch_up().await));
    }

    pub fn kill(mut self) {
        let runtime = self.runtime.take().unwrap();
        drop(self);
        runtime.shutdown_timeout(TIMEOUT);
    }
}

impl Drop for Voter {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

pub fn name(id: u64) -> Name {
    kit::ca::name(&format!("us-east/control-plane/m{id}"))
}

/// A write that creates one tenant.
pub fn tenant(client: u8, sequence: u64, name: &str) -> Write {
    let tenant = Tenant::named(name.parse().unwrap());
    Write {
        act: None,
        client: ClientId([client; 16]),
        sequence,
        changes: vec![Change { expect: Expect::Absent, operation: Operation::Put(Resource::Tenant(tenant)) }],
        expects_shrink: false,
    }
}

/// Copies a directory with all that is in it.
pub fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for file in std::fs::read_dir(from).unwrap() {
        let file = file.unwrap();
        let (path, to) = (file.path(), to.join(file.file_name()));
        if path.is_dir() {
            copy_dir(&path, &to);
        } else {
            std::fs::copy(path, to).unwrap();
        }
    }
}

pub fn has_tenant(state: &State, name: &str) -> bool {
    state.get(&format!("tenant/{name}").parse().unwrap()).is_some()
}

#[track_caller]
pub fn within<T>(voter: &Voter, what: &str, ask: impl Future<Output = T>) -> T {
    let runtime = voter.runtime.as_ref().unwrap();
    let response = runtime.block_on(async { tokio::time::timeout(TIMEOUT, ask).await });
    response.unwrap_or_else(|_| panic!("{what} did not happen in time"))
}

/// Enough for several elections on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);
