//! One request to the hub: redirects, proxies, timeouts, and what the headers say about a file.

use super::HubError;
use super::download::FileAt;
use super::error::FailedRequest;
use crate::settings::Settings;
use crate::source::{HubModel, is_commit};
use bytes::Bytes;
use http::header::{ACCEPT_ENCODING, AUTHORIZATION, CONTENT_LENGTH, ETAG, LOCATION, RANGE, USER_AGENT};
use http::uri::{Authority, Scheme};
use http::{HeaderMap, HeaderValue, Method, Request, Response, Uri};
use http_body_util::Empty;
use hyper::body::Incoming;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::net::TcpStream;
use tower::Service;

pub struct Http {
    client: Client<HttpsConnector<Connector>, Empty<Bytes>>,
    endpoint: Uri,
    token: Option<HeaderValue>,
    /// Timeouts until the head of an answer: for the description of a file, and for its content.
    answer_max: Duration,
    pub silence_max: Duration,
    pub pause: Duration,
}

/// Connects to the host of a URL, or to the proxy from the environment.
#[derive(Clone)]
struct Connector {
    direct: HttpConnector,
    proxies: Arc<Matcher>,
}

impl Http {
    pub fn new(settings: &Settings) -> Result<Self, HubError> {
        let host = || settings.endpoint.clone();
        let strange = |problem: &str| HubError::NotAHub { host: host(), problem: problem.to_owned() };
        let endpoint: Uri = settings.endpoint.parse().map_err(|_| strange("it is not a URL"))?;
        if !matches!(endpoint.scheme_str(), Some("http" | "https")) || endpoint.authority().is_none() {
            return Err(strange("it is not a URL that begins with https://"));
        }
        let bearer = |token: &String| HeaderValue::try_from(format!("Bearer {token}"));
        let unusable = |_| HubError::BadToken { host: host(), endpoint: host() };
        let mut token = settings.token.as_ref().map(bearer).transpose().map_err(unusable)?;
        if let Some(token) = &mut token {
            token.set_sensitive(true);
        }
        let mut direct = HttpConnector::new();
        direct.enforce_http(false);
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(tls()?)
            .https_or_http()
            .enable_http1()
            .wrap_connector(Connector { direct, proxies: Arc::clone(&settings.proxies) });
        Ok(Self {
            client: Client::builder(TokioExecutor::new()).build(connector),
            endpoint,
            token,
            answer_max: settings.answer_max,
            silence_max: settings.silence_max,
            pause: settings.pause,
        })
    }

    /// The current commit of a branch or tag.
    pub async fn commit(&self, model: &HubModel, revision: &str) -> Result<String, HubError> {
        let name = crate::folder::CONFIG;
        let answer = self.head(&self.url(model, revision, name)?).await?;
        if !answer.status().is_success() && !answer.status().is_redirection() {
            return Err(self.refused(model, revision, name, &answer));
        }
        let commit = text(answer.headers(), COMMIT).filter(|commit| is_commit(commit));
        commit.ok_or_else(|| self.not_a_hub(&format!("it has no commit for {revision}")))
    }

    /// The hub's description of a file at a commit; none if the file does not exist.
    pub async fn look_up(
        &self,
        model: &HubModel,
        commit: &str,
        name: &str,
    ) -> Result<Option<FileAt>, HubError> {
        let url = self.url(model, commit, name)?;
        let answer = self.head(&url).await?;
        let headers = answer.headers();
        if !answer.status().is_success() && !answer.status().is_redirection() {
            return match self.refused(model, commit, name, &answer) {
                HubError::NoFile { .. } => Ok(None),
                // Mirrors send no error code. The model exists, since its commit is known.
                HubError::NoModel { .. } if answer.status() == http::StatusCode::NOT_FOUND => Ok(None),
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
        Ok(Some(FileAt { name: name.to_owned(), commit: commit.to_owned(), url, size, etag }))
    }

    /// The content of a file from byte `from` on, wherever it is stored.
    pub async fn get(&self, url: &Uri, from: u64) -> Result<Response<Incoming>, HubError> {
        self.ask(&Method::GET, url, from, self.silence_max).await
    }

    /// The hub's own answer, before a redirect to the storage.
    async fn head(&self, url: &Uri) -> Result<Response<Incoming>, HubError> {
        self.ask(&Method::HEAD, url, 0, self.answer_max).await
    }

    async fn ask(
        &self,
        method: &Method,
        url: &Uri,
        from: u64,
        patience: Duration,
    ) -> Result<Response<Incoming>, HubError> {
        let mut url = url.clone();
        let mut known = HeaderMap::new();
        for _ in 0..REDIRECTS_MAX {
            let mut answer = self.ask_once(method, &url, from, patience).await?;
            // The hub's description of the file is valid wherever it redirects.
            for name in [COMMIT, CONTENT, SIZE] {
                if let Some(value) = answer.headers().get(name).or_else(|| known.get(name)).cloned() {
                    known.insert(name, value.clone());
                    answer.headers_mut().insert(name, value);
                }
            }
            let to =
                answer.status().is_redirection().then(|| text(answer.headers(), LOCATION.as_str())).flatten();
            let Some(to) = to else { return Ok(answer) };
            let next = self.resolved(&url, &to)?;
            if *method == Method::HEAD && !self.is_hub(&next) {
                return Ok(answer);
            }
            url = next;
        }
        Err(self.not_a_hub("it redirects too often"))
    }

    async fn ask_once(
        &self,
        method: &Method,
        url: &Uri,
        from: u64,
        patience: Duration,
    ) -> Result<Response<Incoming>, HubError> {
        let mut request = Request::new(Empty::new());
        *request.method_mut() = method.clone();
        *request.uri_mut() = url.clone();
        let headers = request.headers_mut();
        headers.insert(USER_AGENT, HeaderValue::from_static(concat!("rhumb/", env!("CARGO_PKG_VERSION"))));
        // Without compression, sizes and ranges are those of the file.
        headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        if from > 0 {
            headers.insert(
                RANGE,
                HeaderValue::try_from(format!("bytes={from}-")).expect("digits are plain text"),
            );
        }
        // Other hosts must not get the token; their URLs contain a signature.
        if let Some(token) = self.token.as_ref().filter(|_| self.is_hub(url)) {
            headers.insert(AUTHORIZATION, token.clone());
        }
        let unreachable = |cause: String| HubError::Unreachable { host: host(url), cause };
        match tokio::time::timeout(patience, self.client.request(request)).await {
            Ok(answer) => answer.map_err(|error| unreachable(root(&error))),
            Err(_) => Err(unreachable(format!("no response within {} s", patience.as_secs()))),
        }
    }

    fn url(&self, model: &HubModel, revision: &str, name: &str) -> Result<Uri, HubError> {
        let revision = revision.replace('/', "%2F");
        let url = format!("{}/{}/resolve/{revision}/{name}", self.base(), model.name());
        url.parse().map_err(|_| self.not_a_hub(&format!("{url} is not a URL")))
    }

    /// The target of a redirect.
    fn resolved(&self, from: &Uri, to: &str) -> Result<Uri, HubError> {
        let url: Result<Uri, _> = match (to.starts_with('/'), from.scheme_str(), from.authority()) {
            (true, Some(scheme), Some(host)) => format!("{scheme}://{host}{to}").parse(),
            _ => to.parse(),
        };
        let url = url.ok().filter(|url| url.scheme().is_some() && url.authority().is_some());
        url.ok_or_else(|| self.not_a_hub("it redirects to an invalid URL"))
    }

    fn is_hub(&self, url: &Uri) -> bool {
        let place =
            |url: &Uri| (url.scheme().map(Scheme::to_string), url.authority().map(Authority::to_string));
        place(url) == place(&self.endpoint)
    }

    fn refused<T>(&self, model: &HubModel, revision: &str, name: &str, answer: &Response<T>) -> HubError {
        let (endpoint, host) = (self.base(), host(&self.endpoint));
        let asked = FailedRequest { model, revision, name, endpoint: &endpoint, host: &host };
        HubError::refused(&asked, answer.status(), answer.headers())
    }

    pub fn not_a_hub(&self, problem: &str) -> HubError {
        HubError::NotAHub { host: host(&self.endpoint), problem: problem.to_owned() }
    }

    fn base(&self) -> String {
        self.endpoint.to_string().trim_end_matches('/').to_owned()
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<TcpStream>;
    type Error = Box<dyn Error + Send + Sync>;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.direct.poll_ready(context).map_err(Into::into)
    }

    fn call(&mut self, to: Uri) -> Self::Future {
        let mut direct = self.direct.clone();
        let Some(proxy) = self.proxies.intercept(&to) else {
            return Box::pin(async move { Ok(direct.call(to).await?) });
        };
        if proxy.uri().scheme_str() != Some("http") {
            let problem =
                format!("the proxy {} is not supported; its URL must begin with http://", proxy.uri());
            return Box::pin(async move { Err(problem.into()) });
        }
        let mut tunnel = Tunnel::new(proxy.uri().clone(), direct);
        if let Some(authorization) = proxy.basic_auth() {
            tunnel = tunnel.with_auth(authorization.clone());
        }
        Box::pin(async move {
            tunnel.call(with_port(to)).await.map_err(|error| format!("proxy: {}", root(&error)).into())
        })
    }
}

/// The tunnel treats a URL without a port as HTTPS.
fn with_port(url: Uri) -> Uri {
    match (url.scheme_str(), url.port(), url.host()) {
        (Some("http"), None, Some(host)) => format!("http://{host}:80/").parse().unwrap_or(url),
        _ => url,
    }
}

/// Trusts the same authorities as this host.
fn tls() -> Result<rustls::ClientConfig, HubError> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().unwrap_or_default());
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    Ok(config.map_err(HubError::Tls)?.with_root_certificates(roots).with_no_client_auth())
}

fn text(headers: &HeaderMap, name: &str) -> Option<String> {
    Some(headers.get(name)?.to_str().ok()?.to_owned())
}

/// It becomes a file name, so it must be safe.
fn is_name(etag: &str) -> bool {
    (1..=ETAG_MAX).contains(&etag.len()) && engine::manifest::is_plain(etag)
}

fn host(url: &Uri) -> String {
    url.authority().map_or_else(|| url.to_string(), Authority::to_string)
}

/// The innermost cause says what happened.
pub fn root(error: &(dyn Error + 'static)) -> String {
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
