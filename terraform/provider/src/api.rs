//! The client of the admin API. It tries the voters in turn, repeats what is safe to repeat, and waits for approvals.

mod error;

pub use error::Error;

use crate::protocol::Diagnostic;
use crate::provider::tell;
use crate::settings::Settings;
use error::Rejection;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method};
use reqwest::Url;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value as Json;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

pub struct Api {
    client: reqwest::Client,
    addresses: Vec<Url>,
    token: String,
    approval_timeout: Duration,
    stop: CancellationToken,
    /// The address that has responded last.
    preferred: AtomicUsize,
    /// While it is set, each request tries each address only once, so that a thousand of them fail quickly.
    is_down: AtomicBool,
    changes: AtomicU64,
}

struct Request<'a> {
    method: Method,
    path: &'a str,
    body: Option<String>,
    idempotency_key: Option<String>,
}

impl Api {
    pub fn new(settings: &Settings, stop: CancellationToken) -> Result<Self, Diagnostic> {
        if settings.is_pending {
            let advice =
                "If this apply creates the cluster, add `depends_on`, so that this is read afterwards.";
            return Err(Diagnostic::new("the provider's settings are not known yet", advice));
        }
        let missing = |what, how| Diagnostic::new(format!("the provider has no {what}"), how);
        if settings.addresses.is_empty() {
            return Err(missing("address", "Set `addresses` in the provider block, or RHUMB_API_ADDRESS."));
        }
        let token = settings.token.as_deref().map(str::trim);
        let token = token
            .ok_or_else(|| missing("API token", "Set RHUMB_API_TOKEN, or `token` in the provider block."))?;
        HeaderValue::from_str(token).map_err(|_| Diagnostic::new("invalid token", "It must be one line."))?;
        Ok(Self {
            client: client(settings.ca_certificate.as_deref())?,
            addresses: settings.addresses.clone(),
            token: token.to_owned(),
            approval_timeout: settings.approval_timeout,
            stop,
            preferred: AtomicUsize::new(0),
            is_down: AtomicBool::new(false),
            changes: AtomicU64::new(0),
        })
    }

    /// `path` is below `/v1`, and begins with a slash.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        let request = Request { method: Method::GET, path, body: None, idempotency_key: None };
        self.stop.run_until_cancelled(self.persist(&request)).await.unwrap_or(Err(Error::Interrupted))
    }

    /// `None` if it does not exist.
    pub async fn find<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>, Error> {
        match self.get(path).await {
            Err(Error::Rejected(it)) if it.code == "not_found" && !it.message.contains("no such path") => {
                Ok(None)
            }
            other => other.map(Some),
        }
    }

    /// A POST that changes nothing.
    pub async fn ask<T: DeserializeOwned>(&self, path: &str, body: &Json) -> Result<T, Error> {
        let request =
            Request { method: Method::POST, path, body: Some(body.to_string()), idempotency_key: None };
        self.stop.run_until_cancelled(self.persist(&request)).await.unwrap_or(Err(Error::Interrupted))
    }

    /// Makes a change, and waits for its approval if it needs one. A POST gets an `Idempotency-Key`; other methods
    /// must be safe to repeat. An interruption does not cancel a request in flight, so its result reaches the state.
    pub async fn send<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Option<&Json>,
    ) -> Result<T, Error> {
        let idempotency_key = (method == Method::POST).then(random_key);
        let request = Request { method, path, body: body.map(Json::to_string), idempotency_key };
        let (deadline, mut told) = (Instant::now() + self.approval_timeout, None);
        loop {
            let result = self.persist(&request).await;
            self.changes.fetch_add(1, Relaxed);
            let Err(Error::Rejected(Rejection { approval: Some(id), .. })) = result else { return result };
            if Instant::now() >= deadline {
                return Err(Error::NotApproved(id));
            }
            if told.replace(id.clone()).as_ref() != Some(&id) {
                tell(&format!("waiting for a second operator to run `rhumb access approval give {id}`"));
            }
            self.pause(APPROVAL_INTERVAL).await.map_err(|_| Error::NotApproved(id))?;
        }
    }

    /// Rises with each request that may have changed the cluster.
    pub fn changes(&self) -> u64 {
        self.changes.load(Relaxed)
    }

    /// Outlasts an election, and the restart of a voter.
    async fn persist<T: DeserializeOwned>(&self, request: &Request<'_>) -> Result<T, Error> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let result = self.try_each(request).await;
            let is_down = matches!(result, Err(Error::Unreachable(_)));
            if !is_down || self.is_down.load(Relaxed) || Instant::now() >= deadline {
                self.is_down.store(is_down, Relaxed);
                return result;
            }
            self.pause(RETRY_INTERVAL).await?;
        }
    }

    async fn try_each<T: DeserializeOwned>(&self, request: &Request<'_>) -> Result<T, Error> {
        let (first, count) = (self.preferred.load(Relaxed), self.addresses.len());
        let (mut causes, mut is_untrusted) = (Vec::new(), true);
        for at in (first..first + count).map(|at| at % count) {
            let address = &self.addresses[at];
            match self.try_one(address, request).await {
                Err(Error::Untrusted(cause)) => causes.push(format!("{address}: {cause}")),
                Err(Error::Unreachable(cause)) => {
                    causes.push(format!("{address}: {cause}"));
                    is_untrusted = false;
                }
                result => {
                    self.preferred.store(at, Relaxed);
                    return result;
                }
            }
        }
        Err(if is_untrusted { Error::Untrusted } else { Error::Unreachable }(causes.join("\n")))
    }

    async fn try_one<T: DeserializeOwned>(&self, address: &Url, request: &Request<'_>) -> Result<T, Error> {
        #[derive(Deserialize)]
        struct Failure {
            error: Rejection,
        }
        let Request { method, path, body, idempotency_key } = request;
        let mut http =
            self.client.request(method.clone(), format!("{address}v1{path}")).bearer_auth(&self.token);
        if let Some(body) = body {
            http = http.header(CONTENT_TYPE, "application/json").body(body.clone());
        }
        if let Some(key) = idempotency_key {
            http = http.header("idempotency-key", key);
        }
        let response = http.send().await.map_err(failed)?;
        let status = response.status();
        let text = outbound::response::text(response, RESPONSE_BYTES_MAX).await.map_err(failed)?;
        if status.is_success() {
            let parsed = serde_json::from_str(if text.is_empty() { "null" } else { &text });
            return parsed.map_err(|error| Error::Unreadable(format!("{method} {path}: {error}")));
        }
        let other = || format!("status {status}: {}", outbound::response::excerpt(&text));
        Err(match (serde_json::from_str(&text), status.is_server_error()) {
            (Ok(Failure { error }), true) => Error::Unreachable(error.message),
            (Ok(Failure { error }), false) => Error::Rejected(error),
            (Err(_), true) => Error::Unreachable(other()),
            (Err(_), false) => Error::Unreadable(format!("{address}: {}", other())),
        })
    }

    async fn pause(&self, duration: Duration) -> Result<(), Error> {
        self.stop.run_until_cancelled(tokio::time::sleep(duration)).await.ok_or(Error::Interrupted)
    }
}

fn client(ca_certificate: Option<&str>) -> Result<reqwest::Client, Diagnostic> {
    let broken = |error: &dyn std::error::Error| Diagnostic::new("cannot set up HTTPS", error);
    let mut builder = outbound::client(&outbound::Proxies::from_env()).map_err(|error| broken(&error))?;
    if let Some(pem) = ca_certificate {
        let mut roots = rustls::RootCertStore::empty();
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem.as_bytes()).map_while(Result::ok));
        if roots.is_empty() {
            return Err(Diagnostic::new(
                "invalid ca_certificate",
                "It must be the content of ca.pem, not its path.",
            ));
        }
        let tls = rustls::ClientConfig::builder_with_provider(outbound::crypto_provider());
        let tls = tls.with_safe_default_protocol_versions().map_err(|error| broken(&error))?;
        builder = builder.tls_backend_preconfigured(tls.with_root_certificates(roots).with_no_client_auth());
    }
    builder.connect_timeout(CONNECT_TIMEOUT).timeout(REQUEST_TIMEOUT).build().map_err(|error| broken(&error))
}

fn failed(error: reqwest::Error) -> Error {
    let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |error| error.source());
    let cause = causes.last().map(ToString::to_string).unwrap_or_default();
    // The error of rustls is inside nested I/O errors, which hide it from `source`.
    if cause.contains("invalid peer certificate") {
        Error::Untrusted(cause)
    } else {
        Error::Unreachable(cause)
    }
}

fn random_key() -> String {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).expect("TLS needs the system's random numbers too");
    data_encoding::HEXLOWER.encode(&bytes)
}

const TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The API's `Retry-After`.
const APPROVAL_INTERVAL: Duration = Duration::from_secs(2);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Reading a drain takes up to 12 s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// A page of versions with long lists of files.
const RESPONSE_BYTES_MAX: usize = 256 << 20;
