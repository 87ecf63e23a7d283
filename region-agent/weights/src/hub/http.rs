//! One request to the hub: redirects, timeouts, and what the headers say about a file.

use super::error::FailedRequest;
use super::model::is_plain;
use super::{HubError, HubModel, Settings, is_commit};
use http::header::{ACCEPT_ENCODING, AUTHORIZATION, CONTENT_LENGTH, ETAG, LOCATION, RANGE};
use http::{HeaderMap, HeaderValue, Method};
use reqwest::{Client, Response, Url};
use serde::Deserialize;
use std::error::Error;
use std::ops::Range;
use std::time::Duration;
use types::ModelVersion;

/// The hub's description of a file at one commit.
#[derive(Debug, Clone)]
pub struct FileAt {
    pub name: String,
    pub commit: String,
    pub size: u64,
    /// SHA-256 of a large file, Git's object id of a small one.
    pub etag: String,
}

pub struct Http {
    client: Client,
    endpoint: Url,
    token: Option<HeaderValue>,
    /// Timeouts until the head of a response: for the description of a file, and for its content.
    response_timeout: Duration,
    pub(super) silence_max: Duration,
    pub(super) pause: Duration,
}

impl FileAt {
    /// The hub knows it only for large files.
    pub fn digest(&self) -> Option<ModelVersion> {
        format!("sha256:{}", self.etag).parse().ok()
    }
}

impl Http {
    pub(super) fn new(settings: &Settings) -> Result<Self, HubError> {
        let host = || settings.endpoint.clone();
        let strange = |problem: &str| HubError::NotAHub { host: host(), problem: problem.to_owned() };
        let endpoint: Url = settings.endpoint.parse().map_err(|_| strange("it is not a URL"))?;
        if !is_http(&endpoint) {
            return Err(strange("it is not a URL that begins with https://"));
        }
        let bearer = |token: &String| HeaderValue::try_from(format!("Bearer {token}"));
        let unusable = |_| HubError::BadToken { host: host(), endpoint: host() };
        let mut token = settings.token.as_ref().map(bearer).transpose().map_err(unusable)?;
        if let Some(token) = &mut token {
            token.set_sensitive(true);
        }
        let client = outbound::client(&settings.proxies)?.build();
        Ok(Self {
            client: client.map_err(|error| HubError::Unreachable { host: host(), cause: root(&error) })?,
            endpoint,
            token,
            response_timeout: settings.response_timeout,
            silence_max: settings.silence_max,
            pause: settings.pause,
        })
    }

    /// The current commit of a branch or tag that has the file `name`.
    pub async fn commit(&self, model: &HubModel, revision: &str, name: &str) -> Result<String, HubError> {
        let response = self.head(&self.url(model, revision, name)).await?;
        if !response.status().is_success() && !response.status().is_redirection() {
            return Err(self.refused(model, revision, name, &response));
        }
        let commit = text(response.headers(), COMMIT).filter(|commit| is_commit(commit));
        commit.ok_or_else(|| self.not_a_hub(&format!("it has no commit for {revision}")))
    }

    /// The commit of a revision, and the names of all its files.
    pub(super) async fn listing(
        &self,
        model: &HubModel,
        revision: &str,
    ) -> Result<(String, Vec<String>), HubError> {
        #[derive(Deserialize)]
        struct Listing {
            sha: String,
            siblings: Vec<Sibling>,
        }
        #[derive(Deserialize)]
        struct Sibling {
            rfilename: String,
        }
        let url = self.below(
            ["api", "models"].into_iter().chain(model.name().split('/')).chain(["revision", revision]),
        );
        let mut response = self.ask(&Method::GET, &url, None, self.response_timeout).await?;
        if !response.status().is_success() {
            return Err(self.refused(model, revision, "", &response));
        }
        let (mut json, unreachable) = (Vec::new(), |cause| HubError::Unreachable { host: host(&url), cause });
        while json.len() < LISTING_BYTES_MAX {
            let chunk = tokio::time::timeout(self.silence_max, response.chunk()).await;
            let chunk = chunk.map_err(|_| unreachable("the response stalled".to_owned()))?;
            let Some(chunk) = chunk.map_err(|error| unreachable(root(&error)))? else { break };
            json.extend(chunk);
        }
        let listing = serde_json::from_slice(&json).ok().filter(|it: &Listing| is_commit(&it.sha));
        let Listing { sha, siblings } =
            listing.ok_or_else(|| self.not_a_hub("it does not list the model's files"))?;
        Ok((sha, siblings.into_iter().map(|sibling| sibling.rfilename).collect()))
    }

    /// The hub's description of a file at a commit; none if the file does not exist.
    pub async fn look_up(
        &self,
        model: &HubModel,
        commit: &str,
        name: &str,
    ) -> Result<Option<FileAt>, HubError> {
        let url = self.url(model, commit, name);
        let response = self.head(&url).await?;
        let headers = response.headers();
        if !response.status().is_success() && !response.status().is_redirection() {
            return match self.refused(model, commit, name, &response) {
                HubError::NoFile { .. } => Ok(None),
                // Mirrors send no error code. The model exists, since its commit is known.
                HubError::NoModel { .. } if response.status() == http::StatusCode::NOT_FOUND => Ok(None),
                other => Err(other),
            };
        }
        if let Some(other) = text(headers, COMMIT).filter(|other| other != commit) {
            let problem = format!("the hub sent commit {other} instead of {commit}");
            return Err(HubError::Changed { name: name.to_owned(), problem });
        }
        let size = text(headers, SIZE).or_else(|| text(headers, CONTENT_LENGTH.as_str()));
        let etag = text(headers, CONTENT).or_else(|| text(headers, ETAG.as_str()));
        let etag = etag.map(|etag| etag.trim_start_matches("W/").trim_matches('"').to_owned());
        let (Some(size), Some(etag)) =
            (size.and_then(|size| size.parse().ok()), etag.filter(|etag| is_name(etag)))
        else {
            return Err(self.not_a_hub(&format!("it does not send the size and digest of {name}")));
        };
        Ok(Some(FileAt { name: name.to_owned(), commit: commit.to_owned(), size, etag }))
    }

    /// A range of a file, wherever it is stored. The range is not empty.
    pub(super) async fn get(&self, url: &Url, range: &Range<u64>) -> Result<Response, HubError> {
        let range = format!("bytes={}-{}", range.start, range.end - 1);
        self.ask(&Method::GET, url, Some(&range), self.silence_max).await
    }

    /// The hub's own response, before a redirect to the storage.
    async fn head(&self, url: &Url) -> Result<Response, HubError> {
        self.ask(&Method::HEAD, url, None, self.response_timeout).await
    }

    async fn ask(
        &self,
        method: &Method,
        url: &Url,
        range: Option<&str>,
        timeout: Duration,
    ) -> Result<Response, HubError> {
        let mut url = url.clone();
        let mut known = HeaderMap::new();
        for _ in 0..REDIRECTS_MAX {
            let mut response = self.ask_once(method, &url, range, timeout).await?;
            // The hub's description of the file is valid wherever it redirects.
            for name in [COMMIT, CONTENT, SIZE] {
                if let Some(value) = response.headers().get(name).or_else(|| known.get(name)).cloned() {
                    known.insert(name, value.clone());
                    response.headers_mut().insert(name, value);
                }
            }
            let to = response
                .status()
                .is_redirection()
                .then(|| text(response.headers(), LOCATION.as_str()))
                .flatten();
            let Some(to) = to else { return Ok(response) };
            let next = url.join(&to).ok().filter(is_http);
            let next = next.ok_or_else(|| self.not_a_hub("it redirects to an invalid URL"))?;
            if *method == Method::HEAD && !self.is_hub(&next) {
                return Ok(response);
            }
            url = next;
        }
        Err(self.not_a_hub("it redirects too often"))
    }

    async fn ask_once(
        &self,
        method: &Method,
        url: &Url,
        range: Option<&str>,
        timeout: Duration,
    ) -> Result<Response, HubError> {
        // Without compression, sizes and ranges are those of the file.
        let mut request =
            self.client.request(method.clone(), url.clone()).header(ACCEPT_ENCODING, "identity");
        if let Some(range) = range {
            request = request.header(RANGE, range);
        }
        // Other hosts must not get the token; their URLs contain a signature.
        if let Some(token) = self.token.as_ref().filter(|_| self.is_hub(url)) {
            request = request.header(AUTHORIZATION, token.clone());
        }
        let unreachable = |cause: String| HubError::Unreachable { host: host(url), cause };
        match tokio::time::timeout(timeout, request.send()).await {
            Ok(response) => response.map_err(|error| unreachable(root(&error))),
            Err(_) => Err(unreachable(format!("no response within {} s", timeout.as_secs()))),
        }
    }

    pub(super) fn url(&self, model: &HubModel, revision: &str, name: &str) -> Url {
        self.below(model.name().split('/').chain(["resolve", revision]).chain(name.split('/')))
    }

    /// Escapes each segment, also the slashes in it.
    fn below<'a>(&self, segments: impl Iterator<Item = &'a str>) -> Url {
        let mut url = self.endpoint.clone();
        url.path_segments_mut().expect("HTTP URLs have a path").pop_if_empty().extend(segments);
        url
    }

    fn is_hub(&self, url: &Url) -> bool {
        url.origin() == self.endpoint.origin()
    }

    pub(super) fn refused(
        &self,
        model: &HubModel,
        revision: &str,
        name: &str,
        response: &Response,
    ) -> HubError {
        let (endpoint, host) = (self.base(), host(&self.endpoint));
        let asked = FailedRequest { model, revision, name, endpoint: &endpoint, host: &host };
        HubError::refused(&asked, response.status(), response.headers())
    }

    pub fn not_a_hub(&self, problem: &str) -> HubError {
        HubError::NotAHub { host: host(&self.endpoint), problem: problem.to_owned() }
    }

    fn base(&self) -> String {
        self.endpoint.as_str().trim_end_matches('/').to_owned()
    }
}

fn text(headers: &HeaderMap, name: &str) -> Option<String> {
    Some(headers.get(name)?.to_str().ok()?.to_owned())
}

/// It becomes a file name, so it must be safe.
fn is_name(etag: &str) -> bool {
    etag.len() <= ETAG_MAX && is_plain(etag)
}

fn is_http(url: &Url) -> bool {
    matches!(url.scheme(), "http" | "https")
}

/// With its port, and without credentials.
fn host(url: &Url) -> String {
    url.authority().rsplit('@').next().unwrap_or_default().to_owned()
}

/// The innermost cause says what happened.
pub(super) fn root(error: &(dyn Error + 'static)) -> String {
    let mut innermost = error;
    while let Some(cause) = innermost.source() {
        innermost = cause;
    }
    innermost.to_string()
}

const COMMIT: &str = "x-repo-commit";
const CONTENT: &str = "x-linked-etag";
const SIZE: &str = "x-linked-size";
/// A renamed model, its storage, and some reserve.
const REDIRECTS_MAX: usize = 8;
const ETAG_MAX: usize = 128;
/// A model with a hundred thousand files.
const LISTING_BYTES_MAX: usize = 16 << 20;
