//! Asks a server what it serves, so that a wrong URL or key is found before any client meets it.
//!
//! It connects like an edge: with HTTP/1.1, without a proxy, and without following redirects.

use bytes::Bytes;
use outbound::probe::{Probe, ProbeError};
use outbound::{Server, Trust, TrustError};
use std::sync::Arc;
use std::time::Duration;
use stock::Listing;
use types::Engine;
use types::{BaseUrl, Condition, ServerKey};

pub struct Inspector<'a> {
    pub key: Option<&'a ServerKey>,
    pub trust: Trust<'a>,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the key would be sent to {0} unencrypted")]
    Unencrypted(BaseUrl),
    #[error(transparent)]
    Trust(#[from] TrustError),
    #[error("{0}")]
    Unreachable(BaseUrl, #[source] ProbeError),
    #[error("{0} has no list of models")]
    NoModels(BaseUrl),
    #[error("{0} needs an API key (status {1})")]
    NoKey(BaseUrl, u16),
    #[error("{0} does not accept this key (status {1})")]
    WrongKey(BaseUrl, u16),
    #[error("{0} is busy (status {1})")]
    Busy(BaseUrl, u16),
    #[error("{0} is {2} (status {1})")]
    NotServing(BaseUrl, u16, Condition),
}

impl Inspector<'_> {
    /// Returns the base URL at which the server has its API, and its list of models.
    pub async fn inspect(&self, url: &BaseUrl) -> Result<(BaseUrl, Bytes), Error> {
        if self.key.is_some() && !url.is_confidential() {
            return Err(Error::Unencrypted(url.clone()));
        }
        let tls = url.is_tls().then(|| self.trust.load()).transpose()?.map(Arc::new);
        let server = Server {
            authority: url.authority().into(),
            host: url.host().into(),
            port: url.port(),
            tls,
            server_name: None,
        };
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
            return Ok((url, body));
        }
        Err(Error::NoModels(url.clone()))
    }

    /// Returns the body of the response, unless that shows a fault of the server or the key.
    async fn ask(
        &self,
        server: &Server,
        url: &BaseUrl,
        path: &str,
        json: Option<&str>,
    ) -> Result<Bytes, Error> {
        let key = self.key.and_then(ServerKey::reveal);
        let probe = Probe { key, json, timeout: TIMEOUT, ..Probe::new(path) };
        let response =
            probe.send(server.clone()).await.map_err(|error| Error::Unreachable(url.clone(), error))?;
        let (status, body) = (response.status().as_u16(), response.into_body());
        match stock::condition::from_error(status, &body) {
            Some(Condition::WrongKey) if self.key.is_none() => Err(Error::NoKey(url.clone(), status)),
            Some(Condition::WrongKey) => Err(Error::WrongKey(url.clone(), status)),
            None if matches!(status, 429 | 503) => Err(Error::Busy(url.clone(), status)),
            None | Some(Condition::WrongUrl | Condition::WrongModel) => Ok(body),
            Some(Condition::Failing) if json.is_some() => Ok(body),
            Some(other) => Err(Error::NotServing(url.clone(), status, other)),
        }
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

const TIMEOUT: Duration = Duration::from_secs(10);
