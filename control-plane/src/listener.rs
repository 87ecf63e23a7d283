//! Accepts gRPC calls from processes of this cluster, over HTTP/2 and mutual TLS.

use crate::cluster::Cluster;
use crate::metrics::Metrics;
use http::header::AUTHORIZATION;
use http::{Request, Response};
use hyper::body::Incoming;
use identity::bootstrap::UnauthenticatedPeer;
use identity::server::{
    Bounds, Event, Peer, Server, Service, UNAUTHENTICATED_MAX, UNAUTHENTICATED_PER_HOST_MAX,
};
use identity::{Live, Role};
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::service::Routes;
use tower::Service as _;
use types::access::join::{Question, Reply};

struct Calls {
    cluster: Cluster,
    routes: Routes,
    metrics: Arc<Metrics>,
}

/// Serves until `stop`, then lets open calls finish.
pub(crate) async fn serve(
    listener: TcpListener,
    identity: Arc<Live>,
    cluster: Cluster,
    routes: Routes,
    metrics: Arc<Metrics>,
    stop: CancellationToken,
) {
    let server = Arc::new(Server::new(&identity, &Role::ALL, BOUNDS));
    server.serve(listener, Arc::new(Calls { cluster, routes, metrics }), stop).await;
}

impl Service for Calls {
    type Body = Body;

    async fn answer(self: Arc<Self>, peer: Arc<Peer>, mut request: Request<Incoming>) -> Response<Body> {
        let (access_control, name, path) =
            (&self.cluster.access_control, &peer.subject.name, request.uri().path());
        // Only voters call for others, after they have checked a token's scope or a person's session.
        let caller = match request.headers().get(AUTHORIZATION).filter(|_| name.role == Role::ControlPlane) {
            Some(header) => access_control.admit_principal(&name.cluster, header, path).await,
            None => access_control.admit(name, path).await.map(|level| (name.clone(), level)),
        };
        let (caller, level) = match caller {
            Ok(admitted) => admitted,
            Err(status) => return status.into_http(),
        };
        request.extensions_mut().insert(caller);
        if let Some(level) = level {
            request.extensions_mut().insert(level);
        }
        request.extensions_mut().insert(peer);
        match self.routes.clone().call(request).await {
            Ok(response) => response,
            Err(never) => match never {},
        }
    }

    async fn receive(&self, peer: UnauthenticatedPeer, question: Question) -> Option<Reply> {
        Some(self.cluster.receive(peer, question).await)
    }

    fn count(&self, event: Event) {
        match event {
            Event::Opened => self.metrics.connections.inc(),
            Event::Closed => self.metrics.connections.dec(),
            Event::Refused(refused) => self.metrics.count_refused(refused),
        }
    }
}

const BOUNDS: Bounds = Bounds {
    // Two for each host that a cluster may have. Older edges take eight each, and older agents four.
    connections: 131_072,
    // Every connection that may wait for its handshake may also do it.
    handshakes: UNAUTHENTICATED_MAX,
    handshakes_per_host: UNAUTHENTICATED_PER_HOST_MAX,
    header_list_bytes: 16 * 1024,
    // A voter that is far behind receives a snapshot from the far side of the world; 1 MiB a round trip fills most
    // links.
    stream_window: 1024 * 1024,
    connection_window: 4 * 1024 * 1024,
};
