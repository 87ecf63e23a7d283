//! The library's HTTP: through `outbound`, with limits on time and size.
//!
//! The library loses the status and `retry-after` of a failure, and panics on some responses. So each response is
//! judged here first.

use crate::{Ca, Error};
use bytes::Bytes;
use http::header::RETRY_AFTER;
use http::{Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt, Full};
use instant_acme::{BodyWrapper, BytesResponse, HttpClient, Problem};
use outbound::response::{self, excerpt};
use outbound::{Proxies, Trust};
use reqwest::Url;
use std::net::IpAddr;
use std::pin::Pin;
use std::time::{Duration, SystemTime};

#[derive(Clone)]
pub(crate) struct Transport {
    client: reqwest::Client,
    directory: Uri,
}

impl Transport {
    pub fn new(ca: &Ca) -> Result<Self, Error> {
        let directory = ca.directory.parse().ok().filter(|uri| private_url(uri).is_some());
        let directory = directory.ok_or(Error::Setting("the ACME directory is not an https:// URL"))?;
        let mut client = outbound::client(&Proxies::from_env()).map_err(unreachable)?;
        if let Some(pem) = &ca.extra_roots_pem {
            client = client.tls_backend_preconfigured(Trust::SystemAndPem(pem).load().map_err(Error::Roots)?);
        }
        Ok(Self { client: client.build().map_err(unreachable)?, directory })
    }

    async fn exchange(&self, request: Request<BodyWrapper<Bytes>>) -> Result<BytesResponse, Error> {
        let (head, body) = request.into_parts();
        let url =
            private_url(&head.uri).ok_or_else(|| Error::unreadable("it names a URL without https://"))?;
        let Ok(body) = body.collect().await;
        let request = self.client.request(head.method, url).headers(head.headers).body(body.to_bytes());
        let response = request.send().await.map_err(unreachable)?;
        let (status, mut headers) = (response.status(), response.headers().clone());
        let body = response::text(response, BODY_BYTES_MAX + 1).await.map_err(unreachable)?;
        let retry_after =
            response::retry_after(&headers, SystemTime::now()).map(|pause| pause.min(PAUSE_MAX));

        check_status(status, &body, retry_after)?;
        if body.len() > BODY_BYTES_MAX {
            return Err(Error::unreadable(format!("it has more than {BODY_BYTES_MAX} bytes")));
        }
        if head.uri == self.directory {
            check_directory(&body)?;
        }
        // The library panics on a huge pause, and rejects renewal information without one.
        headers.insert(RETRY_AFTER, retry_after.unwrap_or_default().as_secs().into());
        let mut response = Response::new(Full::<Bytes>::from(body));
        (*response.status_mut(), *response.headers_mut()) = (status, headers);
        Ok(response.into())
    }
}

impl HttpClient for Transport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, instant_acme::Error>> + Send>> {
        let transport = self.clone();
        Box::pin(async move {
            let result = tokio::time::timeout(REQUEST_MAX, transport.exchange(request)).await;
            result
                .unwrap_or(Err(Error::Timeout(REQUEST_MAX)))
                .map_err(|error| instant_acme::Error::Other(error.into()))
        })
    }
}

/// ACME requires TLS. Plain HTTP is as private only on loopback.
fn private_url(uri: &Uri) -> Option<Url> {
    let url = Url::parse(&uri.to_string()).ok()?;
    let address = url.host_str()?.trim_matches(['[', ']']).parse::<IpAddr>();
    let is_loopback = address.is_ok_and(|address| address.is_loopback());
    (url.scheme() == "https" || url.scheme() == "http" && is_loopback).then_some(url)
}

/// A rejected nonce passes, since the library tries again with the one that comes with it.
fn check_status(status: StatusCode, body: &str, retry_after: Option<Duration>) -> Result<(), Error> {
    if status.is_success() {
        return Ok(());
    }
    let error = match serde_json::from_str::<Problem>(body).ok().filter(|problem| problem.r#type.is_some()) {
        Some(problem) => Error::rejected(&problem, Some(status.as_u16()), retry_after),
        None => Error::Status { status: status.as_u16(), excerpt: excerpt(body), retry_after },
    };
    if status == StatusCode::BAD_REQUEST && error.is_bad_nonce() { Ok(()) } else { Err(error) }
}

/// The library panics if `newNonce` is not a URI.
fn check_directory(body: &str) -> Result<(), Error> {
    let directory: serde_json::Value = serde_json::from_str(body).unwrap_or_default();
    match directory["newNonce"].as_str().map(str::parse::<Uri>) {
        Some(Ok(_)) => Ok(()),
        _ => Err(Error::unreadable(format!("this is not an ACME directory: {body}"))),
    }
}

fn unreachable(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::Unreachable(error.into())
}

/// Some CAs sign while the request to finalise is open.
const REQUEST_MAX: Duration = Duration::from_secs(30);
/// A chain of certificates takes less than 10 KB, and the caller replicates it.
const BODY_BYTES_MAX: usize = 128 << 10;
/// The longest window of Let's Encrypt's limits on certificates.
const PAUSE_MAX: Duration = Duration::from_secs(7 * 24 * 3600);
