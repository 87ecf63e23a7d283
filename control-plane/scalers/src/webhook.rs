//! Tells a receiver the whole wish, signed as <https://www.standardwebhooks.com> specifies.

use crate::error::{Error, excerpt};
use crate::response;
use crate::wish::{Goal, Wish};
use chrono::{DateTime, SecondsFormat};
use data_encoding::{BASE64, BASE64_NOPAD, HEXLOWER};
use http::header::{CONTENT_TYPE, RETRY_AFTER};
use outbound::Proxies;
use reqwest::Url;
use ring::{digest, hmac};
use serde_json::json;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use types::fleet::ScalerReport;
use types::intent::Revision;
use types::intent::scaler::Webhook;
use types::{ModelVersion, UnixMs};

pub(crate) struct Receiver {
    client: reqwest::Client,
    url: Url,
    key: hmac::Key,
    /// The last one that was sent. The receiver may have acted on it, even if it has not said so.
    message: Option<Message>,
    accepted_replicas: Option<u32>,
}

struct Message {
    content: Content,
    revision: Revision,
    id: String,
    body: String,
    accepted_at: Option<Instant>,
}

/// What a receiver acts on. A new reason or revision alone is not worth a message.
#[derive(PartialEq)]
struct Content {
    version: Option<ModelVersion>,
    replicas: u32,
    drained: BTreeSet<String>,
}

impl Receiver {
    pub fn new(settings: &Webhook, secret: &str) -> Result<Self, Error> {
        let url = Url::parse(&settings.url).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        let client =
            outbound::client(&Proxies::from_env()).map_err(|error| Error::unreachable(SERVICE, error))?;
        Ok(Self {
            client: client.build().map_err(|error| Error::unreachable(SERVICE, error))?,
            url: url.ok_or(Error::WebhookUrl)?,
            key: key(secret).ok_or_else(|| Error::WebhookSecret(settings.secret.clone()))?,
            message: None,
            accepted_replicas: None,
        })
    }

    pub async fn sync(&mut self, wish: &Wish<'_>, goal: &Goal, now: Instant) -> Result<ScalerReport, Error> {
        if let Some(replicas) = goal.wanted {
            let version = wish.pool.specs.iter().max_by_key(|spec| spec.id).map(|spec| spec.version);
            self.deliver(Content { version, replicas, drained: goal.stopping.clone() }, wish, now).await?;
        }
        Ok(ScalerReport { replicas: self.accepted_replicas, ..ScalerReport::default() })
    }

    async fn deliver(&mut self, content: Content, wish: &Wish<'_>, now: Instant) -> Result<(), Error> {
        // A reminder is a new message, since receivers drop ids that they have seen.
        self.message
            .take_if(|last| last.content != content || last.accepted_at.is_some_and(|at| now >= at + REMIND));
        let message = self.message.get_or_insert_with(|| Message::new(content, wish));
        if message.accepted_at.is_some() {
            return Ok(());
        }
        let seconds = wish.now.0 / 1000;
        let request = (self.client.post(self.url.clone()))
            .header(CONTENT_TYPE, "application/json")
            .header("webhook-id", &message.id)
            .header("webhook-timestamp", seconds)
            .header("webhook-signature", signature(&self.key, &message.id, seconds, &message.body))
            .body(message.body.clone());
        let response =
            request.send().await.map_err(|error| Error::unreachable(SERVICE, error.without_url()))?;
        if response.status().is_success() {
            (message.accepted_at, self.accepted_replicas) = (Some(now), Some(message.content.replicas));
            return Ok(());
        }
        let status = response.status().as_u16();
        if status == 409 && message.revision != wish.revision {
            // This message would be rejected forever, but one with the current revision may pass.
            self.message = None;
        }
        let retry_after =
            response.headers().get(RETRY_AFTER).and_then(|value| pause(value.to_str().ok()?, wish.now));
        let body = response::text(response, BODY_BYTES_MAX).await.unwrap_or_default();
        Err(Error::Webhook { status, excerpt: excerpt(&without_url(body, &self.url)), retry_after })
    }
}

impl Message {
    fn new(content: Content, wish: &Wish<'_>) -> Self {
        let time =
            i64::try_from(wish.now.0).ok().and_then(DateTime::from_timestamp_millis).unwrap_or_default();
        let body = json!({
            "type": "scale.wanted",
            "timestamp": time.to_rfc3339_opts(SecondsFormat::Millis, true),
            "data": {
                "target": wish.pool.key.model,
                "version": content.version,
                "region": wish.pool.key.region,
                "replicas": content.replicas,
                "drained": content.drained,
                "revision": wish.revision.0,
                "reason": wish.reason,
            },
        })
        .to_string();
        // The body has the pool, its revision and the time, so its digest is unique.
        let id = format!(
            "msg_{}",
            HEXLOWER.encode(&digest::digest(&digest::SHA256, body.as_bytes()).as_ref()[..16])
        );
        Self { content, revision: wish.revision, id, body, accepted_at: None }
    }
}

fn key(secret: &str) -> Option<hmac::Key> {
    let text = secret.trim().strip_prefix("whsec_")?.trim_end_matches('=');
    let bytes = BASE64_NOPAD.decode(text.as_bytes()).ok().filter(|bytes| bytes.len() >= KEY_BYTES_MIN)?;
    Some(hmac::Key::new(hmac::HMAC_SHA256, &bytes))
}

fn signature(key: &hmac::Key, id: &str, seconds: u64, body: &str) -> String {
    format!("v1,{}", BASE64.encode(hmac::sign(key, format!("{id}.{seconds}.{body}").as_bytes()).as_ref()))
}

/// `retry-after` is a number of seconds or a date.
fn pause(retry_after: &str, now: UnixMs) -> Option<Duration> {
    retry_after.parse().map(Duration::from_secs).ok().or_else(|| {
        let until = u64::try_from(DateTime::parse_from_rfc2822(retry_after).ok()?.timestamp_millis()).ok()?;
        Some(Duration::from_millis(until.saturating_sub(now.0)))
    })
}

/// Error pages often quote the URL, and any long part of it may be a token.
fn without_url(text: String, url: &Url) -> String {
    let parts =
        url.as_str().split(['/', '?', '&', '=', ':', '@']).filter(|part| part.len() >= TOKEN_BYTES_MIN);
    let whole =
        [url.as_str(), url.path(), url.query().unwrap_or_default()].into_iter().filter(|part| part.len() > 1);
    whole.chain(parts).fold(text, |text, part| text.replace(part, "***"))
}

const SERVICE: &str = "the webhook";
/// How often an accepted wish is sent again, in case the receiver has lost it.
const REMIND: Duration = Duration::from_secs(60);
/// The specification's minimum.
const KEY_BYTES_MIN: usize = 24;
const TOKEN_BYTES_MIN: usize = 8;
/// Only an excerpt is shown.
const BODY_BYTES_MAX: usize = 16 << 10;

#[cfg(test)]
mod tests;
