//! Posts JSON that is signed as <https://www.standardwebhooks.com> specifies.
//!
//! A URL may contain a token, so no error quotes it.

use crate::{Proxies, response};
use data_encoding::{BASE64, BASE64_NOPAD, HEXLOWER};
use http::header::CONTENT_TYPE;
use reqwest::Url;
use ring::{digest, hmac};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub struct Webhook {
    client: reqwest::Client,
    url: Url,
    key: hmac::Key,
}

#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    #[error("the webhook's URL is not an http:// or https:// URL")]
    Url,
    #[error("the webhook's secret must be `whsec_` and at least {KEY_BYTES_MIN} bytes in base64")]
    Secret,
    #[error("cannot build an HTTP client")]
    Client(#[source] Arc<dyn std::error::Error + Send + Sync>),
}

#[derive(Debug, thiserror::Error)]
pub enum PostError {
    #[error("cannot reach the webhook")]
    Unreachable(#[source] reqwest::Error),
    #[error("the webhook responded with status {status}: {excerpt:?}")]
    Rejected { status: u16, excerpt: String, retry_after: Option<Duration> },
}

impl Webhook {
    pub fn new(url: &str, secret: &str) -> Result<Self, SetupError> {
        let url = Url::parse(url).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        let client =
            crate::client(&Proxies::from_env()).map_err(|error| SetupError::Client(Arc::new(error)))?;
        Ok(Self {
            client: client.build().map_err(|error| SetupError::Client(Arc::new(error)))?,
            url: url.ok_or(SetupError::Url)?,
            key: key(secret).ok_or(SetupError::Secret)?,
        })
    }

    /// Receivers drop an `id` that they have seen. The caller limits the time.
    pub async fn post(&self, id: &str, json: &str, now: SystemTime) -> Result<(), PostError> {
        let seconds = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let request = (self.client.post(self.url.clone()))
            .header(CONTENT_TYPE, "application/json")
            .header("webhook-id", id)
            .header("webhook-timestamp", seconds)
            .header("webhook-signature", self.signature(id, seconds, json))
            .body(json.to_owned());
        let response = request.send().await.map_err(|error| PostError::Unreachable(error.without_url()))?;
        if response.status().is_success() {
            return Ok(());
        }
        let (status, retry_after) =
            (response.status().as_u16(), response::retry_after(response.headers(), now));
        let body = response::text(response, BODY_BYTES_MAX).await.unwrap_or_default();
        Err(PostError::Rejected {
            status,
            excerpt: response::excerpt(&without_url(body, &self.url)),
            retry_after,
        })
    }

    /// The value of the header `webhook-signature`.
    pub fn signature(&self, id: &str, seconds: u64, json: &str) -> String {
        let tag = hmac::sign(&self.key, format!("{id}.{seconds}.{json}").as_bytes());
        format!("v1,{}", BASE64.encode(tag.as_ref()))
    }
}

/// An id for the only message that has this text.
pub fn message_id(unique: &str) -> String {
    format!("msg_{}", HEXLOWER.encode(&digest::digest(&digest::SHA256, unique.as_bytes()).as_ref()[..16]))
}

fn key(secret: &str) -> Option<hmac::Key> {
    let text = secret.trim().strip_prefix("whsec_")?.trim_end_matches('=');
    let bytes = BASE64_NOPAD.decode(text.as_bytes()).ok().filter(|bytes| bytes.len() >= KEY_BYTES_MIN)?;
    Some(hmac::Key::new(hmac::HMAC_SHA256, &bytes))
}

/// Error pages often quote the URL, and any long part of it may be a token.
fn without_url(text: String, url: &Url) -> String {
    let parts =
        url.as_str().split(['/', '?', '&', '=', ':', '@']).filter(|part| part.len() >= TOKEN_BYTES_MIN);
    let whole =
        [url.as_str(), url.path(), url.query().unwrap_or_default()].into_iter().filter(|part| part.len() > 1);
    whole.chain(parts).fold(text, |text, part| text.replace(part, "***"))
}

/// The specification's minimum.
const KEY_BYTES_MIN: usize = 24;
const TOKEN_BYTES_MIN: usize = 8;
/// Only an excerpt is shown.
const BODY_BYTES_MAX: usize = 16 << 10;
