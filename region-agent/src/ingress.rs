//! Accepts requests from the edges of this cluster, over HTTP/2 with mutual TLS. Its other agents may only copy
//! [files](crate::files).

use crate::files;
use crate::forward::forward;
use crate::forward::headers::RequestHeaders;
use crate::forward::refusal::{Refusal, visible};
use crate::forward::relay::Relay;
use crate::load;
use crate::metrics::{ConnectionRefused, Kind};
use crate::node::Node;
use crate::servers::proxy;
use bytes::Bytes;
use http::{Method, Request, Response};
use http_body_util::{Either, Full};
use hyper::body::Incoming;
use identity::server::{Bounds, Event, Peer, Refused, STREAMS_MAX, Server, Service};
use identity::{Live, Role};
use std::fmt::Write;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use types::header;

pub struct Ingress {
    listener: TcpListener,
    server: Arc<Server>,
    node: Arc<Node>,
}

impl Ingress {
    pub async fn bind(address: SocketAddr, identity: &Arc<Live>, node: Arc<Node>) -> io::Result<Self> {
        Ok(Self::on(TcpListener::bind(address).await?, server(identity).into(), node))
    }

    pub(crate) fn on(listener: TcpListener, server: Arc<Server>, node: Arc<Node>) -> Self {
        Self { listener, server, node }
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Serves until `stop`, then lets open requests finish.
    pub async fn serve(self, stop: CancellationToken) {
        self.server.serve(self.listener, self.node, stop).await;
    }
}

pub(crate) fn server(identity: &Arc<Live>) -> Server {
    Server::new(identity, &[Role::Edge, Role::RegionAgent], BOUNDS)
}

impl Service for Node {
    type Body = Either<Either<Full<Bytes>, Relay>, Either<proxy::Body, tonic::body::Body>>;

    async fn answer(self: Arc<Self>, peer: Arc<Peer>, request: Request<Incoming>) -> Response<Self::Body> {
        if peer.subject.name.role != Role::Edge {
            let response = Box::pin(files::service::answer(self.files.store(), request)).await;
            return response.map(|body| Either::Right(Either::Right(body)));
        }
        if request.uri().path() == header::REDIAL_PATH {
            peer.redial();
            return Response::new(Either::Left(Either::Left(Full::default())));
        }
        if request.uri().path().starts_with(header::SERVERS_PATH) {
            proxy::pass_on(&self, request).await.map(|body| Either::Right(Either::Left(body)))
        } else {
            answer(&self, request).await.map(Either::Left)
        }
    }

    fn count(&self, event: Event) {
        match event {
            Event::Opened => self.metrics.connections.inc(),
            Event::Closed => self.metrics.connections.dec(),
            Event::Refused(refused) => self.metrics.count_refused(match refused {
                Refused::TooMany => ConnectionRefused::TooMany,
                Refused::Handshake => ConnectionRefused::Handshake,
                Refused::NotAllowed => ConnectionRefused::NotAnEdge,
            }),
        }
    }
}

type IngressResponse = Response<Either<Full<Bytes>, Relay>>;

async fn answer(node: &Arc<Node>, request: Request<Incoming>) -> IngressResponse {
    match (request.method(), request.uri().path()) {
        (&Method::POST, path) if is_served(path) => {
            let kind = if path == header::RESUME_PATH { Kind::Resume } else { Kind::New };
            let headers = match RequestHeaders::read(request.headers()) {
                Ok(headers) => headers,
                Err(error) => return refuse(node, kind, &Refusal::Protocol(error)),
            };
            let version = headers.version;
            let mut response = match forward(node, request, headers, kind).await {
                Ok(response) => response.map(Either::Right),
                Err(refusal) => refusal.to_response().map(Either::Left),
            };
            // Instead of the engine's load, because edges keep one load per node and version.
            if let Some(load) = node.load(version) {
                response.headers_mut().insert(header::LOAD, visible(&load));
            }
            response
        }
        (&Method::POST, path) if let Some(replica) = path.strip_prefix(header::WAKE_PATH) => {
            match node.planned.wake(replica) {
                Some(waking) => Response::new(Either::Left(Full::from(proto::json::text(&waking)))),
                None => Refusal::NoSuchPath.to_response().map(Either::Left),
            }
        }
        (&Method::GET, load::PATH) => Response::new(Either::Left(Full::from(loads(
            node,
            request.headers().contains_key(header::SERVERS),
        )))),
        (_, header::RESUME_PATH) => refuse(node, Kind::Resume, &Refusal::WrongMethod),
        (_, path) if path == load::PATH || is_served(path) => refuse(node, Kind::New, &Refusal::WrongMethod),
        _ => refuse(node, Kind::New, &Refusal::NoSuchPath),
    }
}

fn refuse(node: &Node, kind: Kind, refusal: &Refusal) -> IngressResponse {
    node.metrics.count(kind, refusal.outcome());
    refusal.to_response().map(Either::Left)
}

/// Whether requests for this path are passed to an engine.
fn is_served(path: &str) -> bool {
    matches!(path, CHAT | COMPLETIONS | header::RESUME_PATH | header::SEARCH_PATH)
        || openai::pass_through::path(path).is_some()
}

/// One line for each version that runs here. Older edges limit its length, and do not ask for the servers.
fn loads(node: &Node, with_servers: bool) -> String {
    let mut text = String::new();
    for (version, load) in node.loads() {
        writeln!(text, "{version} {load}").expect("writing to memory does not fail");
    }
    if with_servers {
        text += &format!("{} {}\n", header::SERVERS, proto::json::text(&node.servers.for_edges()));
    }
    text
}

const CHAT: &str = "/v1/chat/completions";
const COMPLETIONS: &str = "/v1/completions";

const BOUNDS: Bounds = Bounds {
    // If all of a thousand edges send to this node, one for each of their 16 threads, and twice that while one edge
    // takes over from another or certificates change.
    connections: 32_768,
    // A handshake costs a millisecond of one core and some tens of kilobytes.
    handshakes: 256,
    handshakes_per_host: 64,
    header_list_bytes: 64 * 1024,
    // A queued request is read this far and no further. A coding agent's history fits, so it needs no further
    // round trip from the far side of the world.
    stream_window: STREAM_WINDOW,
    // Large enough that the unread bodies of queued requests never hold up the body of a running one. The bounds of
    // the queues limit what they take together.
    connection_window: STREAMS_MAX * STREAM_WINDOW,
};
const STREAM_WINDOW: u32 = 1024 * 1024;
