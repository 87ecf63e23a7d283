//! The replicas and the listener of a node, with an intent that the test changes.

use crate::stand_in;
use crate::world::{AGENT, EDGE};
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use identity::{Identity, Live};
use kit::ca::{Ca, name};
use kit::intent::digest;
use kit::{free_addresses, soon};
use region_agent::desired::{Desired, ReplicaSet, ReplicaSpec};
use region_agent::ingress::Ingress;
use region_agent::node::Node;
use region_agent::replica_status::{NodeStatus, ReplicaStatus};
use region_agent::replicas::launch::Launcher;
use region_agent::replicas::{Options, Replicas};
use rustls::pki_types::ServerName;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_rustls::TlsConnector;
use tokio_util::sync::{CancellationToken, DropGuard};
use types::header;

pub struct TestNode {
    pub agent: Arc<Node>,
    pub drain: CancellationToken,
    pub replicas: JoinHandle<()>,
    intent: watch::Sender<Option<Arc<Desired>>>,
    status: watch::Receiver<NodeStatus>,
    pub edge: Edge,
    _dir: tempfile::TempDir,
    _stop: DropGuard,
}

pub fn set(version_number: u32, slots: u32, count: u16) -> ReplicaSet {
    let spec = ReplicaSpec {
        restarts: 0,
        version: digest(version_number),
        model_dir: "/models/tiny".into(),
        served_name: "tiny".parse().unwrap(),
        slots,
        threads: 1,
        kv_tokens: None,
        settings: Default::default(),
        step_time: Duration::ZERO,
    };
    ReplicaSet { spec, count }
}

impl TestNode {
    pub async fn new(ports: u16, drain_max: Duration) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let ca = Ca::default();
        let (agent, edge) = (ca.issue(&name(AGENT)), ca.issue(&name(EDGE)));
        let node = Node::new("us-east".parse().unwrap(), "n1".parse().unwrap(), 4);
        let ingress =
            Ingress::bind("127.0.0.1:0".parse().unwrap(), &Live::new(agent), node.clone()).await.unwrap();
        let address = ingress.local_addr().unwrap();
        let (stop, drain) = (CancellationToken::new(), CancellationToken::new());
        tokio::spawn(ingress.serve(stop.clone()));

        let launcher = Launcher {
            program: stand_in::program(dir.path()),
            logs: dir.path().to_owned(),
            processes: Arc::default(),
        };
        let [first] = free_addresses();
        let options = Options { node: node.clone(), launcher, first, ports, drain: drain_max };
        let (replicas, (intent, desired)) = (Replicas::new(options), watch::channel(None));
        let status = replicas.status();
        let replicas = tokio::spawn(replicas.run(desired, drain.clone()));

        let edge = Edge::dial(address, &edge).await;
        Self { agent: node, drain, replicas, intent, status, edge, _dir: dir, _stop: stop.drop_guard() }
    }

    pub fn want(&self, replicas: &[ReplicaSet]) {
        let desired = Desired { is_known: true, replicas: replicas.to_vec(), ..Desired::default() };
        self.intent.send_replace(Some(Arc::new(desired)));
    }

    /// Waits for a status, which operators see too.
    pub async fn until(&mut self, what: impl FnMut(&NodeStatus) -> bool) -> NodeStatus {
        soon(self.status.wait_for(what)).await.unwrap().clone()
    }

    /// Waits until exactly these replicas are there, by number.
    pub async fn until_replicas(&mut self, expected: &[(u16, &str)]) -> NodeStatus {
        let expected: Vec<_> =
            expected.iter().map(|(number, stage)| (*number, (*stage).to_owned())).collect();
        self.until(|status| {
            let stage =
                |(number, status): (&u16, &ReplicaStatus)| (*number, status.stage.as_str().to_owned());
            status.by_number.iter().map(stage).collect::<Vec<_>>() == expected
        })
        .await
    }
}

/// A connection to an agent.
pub struct Edge {
    sender: SendRequest<Full<Bytes>>,
}

impl Edge {
    pub async fn dial(address: SocketAddr, identity: &Identity) -> Self {
        let host = ServerName::try_from("n1.region-agent.us-east.rhumb.internal").unwrap();
        let stream = TcpStream::connect(address).await.unwrap();
        let stream = TlsConnector::from(identity.client_config()).connect(host, stream).await.unwrap();
        let (sender, connection) =
            http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection);
        Self { sender }
    }

    /// Sends a request whose response ends when the gate opens.
    pub async fn ask(&self, version_number: u32, gate: &str) -> Response<Incoming> {
        let request = Request::post("http://n1/v1/chat/completions")
            .header(header::PROTOCOL, "1")
            .header(header::REQUEST_ID, "0f".repeat(16))
            .header(header::MODEL_VERSION, digest(version_number).to_string())
            .header(header::DEADLINE_MS, "60000")
            .body(Full::from(gate.to_owned()))
            .unwrap();
        soon(self.sender.clone().send_request(request)).await.unwrap()
    }

    /// Sends such a request to a stock engine.
    pub async fn ask_server(&self, name: &str, gate: &str) -> Response<Incoming> {
        let request = Request::post(format!("http://n1{}{name}/v1/chat/completions", header::SERVERS_PATH));
        let request = request.header(header::PROTOCOL, "1").body(Full::from(gate.to_owned())).unwrap();
        soon(self.sender.clone().send_request(request)).await.unwrap()
    }
}

/// A stand-in engine waits here before it ends its response.
pub struct Gate {
    pub address: String,
    listener: TcpListener,
}

impl Gate {
    pub async fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        Self { address: listener.local_addr().unwrap().to_string(), listener }
    }

    pub async fn open(&self) {
        drop(self.listener.accept().await.unwrap());
    }
}

/// The address of a gate that is always open.
pub async fn open_gate() -> String {
    let gate = Gate::new().await;
    let address = gate.address.clone();
    tokio::spawn(async move {
        loop {
            gate.open().await;
        }
    });
    address
}

pub fn replica(response: &Response<Incoming>) -> &str {
    response.headers().get(header::REPLICA).map_or("", |replica| replica.to_str().unwrap())
}

pub fn failure(response: &Response<Incoming>) -> &str {
    response.headers().get(header::FAILURE).map_or("", |failure| failure.to_str().unwrap())
}

pub async fn chunk(response: &mut Response<Incoming>) -> Bytes {
    soon(response.frame()).await.unwrap().unwrap().into_data().unwrap()
}

pub async fn rest(response: Response<Incoming>) -> Result<Bytes, hyper::Error> {
    soon(response.into_body().collect()).await.map(http_body_util::Collected::to_bytes)
}
