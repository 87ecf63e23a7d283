//! Talks to an OTLP collector, over HTTP or gRPC.

use crate::base::config::{OtlpProtocol, TracesFile};
use crate::steps::request::receive::percent_decoded;
use bytes::Bytes;
use http::header::{CONTENT_TYPE, TE};
use http::{HeaderMap, HeaderName, HeaderValue};
use http_body_util::{BodyExt, Limited};
use outbound::{Proxies, Trust};
use reqwest::Url;
use std::time::Duration;
use types::error::chain;

pub(crate) struct Collector {
    client: reqwest::Client,
    url: Url,
    protocol: OtlpProtocol,
}

#[derive(Debug, thiserror::Error)]
pub enum BadCollector {
    #[error("traces.endpoint: must be a URL such as http://collector:4318, without a user or a password")]
    Endpoint,
    /// Without the value, which is a secret.
    #[error("{HEADERS}: must be NAME=VALUE pairs, separated by commas")]
    Headers,
    #[error(transparent)]
    Proxy(#[from] outbound::BadProxy),
    #[error(transparent)]
    Trust(#[from] outbound::TrustError),
    #[error(transparent)]
    Client(#[from] reqwest::Error),
}

pub(super) struct NotSent {
    pub(super) why: String,
    /// OTLP allows a retry.
    pub(super) may_pass: bool,
}

impl Collector {
    pub(crate) fn new(settings: &TracesFile) -> Result<Self, BadCollector> {
        let is_usable =
            |url: &Url| matches!(url.scheme(), "http" | "https") && !url.authority().contains('@');
        let mut url = Url::parse(&settings.endpoint).ok().filter(is_usable).ok_or(BadCollector::Endpoint)?;
        let usual = if url.port() == Some(GRPC_PORT) { OtlpProtocol::Grpc } else { OtlpProtocol::Http };
        let protocol = settings.protocol.unwrap_or(usual);
        let headers = headers(&std::env::var(HEADERS).unwrap_or_default()).ok_or(BadCollector::Headers)?;
        let mut client = outbound::client(&Proxies::from_env())?.default_headers(headers).timeout(TIMEOUT);
        let base = url.path().trim_end_matches('/').trim_end_matches(HTTP_PATH).to_owned();
        url.set_path(&(base + if protocol == OtlpProtocol::Grpc { GRPC_PATH } else { HTTP_PATH }));
        if protocol == OtlpProtocol::Grpc {
            // Pings end a connection that the network has dropped silently.
            client = client
                .http2_prior_knowledge()
                .http2_keep_alive_interval(TIMEOUT / 2)
                .http2_keep_alive_timeout(TIMEOUT);
            if url.scheme() == "https" {
                let mut tls = Trust::System.load()?;
                tls.alpn_protocols = vec![b"h2".to_vec()];
                client = client.tls_backend_preconfigured(tls);
            }
        }
        Ok(Self { client: client.build()?, url, protocol })
    }

    pub(super) async fn send(&self, message: Bytes) -> Result<(), NotSent> {
        let request = self.client.post(self.url.clone());
        let request = match self.protocol {
            OtlpProtocol::Http => request.header(CONTENT_TYPE, "application/x-protobuf").body(message),
            OtlpProtocol::Grpc => {
                let frame = [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
                request.header(CONTENT_TYPE, "application/grpc").header(TE, "trailers").body(frame)
            }
        };
        let broken = |why| NotSent { why, may_pass: true };
        let response = request.send().await.map_err(|error| broken(chain(&error.without_url())))?;
        let (head, body) = http::Response::<reqwest::Body>::from(response).into_parts();
        if !head.status.is_success() {
            return Err(NotSent {
                why: format!("status {}", head.status),
                may_pass: matches!(head.status.as_u16(), 429 | 502..=504),
            });
        }
        let body = Limited::new(body, RESPONSE_BYTES_MAX)
            .collect()
            .await
            .map_err(|error| broken(error.to_string()))?;
        let code = body.trailers().unwrap_or(&head.headers).get("grpc-status");
        match (self.protocol, code.and_then(|code| code.to_str().ok()?.parse().ok()).unwrap_or(GRPC_UNKNOWN))
        {
            (OtlpProtocol::Http, _) | (_, 0) => Ok(()),
            (_, code) => {
                Err(NotSent { why: format!("gRPC status {code}"), may_pass: GRPC_RETRYABLE.contains(&code) })
            }
        }
    }
}

fn headers(list: &str) -> Option<HeaderMap> {
    let header = |pair: &str| {
        let (name, value) = pair.split_once('=')?;
        let mut value = HeaderValue::try_from(percent_decoded(value.trim())?.into_bytes()).ok()?;
        value.set_sensitive(true);
        Some((HeaderName::try_from(name.trim()).ok()?, value))
    };
    list.split(',').filter(|pair| !pair.trim().is_empty()).map(header).collect()
}

const HEADERS: &str = "OTEL_EXPORTER_OTLP_HEADERS";
const HTTP_PATH: &str = "/v1/traces";
const GRPC_PATH: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";
const GRPC_PORT: u16 = 4317;
const GRPC_UNKNOWN: u8 = 2;
/// Cancelled, deadline exceeded, resource exhausted, aborted, unavailable.
const GRPC_RETRYABLE: [u8; 5] = [1, 4, 8, 10, 14];
const TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_BYTES_MAX: usize = 64 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_may_have_any_text_that_stays_in_its_line() {
        assert_eq!(headers("team=M%C3%BCnchen").unwrap()["team"].as_bytes(), "München".as_bytes());
        assert!(headers("team=a%0D%0Ab").is_none());
    }
}
