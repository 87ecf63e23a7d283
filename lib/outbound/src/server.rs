//! Direct HTTP/1.1 connections: no proxy, no pool, no retry.

use crate::Witness;
use bytes::Bytes;
use http_body_util::Full;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, lookup_host};
use tokio::task::JoinHandle;
use tokio_rustls::TlsConnector;

#[derive(Debug, Clone)]
pub struct Server {
    /// As in the `Host` header.
    pub authority: String,
    /// A name, or an IP address without brackets.
    pub host: String,
    pub port: u16,
    pub tls: Option<Arc<ClientConfig>>,
    /// The name that TLS asks for, if not `host`.
    pub server_name: Option<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    #[error("cannot resolve the host name")]
    LookUp(#[source] io::Error),
    #[error(transparent)]
    Tcp(io::Error),
    #[error("the TLS handshake failed")]
    Tls(#[source] io::Error),
    #[error("the HTTP handshake failed")]
    Http(#[source] hyper::Error),
}

/// A connection, and the task that drives it until it is dropped and its last response is read.
type Connection = (SendRequest<Full<Bytes>>, JoinHandle<hyper::Result<()>>);

impl From<SocketAddr> for Server {
    fn from(address: SocketAddr) -> Self {
        Self {
            authority: address.to_string(),
            host: address.ip().to_string(),
            port: address.port(),
            tls: None,
            server_name: None,
        }
    }
}

impl Server {
    /// With TLS, but without verifying the server. Only for health checks, which send no secret. The witness has the
    /// certificate afterwards, so that the caller can judge it.
    pub fn with_any_certificate(self, server_name: Option<String>) -> (Self, Arc<Witness>) {
        let witness = Arc::<Witness>::default();
        (Self { tls: Some(witness.clone().config()), server_name, ..self }, witness)
    }

    pub async fn connect(&self) -> Result<Connection, ConnectError> {
        let addresses = lookup_host((self.host.as_str(), self.port)).await.map_err(ConnectError::LookUp)?;
        let addresses: Vec<SocketAddr> = addresses.collect();
        let stream = TcpStream::connect(addresses.as_slice()).await.map_err(ConnectError::Tcp)?;
        stream.set_nodelay(true).map_err(ConnectError::Tcp)?;
        let Some(tls) = self.tls.clone() else { return handshake(stream).await };
        let name = ServerName::try_from(self.server_name.as_ref().unwrap_or(&self.host).clone());
        let name = name.map_err(|error| ConnectError::Tls(io::Error::other(error)))?;
        handshake(TlsConnector::from(tls).connect(name, stream).await.map_err(ConnectError::Tls)?).await
    }
}

impl ConnectError {
    pub fn is_refused(&self) -> bool {
        matches!(self, Self::Tcp(error) if error.kind() == io::ErrorKind::ConnectionRefused)
    }
}

async fn handshake(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> Result<Connection, ConnectError> {
    let (sender, driver) = http1::handshake(TokioIo::new(stream)).await.map_err(ConnectError::Http)?;
    Ok((sender, tokio::spawn(driver)))
}
