//! Asks a server what it serves, so that a wrong URL or key is found before any client meets it.

use crate::failure::{Problems, chain};
use crate::load::target::{Target, trust};
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use http::{Method, Request};
use http_body_util::{BodyExt, Full, Limited};
use std::path::Path;
use std::time::Duration;
use stock::Listing;
use types::Engine;
use types::{BaseUrl, Condition, ServerKey};

pub struct Inspector<'a> {
    pub key: Option<&'a ServerKey>,
    pub cacert: Option<&'a Path>,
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
        for url in candidates(url) {
            let body = self.ask(&url, Method::GET, &format!("{}/models", url.path())).await?;
            let Some(listing) = Listing::parse(&body, types::intent::Dialect::Auto) else { continue };
            if listing.engine == Some(Engine::LlamaCpp) {
                // It lists its models without a key, but needs one for these. A chat without messages generates nothing,
                // but would wake it. Proxies often pass on only the chat.
                let root = url.path().strip_suffix("/v1").unwrap_or(url.path());
                let props = self.ask(&url, Method::GET, &format!("{root}/props")).await;
                if !props.is_ok_and(|props| stock::sleep::is_asleep(&props)) {
                    self.ask(&url, Method::POST, &format!("{}/chat/completions", url.path())).await?;
                }
            }
            return Ok((url, listing));
        }
        let next = "check the URL; a server without such a list can be added with `rhumb apply`";
        Err(problem(format!("{url} has no list of models"), next))
    }

    /// Returns the body of the answer, unless that shows a fault of the server or the key.
    async fn ask(&self, url: &BaseUrl, method: Method, path: &str) -> anyhow::Result<Bytes> {
        let is_list = method == Method::GET;
        let answer = tokio::time::timeout(ANSWER_MAX, self.exchange(url, method, path)).await;
        let answer =
            answer.unwrap_or_else(|_| Err(anyhow::anyhow!("no answer within {} s", ANSWER_MAX.as_secs())));
        let (status, body) = answer.map_err(|error| {
            let next = "check the URL, and that the server is up; vLLM refuses connections until it has loaded its model";
            problem(format!("{url}: {}", chain(&error).join(": ")), next)
        })?;
        let (what, next) = match stock::condition::of_error(status, &body) {
            Some(Condition::WrongKey) if self.key.is_none() => {
                ("needs an API key".to_owned(), "add `--key-file FILE`")
            }
            Some(Condition::WrongKey) => {
                ("does not accept this key".to_owned(), "check the file in `--key-file`")
            }
            None if matches!(status, 429 | 503) => ("is busy".to_owned(), "try again later"),
            None | Some(Condition::WrongUrl | Condition::WrongModel) => return Ok(body),
            Some(Condition::Failing) if !is_list => return Ok(body),
            Some(other) => (format!("is {other}"), other.advice().unwrap_or_default()),
        };
        Err(problem(format!("{url} {what} (status {status})"), next))
    }

    async fn exchange(&self, url: &BaseUrl, method: Method, path: &str) -> anyhow::Result<(u16, Bytes)> {
        let body = if method == Method::POST { "{}" } else { "" };
        let request = Request::builder().method(method).uri(path);
        let mut request = request.header(HOST, url.authority()).header(CONTENT_TYPE, "application/json");
        if let Some(key) = self.key.and_then(ServerKey::reveal) {
            request = request.header(AUTHORIZATION, format!("Bearer {key}"));
        }
        let mut connection = Target::new(url.as_str(), None, || trust(self.cacert))?.connect().await?;
        let (head, body) =
            connection.sender.send_request(request.body(Full::from(body))?).await?.into_parts();
        let body = Limited::new(body, BODY_BYTES_MAX).collect().await.map_err(anyhow::Error::from_boxed)?;
        Ok((head.status.as_u16(), body.to_bytes()))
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

const ANSWER_MAX: Duration = Duration::from_secs(10);
/// Enough for the model list of an aggregator with all prices.
const BODY_BYTES_MAX: usize = 4 << 20;
