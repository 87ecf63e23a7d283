//! Sends one HTTP request to an engine on loopback, to learn whether it is ready or alive, and its load.

use bytes::Bytes;
use http::header::HOST;
use http::{HeaderValue, Request, Response};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpStream;

/// Why a probe got no response.
#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    #[error("cannot connect")]
    Connect(#[source] std::io::Error),
    #[error("the connection broke")]
    Broken(#[source] hyper::Error),
    #[error("cannot read the response")]
    Body(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("no response in time")]
    Timeout,
}

/// Uses a new connection, so that a response proves that the engine still accepts them.
pub async fn get(
    address: SocketAddr,
    path: &'static str,
    within: Duration,
) -> Result<Response<Bytes>, ProbeError> {
    tokio::time::timeout(within, send(address, path)).await.map_err(|_| ProbeError::Timeout)?
}

async fn send(address: SocketAddr, path: &'static str) -> Result<Response<Bytes>, ProbeError> {
    let stream = TcpStream::connect(address).await.map_err(ProbeError::Connect)?;
    let (mut sender, connection) =
        http1::handshake(TokioIo::new(stream)).await.map_err(ProbeError::Broken)?;
    let mut request = Request::new(Empty::<Bytes>::new());
    *request.uri_mut() = http::Uri::from_static(path);
    let host = HeaderValue::from_str(&address.to_string()).expect("an address is visible ASCII");
    request.headers_mut().insert(HOST, host);
    let response = async {
        let response = sender.send_request(request).await.map_err(ProbeError::Broken)?;
        let (head, body) = response.into_parts();
        let body = Limited::new(body, BODY_MAX).collect().await;
        Ok(Response::from_parts(head, body.map_err(ProbeError::Body)?.to_bytes()))
    };
    // Polled here and not in a task, so that a timeout closes the connection.
    tokio::pin!(response);
    tokio::select! {
        biased;
        response = &mut response => response,
        ended = connection => match ended {
            Err(error) => Err(ProbeError::Broken(error)),
            // The connection has closed regularly: the response is complete, or reports what is missing.
            Ok(()) => response.await,
        },
    }
}

/// Enough for the metrics of sixty ranks of vLLM.
const BODY_MAX: usize = 4 << 20;
