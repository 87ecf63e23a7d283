//! The public keys of one issuer. They are fetched at the start, every hour and when a token needs a new one, and the last good ones are
//! kept on disk, so that an edge can start while the issuer is down.

use crate::base::clock::Clock;
use crate::base::metrics::Metrics;
use crate::base::refusal::Refusal;
use arc_swap::ArcSwapOption;
use jwt::{BadToken, KeySet, Token};
use outbound::oidc::{self, OidcError};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;
use tokio::sync::{Mutex, OwnedMutexGuard};
use types::intent::Issuer;
use types::{Monotonic, UnixMs};

/// What the keys of all issuers share.
pub(super) struct Fetcher {
    directory: PathBuf,
    metrics: Arc<Metrics>,
    /// Raised after each change of an issuer or of its keys.
    pub(super) epoch: AtomicU64,
}

pub(super) struct Keys {
    /// Only the fields that say where the keys are count.
    issuer: Issuer,
    fetcher: Arc<Fetcher>,
    current: ArcSwapOption<Fetched>,
    /// Why the last fetch has failed.
    pub(super) failure: ArcSwapOption<String>,
    /// Locked during a fetch.
    fetches: Arc<Mutex<Fetches>>,
    /// When the newest issuer that has these keys was created, in Unix milliseconds.
    newest_issuer: AtomicU64,
}

struct Fetched {
    set: KeySet,
    at: UnixMs,
}

#[derive(Default)]
struct Fetches {
    /// When a token last caused one.
    asked: Option<Monotonic>,
    succeeded: Option<Monotonic>,
    /// What `newest_issuer` was when the latest began.
    for_issuer: u64,
}

#[derive(Serialize, Deserialize)]
struct File {
    fetched_unix_ms: UnixMs,
    jwks: String,
}

impl Fetcher {
    pub(super) fn new(directory: PathBuf, metrics: Arc<Metrics>) -> Self {
        Self { directory, metrics, epoch: AtomicU64::new(0) }
    }
}

impl Keys {
    pub(super) fn open(issuer: &Issuer, fetcher: Arc<Fetcher>) -> Self {
        let issuer = Issuer { rules: Vec::new(), ..issuer.clone() };
        let keys = Self {
            issuer,
            fetcher,
            current: ArcSwapOption::empty(),
            failure: ArcSwapOption::empty(),
            fetches: Arc::default(),
            newest_issuer: AtomicU64::new(0),
        };
        let file = match keys.issuer.jwks.clone() {
            Some(jwks) => Some(File { fetched_unix_ms: UnixMs(u64::MAX), jwks }),
            None if daemon::sabotage::is_off("saved-keys") => None,
            None => std::fs::read(keys.path()).ok().and_then(|json| serde_json::from_slice(&json).ok()),
        };
        let fetched = file.and_then(|file| {
            Some(Fetched { set: KeySet::parse(&file.jwks).ok()?, at: file.fetched_unix_ms })
        });
        keys.current.store(fetched.map(Arc::new));
        keys
    }

    pub(super) fn are_of(&self, issuer: &Issuer) -> bool {
        let own = &self.issuer;
        own.url == issuer.url
            && own.jwks_url == issuer.jwks_url
            && own.jwks == issuer.jwks
            && own.ca == issuer.ca
    }

    /// Makes a fetch due if an issuer with these keys is new. The edge may have missed the removal of an earlier one, or
    /// may have kept the keys for another issuer with the same URL.
    pub(super) fn note_issuer(&self, created: UnixMs) {
        self.newest_issuer.fetch_max(created.0, SeqCst);
    }

    /// An operator who removes an issuer and adds it again expects its keys to be fetched.
    pub(super) fn forget(&self) {
        let _ = std::fs::remove_file(self.path());
    }

    fn valid(&self, clock: Clock) -> Option<Arc<Fetched>> {
        self.current.load_full().filter(|keys| keys.age(clock) < KEPT_MAX)
    }

    pub(super) fn are_missing(&self, clock: Clock) -> bool {
        self.valid(clock).is_none()
    }

    /// Unlike [`Self::check`], it fetches nothing.
    pub(super) fn have_signed(&self, token: &Token<'_>, clock: Clock) -> bool {
        self.valid(clock).is_some_and(|keys| keys.set.has_signed(token))
    }

    /// Checks the signature. If no key has made it, the issuer may have a new one.
    pub(super) async fn check(self: &Arc<Self>, token: &Token<'_>, clock: Clock) -> Result<(), Refusal> {
        let mut tried: Option<Arc<Fetched>> = None;
        let mut is_signed = || {
            let is_new = |keys: &Arc<Fetched>| tried.as_ref().is_none_or(|tried| tried.set != keys.set);
            let keys = self.valid(clock).filter(is_new);
            keys.is_some_and(|keys| tried.insert(keys).set.has_signed(token))
        };
        if is_signed() {
            return Ok(());
        }
        if self.issuer.jwks.is_some() {
            return Err(BadToken::Signature.into());
        }
        let mut fetches = self.fetches.clone().lock_owned().await;
        if is_signed() {
            return Ok(());
        }
        let since = fetches.asked.map_or(ASKED_EVERY, |asked| clock.now().since(asked));
        if since < ASKED_EVERY {
            let retry_after = ASKED_EVERY - since;
            return Err(if self.failure.load().is_some() {
                Refusal::IssuerUnavailable
            } else {
                Refusal::UnknownSigner { retry_after }
            });
        }
        fetches.asked = Some(clock.now());
        // In a task of its own, so that a client cannot use the fetch up by leaving.
        match tokio::spawn(self.clone().fetch(fetches, clock)).await {
            // A CDN may have sent an old key set, so a later try can still succeed.
            Ok(true) => is_signed().then_some(()).ok_or(Refusal::UnknownSigner { retry_after: ASKED_EVERY }),
            Ok(false) | Err(_) => Err(Refusal::IssuerUnavailable),
        }
    }

    pub(super) fn fetch_if_due(self: &Arc<Self>, clock: Clock) {
        let Ok(fetches) = self.fetches.clone().try_lock_owned() else { return };
        // Keys from the disk count as old, since one may have been withdrawn while the edge was down.
        let is_old = fetches.succeeded.is_none_or(|at| clock.now().since(at) >= FETCHED_EVERY);
        let has_new_issuer = fetches.for_issuer < self.newest_issuer.load(SeqCst);
        if self.issuer.jwks.is_none() && (is_old || has_new_issuer || self.failure.load().is_some()) {
            tokio::spawn(self.clone().fetch(fetches, clock));
        }
    }

    /// Returns whether it has succeeded.
    async fn fetch(self: Arc<Self>, mut fetches: OwnedMutexGuard<Fetches>, clock: Clock) -> bool {
        fetches.for_issuer = self.newest_issuer.load(SeqCst);
        let issuer = &self.issuer.name;
        let fetched = self.download().await;
        let had_failed =
            self.failure.swap(fetched.as_ref().err().map(|error| Arc::new(error.to_string()))).is_some();
        let outcome = if fetched.is_ok() { "fetched" } else { "failed" };
        self.fetcher.metrics.issuer_fetches.with_label_values(&[issuer.as_str(), outcome]).inc();
        let (set, jwks) = match fetched {
            Ok(fetched) => fetched,
            Err(_) if had_failed => return false,
            Err(error) => {
                tracing::warn!(%issuer, %error, "cannot fetch the keys of an issuer; the last ones stay valid for up to 7 days");
                return false;
            }
        };
        fetches.succeeded = Some(clock.now());
        let (at, is_same) = (clock.wall(), self.current.load().as_ref().is_some_and(|keys| keys.set == set));
        self.current.store(Some(Arc::new(Fetched { set, at })));
        self.fetcher.epoch.fetch_add(u64::from(!is_same), SeqCst);
        if had_failed || !is_same {
            tracing::info!(%issuer, "fetched the keys of an issuer");
        }
        let keys = self.clone();
        if let Ok(Err(error)) =
            tokio::task::spawn_blocking(move || keys.save(&File { fetched_unix_ms: at, jwks })).await
        {
            tracing::warn!(%issuer, %error, "cannot save the keys of an issuer");
        }
        true
    }

    async fn download(&self) -> Result<(KeySet, String), OidcError> {
        let ca = self.issuer.ca.clone();
        let client = tokio::task::spawn_blocking(move || oidc::client(ca.as_deref())).await;
        oidc::keys_of(&client.map_err(|error| OidcError::Unreachable(error.to_string()))??, &self.issuer)
            .await
    }

    fn save(&self, file: &File) -> std::io::Result<()> {
        std::fs::create_dir_all(&self.fetcher.directory)?;
        disk::write_atomically(&self.path(), serde_json::to_vec(file)?, disk::Readers::Owner)
    }

    fn path(&self) -> PathBuf {
        let Issuer { url, jwks_url, ca, .. } = &self.issuer;
        let source =
            format!("{url} {}{}", jwks_url.as_deref().unwrap_or_default(), ca.as_deref().unwrap_or_default());
        self.fetcher.directory.join(format!("{}.json", &blake3::hash(source.as_bytes()).to_hex()[..32]))
    }
}

impl Fetched {
    fn age(&self, clock: Clock) -> Duration {
        Duration::from_millis(clock.wall().0.saturating_sub(self.at.0))
    }
}

/// Issuers publish a key hours or days before they sign with it.
const FETCHED_EVERY: Duration = Duration::from_secs(3600);
/// Anybody can send a token with an unknown key.
const ASKED_EVERY: Duration = Duration::from_secs(30);
const KEPT_MAX: Duration = Duration::from_secs(7 * 24 * 3600);
