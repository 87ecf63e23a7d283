//! Sends one request on a new connection, so that a response proves that the server accepts connections now.

use crate::{ConnectError, Server};
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use std::net::SocketAddr;
use std::time::Duration;
use tokio_util::task::AbortOnDropHandle;

pub struct Probe<'a> {
    pub path: &'a str,
    /// An API key.
    pub key: Option<&'a str>,
    /// The body of a `POST`. Without one, the method is `GET`.
    pub json: Option<&'a str>,
    /// For a body that is no JSON after all.
    pub content_type: &'a str,
    /// For all of it, from resolving the name to the end of the body.
    pub timeout: Duration,
    pub bytes_max: usize,
}

/// Each names the server.
#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    #[error("cannot build a request to {0}")]
    Request(String, #[source] http::Error),
    #[error("nothing listens on {0}")]
    Refused(String),
    #[error("cannot connect to {0}")]
    Connect(String, #[source] ConnectError),
    #[error("no response from {0} within {1:?}")]
    Timeout(String, Duration),
    #[error("{0} sent no HTTP response")]
    Http(String, #[source] hyper::Error),
    #[error("the response from {0} was cut off or is too long")]
    Body(String, #[source] Box<dyn std::error::Error + Send + Sync>),
}

/// `GET` with the default limits.
pub async fn get(address: SocketAddr, path: &str) -> Result<(StatusCode, Bytes), ProbeError> {
    Probe::new(path).send(address).await.map(|response| (response.status(), response.into_body()))
}

impl<'a> Probe<'a> {
    pub fn new(path: &'a str) -> Self {
        Self {
            path,
            key: None,
            json: None,
            content_type: "application/json",
            timeout: TIMEOUT,
            bytes_max: BYTES_MAX,
        }
    }

    pub async fn send(self, server: impl Into<Server>) -> Result<Response<Bytes>, ProbeError> {
        let server = server.into();
        let response = tokio::time::timeout(self.timeout, self.exchange(&server)).await;
        response.unwrap_or(Err(ProbeError::Timeout(server.authority, self.timeout)))
    }

    async fn exchange(&self, server: &Server) -> Result<Response<Bytes>, ProbeError> {
        let name = || server.authority.clone();
        let mut request = match self.json {
            Some(_) => Request::post(self.path).header(CONTENT_TYPE, self.content_type),
            None => Request::get(self.path),
        };
        if let Some(key) = self.key {
            request = request.header(AUTHORIZATION, format!("Bearer {key}"));
        }
        let request = request.header(HOST, name()).body(Full::from(self.json.unwrap_or_default().to_owned()));
        let request = request.map_err(|error| ProbeError::Request(name(), error))?;
        let (mut sender, driver) = server.connect().await.map_err(|error| {
            if error.is_refused() { ProbeError::Refused(name()) } else { ProbeError::Connect(name(), error) }
        })?;
        // So that a timeout closes the connection.
        let _driver = AbortOnDropHandle::new(driver);
        let response = sender.send_request(request).await.map_err(|error| ProbeError::Http(name(), error))?;
        let (head, body) = response.into_parts();
        let body = Limited::new(body, self.bytes_max).collect().await;
        Ok(Response::from_parts(head, body.map_err(|error| ProbeError::Body(name(), error))?.to_bytes()))
    }
}

/// A role responds in milliseconds, unless its host is very busy. An edge that asks other edges first may take 1.5 s.
const TIMEOUT: Duration = Duration::from_secs(4);
/// Enough for the metrics of sixty ranks of vLLM, or the model list of an aggregator with all prices.
const BYTES_MAX: usize = 4 << 20;
