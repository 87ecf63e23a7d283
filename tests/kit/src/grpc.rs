//! A gRPC server under mutual TLS.

use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::service::TowerToHyperService;
use identity::Name;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use tokio::net::TcpListener;
use tokio::task::{JoinHandle, JoinSet};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tonic::body::Body;
use tower::{Service, ServiceExt};

/// Closes its port and its connections when it is dropped.
pub struct Server {
    pub address: SocketAddr,
    clients: Arc<Mutex<Vec<Client>>>,
    task: JoinHandle<()>,
}

/// The name and the certificate that a client presented.
pub type Client = (Name, Vec<u8>);

impl Server {
    /// As in a real voter, each request has the [`Name`] of its caller as an extension.
    pub fn start<S>(listener: TcpListener, tls: Arc<ServerConfig>, service: S) -> Self
    where
        S: Service<Request<Incoming>, Response = Response<Body>, Error = Infallible, Future: Send>,
        S: Clone + Send + 'static,
    {
        let (address, clients) = (listener.local_addr().unwrap(), Arc::new(Mutex::new(Vec::new())));
        let connected = clients.clone();
        let task = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((tcp, _)) = listener.accept().await {
                let (tls, service, connected) = (tls.clone(), service.clone(), connected.clone());
                connections.spawn(async move {
                    let _ = tcp.set_nodelay(true);
                    let Ok(stream) = TlsAcceptor::from(tls).accept(tcp).await else { return };
                    let chain = stream.get_ref().1.peer_certificates().unwrap();
                    let name = identity::peer_name(chain).unwrap();
                    connected.lock().unwrap().push((name.clone(), chain[0].to_vec()));
                    let service = service.map_request(move |mut request: Request<Incoming>| {
                        request.extensions_mut().insert(name.clone());
                        request
                    });
                    let mut server = http2::Builder::new(TokioExecutor::new());
                    let server = server.max_concurrent_streams(None);
                    let _ = server
                        .serve_connection(TokioIo::new(stream), TowerToHyperService::new(service))
                        .await;
                });
            }
        });
        Self { address, clients, task }
    }

    /// One for each connection so far.
    pub fn clients(&self) -> Vec<Client> {
        self.clients.lock().unwrap().clone()
    }

    /// Returns when the port is closed.
    pub async fn kill(&self) {
        self.task.abort();
        crate::eventually("the server stops", async || self.task.is_finished()).await;
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.task.abort();
    }
}
