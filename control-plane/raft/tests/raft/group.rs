//! A group of three voters in one process, to which others can be added.

use crate::links::Links;
use identity::{Authority, Identity, Live, Name, Role};
use metering::Ledger;
use raft::{Channels, Options, Service, StartError, Unavailable, VoterConfig};
use state::{State, WriteReply};
use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::Connected;
use types::intent::{Change, ClientId, Expect, Operation, Resource, Tenant, Write};

pub type Raft = raft::Raft<State>;

pub struct Group {
    dir: TempDir,
    authority: Authority,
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
    /// The voters that have connected to this one, once for each connection.
    callers: Arc<Mutex<Vec<Name>>>,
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
        let authority = Authority::create(CLUSTER, time::OffsetDateTime::now_utc()).unwrap();
        // The ports are freed again, and each voter binds its own.
        let held: Vec<_> = (1..=3).map(|_| std::net::TcpListener::bind("127.0.0.1:0").unwrap()).collect();
        let config = |(id, listener): (u64, &std::net::TcpListener)| VoterConfig {
            id,
            region: "us-east".parse().unwrap(),
            address: listener.local_addr().unwrap().into(),
            server_name: name(id).host_name(),
        };
        let voters = (1..=3).zip(&held).map(config).collect();
        let listen = (1..=3).zip(held.iter().map(|listener| listener.local_addr().unwrap())).collect();
        let started = BTreeMap::new();
        let group = Self { dir, authority, voters, listen, snapshot_every, started, links: None };
        for id in 1..=3 {
            raft::create(&group.data(id), CLUSTER, id).unwrap();
        }
        group
    }

    pub fn data(&self, id: u64) -> PathBuf {
        self.dir.path().join(format!("data-{id}"))
    }

    pub fn identity(&self, name: &Name) -> Arc<Live> {
        let dir = self.dir.path().join(name.host_name());
        std::fs::create_dir_all(&dir).unwrap();
        self.authority.issue(name, &dir, time::Duration::days(1), time::OffsetDateTime::now_utc()).unwrap();
        Live::new(Identity::load(&dir).unwrap())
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
        let address = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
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
        let acceptor = TlsAcceptor::from(identity.server_config());
        let start = async move {
            let channels = Channels::open(&options);
            Ok((
                Raft::start(&options, &channels).await?,
                raft::Raft::<Ledger>::start(&options, &channels).await?,
            ))
        };
        let started = runtime.block_on(runtime.spawn(start)).unwrap();
        let (raft, metering) = started.inspect_err(|error| eprintln!("not started: {error}"))?;
        let callers = Arc::default();
        let groups = [raft.group(), metering.group()];
        runtime.spawn(serve(listener, acceptor, groups, Arc::clone(&callers)));
        Ok(Self { raft, metering, callers, runtime: Some(runtime) })
    }

    /// How often another voter has connected to this one.
    pub fn connections_of(&self, id: u64) -> usize {
        self.callers.lock().unwrap().iter().filter(|caller| **caller == name(id)).count()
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
        eventually("a reply", || match self.write(write.clone()) {
            Ok(decided) => Some(decided),
            Err(error) => {
                eprintln!("no reply yet: {error}");
                None
            }
        })
    }

    pub fn catch_up(&self) {
        eventually("a read", || self.run(async |raft: Raft| raft.catch_up().await).ok());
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

async fn serve(
    listener: TcpListener,
    acceptor: TlsAcceptor,
    groups: [raft::Group; 2],
    callers: Arc<Mutex<Vec<Name>>>,
) {
    let (connections, accepted) = tokio::sync::mpsc::channel::<io::Result<Connection>>(16);
    let accept = async {
        while let Ok((tcp, _)) = listener.accept().await {
            let (acceptor, connections, callers) = (acceptor.clone(), connections.clone(), callers.clone());
            tokio::spawn(async move {
                let Ok(tls) = acceptor.accept(tcp).await else { return };
                let peer = identity::peer_name(tls.get_ref().1.peer_certificates().unwrap()).unwrap();
                callers.lock().unwrap().push(peer.clone());
                let _ = connections.send(Ok(Connection { tls, peer })).await;
            });
        }
    };
    let server = tonic::transport::Server::builder()
        .add_service(Service::server(groups))
        .serve_with_incoming(ReceiverStream::new(accepted));
    let (served, ()) = tokio::join!(server, accept);
    served.unwrap();
}

/// A connection whose requests carry the name in the peer's certificate.
struct Connection {
    tls: TlsStream<TcpStream>,
    peer: Name,
}

impl Connected for Connection {
    type ConnectInfo = Name;

    fn connect_info(&self) -> Name {
        self.peer.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tls).poll_read(cx, buf)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.tls).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tls).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tls).poll_shutdown(cx)
    }
}

pub fn name(id: u64) -> Name {
    Name {
        cluster: CLUSTER.to_owned(),
        region: "us-east".parse().unwrap(),
        role: Role::ControlPlane,
        name: format!("m{id}").parse().unwrap(),
    }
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

/// Repeats `ask` until it returns something.
#[track_caller]
pub fn eventually<T>(what: &str, mut ask: impl FnMut() -> Option<T>) -> T {
    let until = Instant::now() + TIMEOUT;
    loop {
        if let Some(answer) = ask() {
            return answer;
        }
        assert!(Instant::now() < until, "{what} did not happen in time");
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[track_caller]
pub fn within<T>(voter: &Voter, what: &str, ask: impl Future<Output = T>) -> T {
    let runtime = voter.runtime.as_ref().unwrap();
    let answer = runtime.block_on(async { tokio::time::timeout(TIMEOUT, ask).await });
    answer.unwrap_or_else(|_| panic!("{what} did not happen in time"))
}

pub const CLUSTER: &str = "c1";
/// Enough for several elections on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);
