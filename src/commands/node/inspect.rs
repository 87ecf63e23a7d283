//! Asks a server what it serves, so that a wrong URL or key is found before any client meets it.
//!
//! It connects like an edge: with HTTP/1.1, without a proxy, and without following redirects.

use crate::failure::Problems;
use bytes::Bytes;
use outbound::probe::Probe;
use outbound::{Server, Trust};
use std::sync::Arc;
use std::time::Duration;
use stock::Listing;
use types::Engine;
use types::{BaseUrl, Condition, ServerKey};

pub struct Inspector<'a> {
    pub key: Option<&'a ServerKey>,
    pub trust: Trust<'a>,
}

impl Inspector<'_> {
    /// Returns the base URL at which the server has its API, and its models.
    pub async fn inspect(&self, url: &BaseUrl) -> anyhow::Result<(BaseUrl, Listing)> {
        if self.key.is_some() && !url.is_confidential() {
            return Err(problem(
                format!("the key would be sent to {url} unencrypted"),
                "use https://, or a private IP address",
            ));
        }
        let tls = url.is_tls().then(|| self.trust.load()).transpose()?.map(Arc::new);
        let server =
            Server { authority: url.authority().into(), host: url.host().into(), port: url.port(), tls };
        for url in candidates(url) {
            let body = self.ask(&server, &url, &format!("{}/models", url.path()), None).await?;
            let Some(listing) = Listing::parse(&body, types::intent::Dialect::Auto) else { continue };
            if listing.engine == Some(Engine::LlamaCpp) {
                // It lists its models without a key, but needs one for these. A chat without messages generates nothing,
                // but would wake it. Proxies often pass on only the chat.
                let root = url.path().strip_suffix("/v1").unwrap_or(url.path());
                let props = self.ask(&server, &url, &format!("{root}/props"), None).await;
                if !props.is_ok_and(|props| stock::sleep::is_asleep(&props)) {
                    self.ask(&server, &url, &format!("{}/chat/completions", url.path()), Some("{}")).await?;
                }
            }
            return Ok((url, listing));
        }
        let next = "check the URL; a server without such a list can be added with `rhumb apply`";
        Err(problem(format!("{url} has no list of models"), next))
    }

    /// Returns the body of the answer, unless that shows a fault of the server or the key.
    async fn ask(
        &self,
        server: &Server,
        url: &BaseUrl,
        path: &str,
        json: Option<&str>,
    ) -> anyhow::Result<Bytes> {
        let key = self.key.and_then(ServerKey::reveal);
        let probe = Probe { key, json, timeout: TIMEOUT, ..Probe::new(path) };
        let response = probe.send(server.clone()).await.map_err(|error| {
            let next = "check the URL, and that the server is up; vLLM refuses connections until it has loaded its model";
            problem(format!("{url}: {}", client::follow::chain(&error)), next)
        })?;
        let (status, body) = (response.status().as_u16(), response.into_body());
        let (what, next) = match stock::condition::of_error(status, &body) {
            Some(Condition::WrongKey) if self.key.is_none() => {
                ("needs an API key".to_owned(), "add `--key-file FILE`")
            }
            Some(Condition::WrongKey) => {
                ("does not accept this key".to_owned(), "check the file in `--key-file`")
            }
            None if matches!(status, 429 | 503) => ("is busy".to_owned(), "try again later"),
            None | Some(Condition::WrongUrl | Condition::WrongModel) => return Ok(body),
            Some(Condition::Failing) if json.is_some() => return Ok(body),
            Some(other) => (format!("is {other}"), other.advice().unwrap_or_default()),
        };
        Err(problem(format!("{url} {what} (status {status})"), next))
    }
}

/// The base URLs that an operator may mean, the most likely first.
fn candidates(url: &BaseUrl) -> Vec<BaseUrl> {
    let endpoint =
        ["/chat/completions", "/completions", "/models"].into_iter().find(|end| url.path().ends_with(end));
    let base = &url.as_str()[..url.as_str().len() - endpoint.map_or(0, str::len)];
    let with_v1 = (!base.ends_with("/v1")).then(|| format!("{base}/v1"));
    with_v1.as_deref().into_iter().chain([base]).filter_map(|url| url.parse().ok()).collect()
}

pub fn problem(problem: String, next: &str) -> anyhow::Error {
    Problems { problems: vec![problem], next: vec![next.to_owned()] }.into()
}

const TIMEOUT: Duration = Duration::from_secs(10);
