//! The real ingress over mutual TLS, with stand-ins for engines.
//!
//! A stand-in passes each request to the test, which answers it. So the test decides the order of events, and does not
//! depend on time.

use crate::world::{AGENT, EDGE};
use axum::body::Body;
use axum::response::IntoResponse;
use bytes::Bytes;
use futures_util::stream;
use http::{Request, Response, StatusCode};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use identity::{Identity, Live};
use kit::ca::{Ca, name};
use kit::{eventually, soon};
use region_agent::ingress::Ingress;
use region_agent::node::Node;
use region_agent::slots::engine::Engine;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use stand_in::StandIn;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::oneshot;
use tokio_rustls::TlsConnector;
use tokio_util::sync::{CancellationToken, DropGuard};
use types::{LoadFrame, LoadState, ModelVersion, ReplicaId, header};

mod preemption;
mod queue;
mod stand_in;

const WAITING_MAX: usize = 2;

struct World {
    ca: Ca,
    identity: Arc<Live>,
    node: Arc<Node>,
    address: SocketAddr,
    _stop: DropGuard,
}

impl World {
    async fn new() -> Self {
        Self::with_queue(WAITING_MAX).await
    }

    /// With one stand-in for an engine, which has one slot, and an edge.
    async fn with_stand_in() -> (Self, StandIn, Edge) {
        let world = Self::new().await;
        let (engine, edge) = (world.attach_stand_in(0, 1).await, world.edge().await);
        (world, engine, edge)
    }

    async fn with_queue(waiting_max: usize) -> Self {
        let ca = Ca::default();
        let node = Node::new("us-east".parse().unwrap(), "n1".parse().unwrap(), waiting_max);
        node.slots.set_versions(&BTreeSet::from([version()]));
        let identity = Live::new(ca.issue(&name(AGENT)));
        let ingress = Ingress::bind("127.0.0.1:0".parse().unwrap(), &identity, node.clone()).await.unwrap();
        let address = ingress.local_addr().unwrap();
        let stop = CancellationToken::new();
        tokio::spawn(ingress.serve(stop.clone()));
        Self { ca, identity, node, address, _stop: stop.drop_guard() }
    }

    /// An engine at an address, as if its supervisor had found it ready.
    fn attach(&self, number: u16, address: SocketAddr, slots: u32) -> Arc<Engine> {
        let engine = Engine::new(replica(number), version(), address, slots);
        self.node.slots.engine_ready(&engine);
        engine
    }

    async fn attach_stand_in(&self, number: u16, slots: u32) -> StandIn {
        let stand_in = StandIn::new().await;
        self.attach(number, stand_in.address, slots);
        stand_in
    }

    async fn edge(&self) -> Edge {
        self.dial(&self.ca.issue(&name(EDGE))).await.unwrap()
    }

    async fn dial(&self, identity: &Identity) -> Result<Edge, BoxError> {
        dial(self.address, identity.client_config()).await
    }

    /// Waits until the node reports such a load.
    async fn until(&self, what: impl Fn(LoadFrame) -> bool) {
        eventually("the load is as expected", async || what(self.node.load(version()).unwrap())).await;
    }
}

type EdgeRequest = Request<BoxBody<Bytes, io::Error>>;
type BoxError = Box<dyn std::error::Error + Send + Sync>;

#[derive(Clone)]
struct Edge {
    sender: SendRequest<BoxBody<Bytes, io::Error>>,
}

async fn dial(address: SocketAddr, tls: Arc<rustls::ClientConfig>) -> Result<Edge, BoxError> {
    let host = ServerName::try_from("n1.region-agent.us-east.rhumb.internal")?;
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let stream = TlsConnector::from(tls).connect(host, stream).await?;
    let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    Ok(Edge { sender })
}

/// Trusts the authority and shows no certificate.
fn nobody(authority: &Path) -> Arc<rustls::ClientConfig> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(authority).unwrap()).unwrap();
    let provider = outbound::crypto_provider();
    let mut config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    Arc::new(config)
}

impl Edge {
    async fn send(&self, request: EdgeRequest) -> Result<Response<Incoming>, hyper::Error> {
        soon(self.sender.clone().send_request(request)).await
    }

    async fn ask(&self, request: EdgeRequest) -> Response<Incoming> {
        self.send(request).await.unwrap()
    }

    /// Sends a request in the background.
    fn begin(&self, name: &str) -> tokio::task::JoinHandle<Response<Incoming>> {
        let (edge, request) = (self.clone(), request(name));
        tokio::spawn(async move { edge.sender.clone().send_request(request).await.unwrap() })
    }
}

fn request(body: &str) -> EdgeRequest {
    let body = Full::from(body.to_owned()).map_err(|never: Infallible| match never {}).boxed();
    Request::post("http://n1/v1/chat/completions")
        .header("content-type", "application/json")
        .header("authorization", "Bearer not-for-engines")
        .header(header::PROTOCOL, "1")
        .header(header::REQUEST_ID, "0f".repeat(16))
        .header(header::MODEL_VERSION, version().to_string())
        .header(header::DEADLINE_MS, "60000")
        .header(header::SEED, "7")
        .body(body)
        .unwrap()
}

fn load_request() -> EdgeRequest {
    let body = Full::<Bytes>::default().map_err(|never| match never {}).boxed();
    Request::get("http://n1/rhumb/v1/load").body(body).unwrap()
}

fn with(name: &'static str, value: &str) -> EdgeRequest {
    let mut request = request("{}");
    request.headers_mut().insert(name, value.parse().unwrap());
    request
}

fn version() -> ModelVersion {
    ModelVersion::from_digest([7; 32])
}

fn replica(number: u16) -> ReplicaId {
    format!("us-east/n1/{number}-0").parse().unwrap()
}

async fn text(response: Response<Incoming>) -> String {
    String::from_utf8(soon(response.into_body().collect()).await.unwrap().to_bytes().to_vec()).unwrap()
}

#[track_caller]
fn assert_failure(response: &Response<Incoming>, status: u16, failure: &str, by: Option<u16>) {
    let header = |name| response.headers().get(name).map(|value| value.to_str().unwrap().to_owned());
    assert_eq!((response.status().as_u16(), header(header::FAILURE).as_deref()), (status, Some(failure)));
    assert_eq!(header(header::REPLICA), by.map(|number| replica(number).to_string()));
}

#[tokio::test]
async fn silent_unauthenticated_connections_do_not_shut_an_edge_out() {
    let world = World::new().await;
    let mut silent = Vec::new();
    for _ in 0..200 {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.2:0".parse().unwrap()).unwrap();
        silent.push(socket.connect(world.address).await.unwrap());
    }
    let begun = Instant::now();
    soon(world.edge()).await;
    assert!(begun.elapsed() < Duration::from_secs(4), "the edge waited for strangers");
}

#[tokio::test]
async fn a_burst_of_edges_comes_in() {
    let world = World::new().await;
    let identity = world.ca.issue(&name(EDGE));
    let dials = futures_util::future::join_all((0..200).map(|_| world.dial(&identity)));
    let come_in = soon(dials).await.into_iter().filter(Result::is_ok).count();
    assert_eq!(come_in, 200);
}

#[tokio::test]
async fn only_edges_of_this_cluster_come_in() {
    let world = World::new().await;
    let _engine = world.attach_stand_in(0, 1).await;
    let edge = world.edge().await;
    assert_eq!(edge.ask(load_request()).await.status(), 200);

    let is_refused = async |dialled: Result<Edge, BoxError>| match dialled {
        Err(_) => true,
        Ok(outsider) => outsider.send(load_request()).await.is_err(),
    };
    let voter = world.ca.issue(&name("us-east/control-plane/c1"));
    assert!(is_refused(world.dial(&voter).await).await, "a voter is no edge");
    let agent = world.dial(&world.ca.issue(&name("us-east/region-agent/n2"))).await.unwrap();
    assert_eq!(agent.ask(load_request()).await.status(), 403, "an agent may only copy files");

    let (other_ca, our_certificate) = (Ca::default(), world.ca.dir(&name(EDGE)).join("ca.pem"));
    let dir = other_ca.dir(other_ca.issue(&name(EDGE)).name());
    // It trusts us, so that the refusal is ours.
    std::fs::copy(&our_certificate, dir.join("ca.pem")).unwrap();
    let outsider = Identity::load(&dir).unwrap();
    assert!(is_refused(world.dial(&outsider).await).await, "another authority signed it");

    let nobody = nobody(&our_certificate);
    assert!(is_refused(dial(world.address, nobody).await).await, "no certificate at all");
    assert_eq!(edge.ask(load_request()).await.status(), 200, "the edge is still welcome");
}

#[tokio::test]
async fn a_renewed_identity_is_shown_to_newcomers_and_drops_nobody() {
    let (world, mut engine, edge) = World::with_stand_in().await;
    let running = edge.begin("{}");
    let stream = engine.next().await.answer_stream();
    let before = shown(&world).await;

    world.identity.replace(world.ca.issue(&name(AGENT)));
    assert_ne!(shown(&world).await, before);
    stream.send(Ok("data: 1\n\n")).await.unwrap();
    drop(stream);
    assert_eq!(text(soon(running).await.unwrap()).await, "data: 1\n\n");
    let next = edge.begin("{}");
    engine.next().await.answer("served".into_response());
    assert_eq!(text(soon(next).await.unwrap()).await, "served", "on the connection from before");
}

/// The certificate that a newcomer sees.
async fn shown(world: &World) -> Vec<u8> {
    let edge = world.ca.issue(&name("us-east/edge/e2"));
    let host = ServerName::try_from("n1.region-agent.us-east.rhumb.internal").unwrap();
    let stream = TcpStream::connect(world.address).await.unwrap();
    let stream = soon(TlsConnector::from(edge.client_config()).connect(host, stream)).await.unwrap();
    stream.get_ref().1.peer_certificates().unwrap()[0].to_vec()
}

#[tokio::test]
async fn a_request_and_its_stream_pass_through() {
    let world = World::new().await;
    let mut engine = world.attach_stand_in(0, 1).await;
    let response = world.edge().await.begin("{\"stream\":true}");

    let mut arrival = engine.next().await;
    assert_eq!(arrival.text().await, "{\"stream\":true}");
    assert_eq!(arrival.headers[header::SEED], "7");
    assert_eq!(arrival.headers["content-type"], "application/json");
    assert_eq!(arrival.headers["content-length"], "15");
    assert!(!arrival.headers.contains_key("authorization"));
    let remains: u64 = arrival.headers[header::DEADLINE_MS].to_str().unwrap().parse().unwrap();
    assert!((1..=60_000).contains(&remains), "{remains}");

    let stream = arrival.answer_stream();
    let response = soon(response).await.unwrap();
    assert_eq!(response.status(), 200);
    assert_eq!(response.headers()[header::REPLICA], replica(0).to_string());
    let load: LoadFrame = response.headers()[header::LOAD].to_str().unwrap().parse().unwrap();
    assert_eq!((load.state, load.running, load.slots), (LoadState::Serving, 1, 1));

    // The first event arrives while the stream is still open.
    stream.send(Ok("id: 1:5:x\ndata: {}\n\n")).await.unwrap();
    let mut body = response.into_body();
    let first = soon(body.frame()).await.unwrap().unwrap().into_data().unwrap();
    assert_eq!(first, "id: 1:5:x\ndata: {}\n\n");

    stream.send(Ok(": rhumb-load boot=1 seq=1 state=serving kv_free=77\n\n")).await.unwrap();
    stream.send(Ok("data: [DONE]\n\n")).await.unwrap();
    drop(stream);
    let rest = soon(body.collect()).await.unwrap().to_bytes();
    let rest = std::str::from_utf8(&rest).unwrap();
    let [witness, comment, done, ""] = rest.split("\n\n").collect::<Vec<_>>()[..] else { panic!("{rest}") };
    assert_eq!((witness, done), (": rhumb-witness 1", "data: [DONE]"));
    let closing: LoadFrame = comment.strip_prefix(": rhumb-load ").unwrap().parse().unwrap();
    assert_eq!(closing.boot, load.boot, "the node's load, not the engine's");
    assert!(closing.sequence > load.sequence);
    assert_eq!(closing.kv_free_tokens, 77, "it includes the engine's load");
    world.until(|load| load.running == 0).await;
}

#[tokio::test]
async fn binary_bodies_pass_through_unchanged() {
    let (_world, mut engine, edge) = World::with_stand_in().await;
    let mut form = request("--b\r\n\0");
    *form.uri_mut() = "http://n1/v1/audio/translations".parse().unwrap();
    form.headers_mut().insert("content-type", "multipart/form-data; boundary=b".parse().unwrap());
    let response = tokio::spawn(async move { edge.ask(form).await });
    let mut arrival = engine.next().await;
    assert_eq!(arrival.text().await, "--b\r\n\0");
    assert_eq!(arrival.path, "/v1/audio/translations");
    assert_eq!(arrival.headers["content-type"], "multipart/form-data; boundary=b");
    arrival.answer(([("content-type", "audio/mpeg")], &b"\xff\xfb\0"[..]).into_response());
    let response = soon(response).await.unwrap();
    assert_eq!(
        (response.status().as_u16(), &response.headers()["content-type"]),
        (200, &"audio/mpeg".parse().unwrap())
    );
    assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), &b"\xff\xfb\0"[..]);
}

#[tokio::test]
async fn the_next_request_uses_the_same_connection() {
    let (_world, mut engine, edge) = World::with_stand_in().await;
    let mut from = None;
    for _ in 0..20 {
        let response = edge.begin("{}");
        let mut arrival = engine.next().await;
        arrival.text().await;
        assert_eq!(*from.get_or_insert(arrival.from), arrival.from);
        arrival.answer("served".into_response());
        assert_eq!(text(soon(response).await.unwrap()).await, "served");
    }
}

#[tokio::test]
async fn only_listed_paths_and_protocol_versions_are_served() {
    let (world, _engine, edge) = World::with_stand_in().await;
    assert_failure(&edge.ask(with(header::PROTOCOL, "2")).await, 400, "protocol", None);
    let refused = edge.ask(with(header::DEADLINE_MS, "soon")).await;
    assert_failure(&refused, 400, "protocol", None);
    assert!(text(refused).await.contains("rhumb-deadline-ms"));
    let mut other = request("{}");
    *other.uri_mut() = "http://n1/readyz".parse().unwrap();
    assert_eq!(edge.ask(other).await.status(), 404);
    let mut get = request("{}");
    *get.method_mut() = http::Method::GET;
    assert_eq!(edge.ask(get).await.status(), 405);
    world.until(|load| load.running == 0).await;
}

#[tokio::test]
async fn the_load_has_one_line_for_each_version() {
    let world = World::new().await;
    let edge = world.edge().await;
    let response = edge.ask(load_request()).await;
    let lines = text(response).await;
    let (of, frame) = lines.trim_end().split_once(' ').unwrap();
    assert_eq!(of.parse(), Ok(version()));
    assert_eq!(frame.parse::<LoadFrame>().unwrap().state, LoadState::Starting);
}

#[tokio::test]
async fn requests_without_an_engine_are_refused() {
    let world = World::new().await;
    let edge = world.edge().await;
    assert_failure(&edge.ask(request("{}")).await, 503, "no-replica", None);
    let _engine = world.attach_stand_in(0, 1).await;
    let tried = with(header::TRIED, &replica(0).to_string());
    assert_failure(&edge.ask(tried).await, 503, "no-replica", None);
    let strange = with(header::MODEL_VERSION, &ModelVersion::from_digest([8; 32]).to_string());
    assert_failure(&edge.ask(strange).await, 503, "no-replica", None);
}

#[tokio::test]
async fn a_dead_engine_gets_no_more_requests() {
    let world = World::new().await;
    let edge = world.edge().await;
    let closed = TcpListener::bind("127.0.0.1:0").await.unwrap();
    world.attach(0, closed.local_addr().unwrap(), 4);
    drop(closed);
    assert_failure(&edge.ask(request("{}")).await, 502, "replica-lost", Some(0));
    // It counts as gone until its supervisor finds it alive.
    assert_failure(&edge.ask(request("{}")).await, 503, "no-replica", None);
}

#[tokio::test]
async fn a_dead_engine_does_not_fail_the_waiting_requests() {
    let world = World::new().await;
    let edge = world.edge().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    world.attach(0, listener.local_addr().unwrap(), 1);
    let first = edge.begin("{}");
    let (mut connection, _) = soon(listener.accept()).await.unwrap();
    connection.read_u8().await.unwrap();
    let waiting = edge.begin("{}");
    world.until(|load| load.queued == 1).await;
    drop((connection, listener));
    assert_failure(&soon(first).await.unwrap(), 502, "replica-lost", Some(0));
    // It was not sent to the dead engine, which would have counted as an attempt.
    assert_failure(&soon(waiting).await.unwrap(), 503, "no-replica", None);
}

#[tokio::test]
async fn a_broken_stream_is_reset() {
    let world = World::new().await;
    let mut engine = world.attach_stand_in(0, 1).await;
    let response = world.edge().await.begin("{}");
    let stream = engine.next().await.answer_stream();
    stream.send(Ok("data: 1\n\n")).await.unwrap();
    let mut body = soon(response).await.unwrap().into_body();
    assert_eq!(soon(body.frame()).await.unwrap().unwrap().into_data().unwrap(), "data: 1\n\n");
    stream.send(Err(io::ErrorKind::BrokenPipe.into())).await.unwrap();
    let error = soon(body.frame()).await.expect("a clean end would look like a complete answer").unwrap_err();
    let reset = std::error::Error::source(&error).unwrap().to_string();
    assert!(reset.contains("stream error received"), "{reset}");
    world.until(|load| load.running == 0 && load.replicas == 0).await;
}

#[tokio::test]
async fn errors_of_clients_and_engines_are_distinguished() {
    let (_world, mut engine, edge) = World::with_stand_in().await;
    let mut exchange = async |response: Response<Body>| {
        let asked = edge.begin("{}");
        engine.next().await.answer(response);
        soon(asked).await.unwrap()
    };
    let clients_mistake = (StatusCode::BAD_REQUEST, [("set-cookie", "a=b")], "{\"error\":1}").into_response();
    let response = exchange(clients_mistake).await;
    assert_eq!(response.status(), 400);
    assert!(
        !response.headers().contains_key(header::FAILURE) && !response.headers().contains_key("set-cookie")
    );
    assert_eq!(text(response).await, "{\"error\":1}");

    let response = exchange((StatusCode::INTERNAL_SERVER_ERROR, "boom: secret").into_response()).await;
    assert_failure(&response, 502, "replica-failed", Some(0));
    assert!(!text(response).await.contains("secret"));

    let full =
        (StatusCode::SERVICE_UNAVAILABLE, [(header::FAILURE, "queue-full"), ("retry-after", "3")], "full");
    let response = exchange(full.into_response()).await;
    assert_failure(&response, 503, "queue-full", Some(0));
    assert_eq!(response.headers()["retry-after"], "3");
}

#[tokio::test]
async fn a_body_beyond_the_bound_is_refused() {
    let (world, mut engine, edge) = World::with_stand_in().await;
    let chunk = Bytes::from(vec![b' '; 1 << 20]);
    let body = |chunks: usize| {
        let chunk = chunk.clone();
        StreamBody::new(stream::iter((0..chunks).map(move |_| Ok(Frame::data(chunk.clone()))))).boxed()
    };
    // With a length it is refused before an engine gets it.
    let mut announced = request("").map(|_| body(34));
    announced.headers_mut().insert("content-length", (34 << 20).into());
    let response = edge.ask(announced).await;
    assert_eq!(response.status(), 413);
    assert!(!response.headers().contains_key(header::FAILURE));
    assert!(engine.arrivals.is_empty());

    // Without a length it is refused on the way, and the engine is not blamed.
    let asked = tokio::spawn({
        let (edge, request) = (edge.clone(), request("").map(|_| body(34)));
        async move { edge.ask(request).await }
    });
    let mut arrival = engine.next().await;
    let cut_off = std::mem::take(&mut arrival.body).collect();
    assert!(soon(cut_off).await.is_err());
    assert_eq!(soon(asked).await.unwrap().status(), 413);
    world.until(|load| load.running == 0 && load.replicas == 1).await;

    // The longest body that fits arrives whole.
    let _asked = tokio::spawn({
        let (edge, request) = (edge.clone(), request("").map(|_| body(33)));
        async move { edge.ask(request).await }
    });
    let mut arrival = engine.next().await;
    let whole = std::mem::take(&mut arrival.body).collect();
    assert_eq!(soon(whole).await.unwrap().to_bytes().len(), 33 << 20);
}

#[tokio::test]
async fn a_draining_node_finishes_running_requests_and_refuses_others() {
    let (world, mut engine, edge) = World::with_stand_in().await;
    let running = edge.begin("running");
    let arrival = engine.next().await;
    let waiting = edge.begin("waiting");
    world.until(|load| load.queued == 1).await;
    world.node.slots.drain();
    assert_failure(&soon(waiting).await.unwrap(), 503, "draining", None);
    assert_failure(&edge.ask(request("{}")).await, 503, "draining", None);
    assert_eq!(world.node.load(version()).unwrap().state, LoadState::Draining);
    arrival.answer("served".into_response());
    assert_eq!(text(soon(running).await.unwrap()).await, "served");
    world.node.in_flight.close();
    soon(world.node.in_flight.wait()).await;
}
