//! Requests to the JSON APIs of Google Cloud and Azure.

use crate::error::Error;
use http::header::CONTENT_TYPE;
use outbound::response::{self, excerpt};
use outbound::{Proxies, variable};
use reqwest::{Client, RequestBuilder, Url};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

pub(crate) fn client(cloud: &'static str, proxies: &Proxies) -> Result<Client, Error> {
    let client = outbound::client(proxies).map_err(|error| Error::unreachable(cloud, error))?;
    client.connect_timeout(CONNECT_MAX).build().map_err(|error| Error::unreachable(cloud, error))
}

/// The URL in this environment variable, or else the default.
pub(crate) fn endpoint(name: &'static str, default: &str) -> Result<Url, Error> {
    let url = Url::parse(variable(name).as_deref().unwrap_or(default)).ok();
    url.filter(|url| matches!(url.scheme(), "http" | "https")).ok_or(Error::Endpoint(name))
}

/// Each part of `path` is one segment, whatever it contains.
pub(crate) fn below(base: &Url, path: &[&str], query: &[(&str, &str)]) -> Url {
    let mut url = base.clone();
    url.path_segments_mut().expect("an http URL has a path").pop_if_empty().extend(path);
    if !query.is_empty() {
        url.query_pairs_mut().extend_pairs(query);
    }
    url
}

pub(crate) fn with_body(request: RequestBuilder, body: Option<Value>) -> RequestBuilder {
    match body {
        Some(body) => request.header(CONTENT_TYPE, "application/json").body(body.to_string()),
        None => request,
    }
}

/// `action` is the permission that the request needs. An empty response is read as `null`.
pub(crate) async fn send<T: DeserializeOwned>(
    cloud: &'static str,
    action: &'static str,
    request: RequestBuilder,
) -> Result<T, Error> {
    let unreachable = |error: reqwest::Error| Error::unreachable(cloud, error.without_url());
    let response = request.send().await.map_err(unreachable)?;
    let (status, retry_after) =
        (response.status(), response::retry_after(response.headers(), SystemTime::now()));
    let body = response::text(response, BODY_BYTES_MAX).await.map_err(unreachable)?;
    if status.is_success() {
        let parsed = serde_json::from_str(if body.is_empty() { "null" } else { &body });
        return parsed.map_err(|error| Error::Unreadable { service: cloud, source: Arc::new(error) });
    }
    let json: Value = serde_json::from_str(&body).unwrap_or_default();
    let first = |paths: &[&str]| paths.iter().find_map(|path| json.pointer(path)?.as_str()).map(excerpt);
    // The forms of Google, of Azure and of OAuth.
    let code = first(&["/error/errors/0/reason", "/error/code", "/error"]);
    let message = first(&["/error/message", "/error_description"]).unwrap_or_else(|| excerpt(&body));
    let status = status.as_u16();
    let code = code.unwrap_or_else(|| format!("status {status}"));
    Err(Error::Cloud { cloud, action, status, code, message, retry_after })
}

/// A page has hundreds of instances.
pub(crate) const PAGES_MAX: usize = 100;
const CONNECT_MAX: Duration = Duration::from_secs(5);
/// An instance takes less than 8 KB.
const BODY_BYTES_MAX: usize = 16 << 20;
