//! The test world: an edge in us-east, a mock node next to it and one in eu-west.

use crate::intent::{ROUTING, TENANTS, VERSION, key, snapshot};
use crate::node::Node;
use bytes::Bytes;
use client::{Interest, VoterAddress};
use edge::config::{TlsFile, UsageFile};
use edge::{Config, File, StartError};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use kit::ca::{CLUSTER, Ca, name};
use kit::voter::Voter;
use kit::{eventually_within, free_addresses};
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};
use types::DialMap;
use types::intent::{Kind, Resource};

pub struct World {
    pub near: Node,
    pub far: Node,
    pub edge: SocketAddr,
    admin: SocketAddr,
    ca: Ca,
    pub dir: TempDir,
    file: File,
    run: JoinHandle<Result<(), StartError>>,
    shutdown: DropGuard,
}

/// A running edge.
pub struct Running {
    pub run: JoinHandle<Result<(), StartError>>,
    pub shutdown: DropGuard,
}

/// The response that a client got.
#[derive(Debug)]
pub struct Got {
    pub status: u16,
    pub headers: http::HeaderMap,
    pub body: String,
    /// False when the connection broke before the body's end.
    pub whole: bool,
}

/// A world whose edge is not running.
pub struct Scene {
    pub near: Node,
    pub far: Node,
    pub ca: Ca,
    pub dir: TempDir,
}

impl Scene {
    pub async fn set() -> Self {
        let ca = Ca::default();
        ca.issue(&name(EDGE));
        let (near, far) = (node(&ca, "us-east", 0).await, node(&ca, "eu-west", 0).await);
        Self { near, far, ca, dir: TempDir::new().unwrap() }
    }

    /// With all resources on the edge's disk.
    pub async fn stored() -> Self {
        let scene = Self::set().await;
        scene.store(&scene.resources());
        scene
    }

    pub fn resources(&self) -> Vec<Resource> {
        crate::intent::world(&self.near, &self.far)
    }

    /// Writes snapshots to the edge's disk, as an earlier run would have done.
    pub fn store(&self, resources: &[Resource]) {
        for (name, kinds) in [("routing", &ROUTING[..]), ("tenants", &TENANTS)] {
            self.store_interest(name, kinds, resources);
        }
    }

    pub fn store_interest(&self, name: &'static str, kinds: &[Kind], resources: &[Resource]) {
        let keep = self.dir.path().join("data").join(name);
        let (cluster, kinds) = (CLUSTER.to_owned(), kinds.to_vec());
        let snapshot = snapshot(resources, &kinds);
        let interest = Interest { name, cluster, kinds, region: None, keep: keep.clone() };
        client::last_good::store(&keep, &interest, &snapshot).unwrap();
    }

    /// Starts a voter with these resources.
    pub async fn voter(&self, resources: Vec<Resource>) -> Voter {
        let voter = Voter::start(&self.ca, 1).await;
        voter.serve(resources);
        voter
    }

    /// The edge's configuration. Without a voter, its control plane cannot be reached.
    pub fn file(&self, voter: Option<&Voter>) -> File {
        let [nobody] = free_addresses();
        let voter = VoterAddress {
            address: voter.map_or(nobody, |voter| voter.server.address).into(),
            server_name: "m1.control-plane.us-east.rhumb.internal".to_owned(),
        };
        let [listen, admin] = free_addresses();
        File {
            region: "us-east".parse().unwrap(),
            name: "e1".parse().unwrap(),
            listen: Some(listen),
            tls: None,
            admin,
            identity: self.ca.dir(&name(EDGE)),
            control_plane: vec![voter],
            data: self.dir.path().join("data"),
            notice_seconds: 0,
            drain_seconds: 1,
            keep_alive_seconds: 10,
            idle_seconds: edge::IDLE_SECONDS,
            public_addresses: Vec::new(),
            public_port: None,
            proxy_v2_from: Vec::new(),
            forwarded_for_from: Vec::new(),
            cors_origins: Vec::new(),
            slow_first_token_ms: None,
            cache_mib: None,
            shared_stores: None,
            metrics_tenants: Default::default(),
            traces: None,
            handover: None,
            other_edges: Vec::new(),
            usage: UsageFile::default(),
            dial_map: DialMap::default(),
            quota: None,
        }
    }

    /// Settings of a TLS listener with the edge's own certificate.
    pub fn tls(&self) -> TlsFile {
        let [listen] = free_addresses();
        let dir = self.dir.path().join("tls");
        let (life, now) = (time::Duration::WEEK, SystemTime::now().into());
        self.ca.authority.issue_public(&["edge.test"], &[], &dir, life, now).unwrap();
        TlsFile { listen, certificate: dir.join("cert.pem"), key: dir.join("key.pem") }
    }

    pub async fn start(self, voter: Option<&Voter>) -> World {
        let file = self.file(voter);
        self.start_as(file).await
    }

    /// Starts an edge with these resources on disk and without a control plane.
    pub async fn start_from(self, resources: &[Resource]) -> World {
        self.store(resources);
        self.start(None).await
    }

    pub async fn start_as(self, file: File) -> World {
        self.around(run(file.clone()), file).await
    }

    /// For an edge that was started with `file`.
    pub async fn around(self, Running { run, shutdown }: Running, file: File) -> World {
        let (listen, admin) = (file.listen.unwrap(), file.admin);
        // This is the last socket that an edge opens.
        while TcpStream::connect(admin).await.is_err() {
            assert!(!run.is_finished(), "{:?}", run.await);
            tokio::task::yield_now().await;
        }
        let Self { near, far, ca, dir } = self;
        World { near, far, edge: listen, admin, ca, dir, file, run, shutdown }
    }
}

pub fn run(file: File) -> Running {
    let shutdown = CancellationToken::new();
    let prepared = edge::prepare(Config::try_from(file).unwrap());
    let prepared = prepared.unwrap_or_else(|problems| panic!("{problems:?}"));
    Running { run: tokio::spawn(edge::run(prepared, shutdown.clone())), shutdown: shutdown.drop_guard() }
}

impl World {
    /// Starts an edge with snapshots on disk and without a control plane.
    pub async fn start() -> Self {
        Self::start_as(|file| file).await
    }

    /// The same with other settings.
    pub async fn start_as(change: impl FnOnce(File) -> File) -> Self {
        let scene = Scene::stored().await;
        let file = change(scene.file(None));
        scene.start_as(file).await
    }

    /// Starts an edge that gets its snapshots from a voter, and waits until it is ready.
    pub async fn live() -> (Self, Voter) {
        let scene = Scene::set().await;
        let voter = scene.voter(scene.resources()).await;
        let world = scene.start(Some(&voter)).await;
        world.until_ready().await;
        (world, voter)
    }

    /// Stops the edge and waits until it has released everything. The nodes keep running.
    pub async fn stop(self) -> Scene {
        drop(self.shutdown);
        self.run.await.unwrap().unwrap();
        // The edge is not a process here: an open connection to its metrics may hold its usage log for a moment.
        let logs = std::fs::read_dir(self.dir.path().join("data/usage")).unwrap();
        let locks = logs.filter_map(|log| std::fs::File::open(log.unwrap().path().join("lock")).ok());
        for lock in locks {
            eventually_within("the stopped edge releases its usage log", SOON, async || lock.try_lock())
                .await;
        }
        Scene { near: self.near, far: self.far, ca: self.ca, dir: self.dir }
    }

    /// Starts an edge that takes over from this one. Returns the old one, which is draining.
    pub fn replace(&mut self) -> Running {
        let Running { run, shutdown } = run(self.file.clone());
        let run = std::mem::replace(&mut self.run, run);
        Running { run, shutdown: std::mem::replace(&mut self.shutdown, shutdown) }
    }

    pub fn file(&self) -> File {
        self.file.clone()
    }

    /// Tells the edge to stop, and returns its task.
    pub fn tell_to_stop(&mut self) -> JoinHandle<Result<(), StartError>> {
        let nothing = CancellationToken::new().drop_guard();
        drop(std::mem::replace(&mut self.shutdown, nothing));
        std::mem::replace(&mut self.run, tokio::spawn(async { Ok(()) }))
    }

    /// Starts another node with the name of the near one.
    pub async fn replacement(&self) -> Node {
        node(&self.ca, "us-east", 1).await
    }

    pub async fn until_ready(&self) {
        eventually_within("it is ready", SOON, async || self.admin("/readyz").await.status == 200).await;
    }

    pub async fn admin(&self, path: &str) -> Got {
        page(self.admin, path).await
    }

    pub async fn metric(&self, selector: &str) -> Option<f64> {
        kit::metric(&self.admin("/metrics").await.body, selector)
    }

    /// For a metric that changes a moment after the client has its response.
    pub async fn until_metric(&self, selector: &str, is_reached: impl Fn(f64) -> bool) {
        eventually_within(selector, SOON, async || self.metric(selector).await.is_some_and(&is_reached))
            .await;
    }

    /// Sends a `GET` with a tenant's key.
    pub async fn get(&self, key_name: &str, path: &str) -> Got {
        let request = hyper::Request::get(path)
            .header("host", "test")
            .header("authorization", format!("Bearer {}", key(key_name).reveal()))
            .body(Full::default())
            .unwrap();
        got(exchange(self.edge, request).await, || {}).await
    }

    pub async fn ask(&self, options: &str) -> Got {
        self.ask_as("anyone", options).await
    }

    pub async fn ask_as(&self, tenant: &str, options: &str) -> Got {
        got(self.begin(tenant, options).await, || self.near.go_on()).await
    }

    /// Sends a `POST` to any path.
    pub async fn post(&self, path: &str, content_type: &str, body: impl Into<Bytes>) -> Got {
        got(self.begin_post(path, content_type, body).await, || self.near.go_on()).await
    }

    pub async fn begin_post(&self, path: &str, content_type: &str, body: impl Into<Bytes>) -> Response {
        let request = hyper::Request::post(path)
            .header("host", "test")
            .header("authorization", format!("Bearer {}", key("anyone").reveal()))
            .header("content-type", content_type)
            .body(Full::new(body.into()))
            .unwrap();
        exchange(self.edge, request).await
    }

    /// Sends a chat request and reads only the head of the response. Dropping the body cancels the request.
    pub async fn begin(&self, tenant: &str, options: &str) -> Response {
        let request = hyper::Request::post("/v1/chat/completions")
            .header("host", "test")
            .header("authorization", format!("Bearer {}", key(tenant).reveal()))
            .header("x-client", "must not travel")
            .header("rhumb-seed", "1")
            .header("rhumb-tried", "us-east/n1/0-0")
            .body(Full::<Bytes>::from(body(options)))
            .unwrap();
        exchange(self.edge, request).await
    }
}

type Response = (u16, http::HeaderMap, hyper::body::Incoming);

async fn exchange(address: SocketAddr, request: hyper::Request<Full<Bytes>>) -> Response {
    let stream = TcpStream::connect(address).await.unwrap();
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    let (head, body) = sender.send_request(request).await.unwrap().into_parts();
    (head.status.as_u16(), head.headers, body)
}

/// Gets a page from the admin port of an edge.
pub async fn page(admin: SocketAddr, path: &str) -> Got {
    let request = hyper::Request::get(path).header("host", "test").body(Full::default()).unwrap();
    got(exchange(admin, request).await, || {}).await
}

/// Reads a response to its end, and calls `heard` for each part.
pub async fn got((status, headers, mut body): Response, heard: impl Fn()) -> Got {
    let mut got = Got { status, headers, body: String::new(), whole: false };
    loop {
        match body.frame().await {
            Some(Ok(frame)) => {
                got.body.push_str(std::str::from_utf8(frame.data_ref().unwrap()).unwrap());
                heard();
            }
            Some(Err(_)) => return got,
            None => return Got { whole: true, ..got },
        }
    }
}

pub fn body(options: &str) -> String {
    // With odd spacing and an unknown field, since the engine must get exactly the same bytes.
    format!(r#"{{ "model" : "m",  "messages":[{{"role":"user","content":"hi"}}], "mystery":[1] {options}}}"#)
}

async fn node(ca: &Ca, region: &str, restarts: u32) -> Node {
    let identity = ca.issue(&name(&format!("{region}/region-agent/n1")));
    Node::start(&identity, &format!("{region}/n1/0-{restarts}"), VERSION).await
}

/// The time limit for events that should happen without further action.
pub const SOON: Duration = Duration::from_secs(5);
pub const STREAM: &str = r#", "stream":true"#;
pub const EDGE: &str = "us-east/edge/e1";
