//! A certificate for HTTPS clients. Others renew it, such as certbot, so it follows its files.

use arc_swap::ArcSwap;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use time::OffsetDateTime;
use tracing::{info, warn};

#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("cannot read the PEM file {}", path.display())]
    Read { path: PathBuf, source: pem::Error },
    #[error("the key {} does not belong to the certificate {}", key.display(), certificate.display())]
    Mismatch { certificate: PathBuf, key: PathBuf, source: rustls::Error },
}

#[derive(Debug)]
pub struct PublicCertificate {
    certificate: PathBuf,
    key: PathBuf,
    shown: ArcSwap<CertifiedKey>,
}

impl PublicCertificate {
    pub fn load(certificate: &Path, key: &Path) -> Result<Arc<Self>, TlsError> {
        let shown = ArcSwap::from_pointee(read(certificate, key)?);
        Ok(Arc::new(Self { certificate: certificate.into(), key: key.into(), shown }))
    }

    pub fn ends(&self) -> OffsetDateTime {
        self.dates().1
    }

    fn dates(&self) -> (OffsetDateTime, OffsetDateTime) {
        let shown = self.shown.load();
        let dates = shown.cert.first().and_then(|first| crate::tls::validity(first).ok());
        dates.unwrap_or((OffsetDateTime::UNIX_EPOCH, OffsetDateTime::UNIX_EPOCH))
    }

    /// Shows new files to new connections, and warns before the certificate expires. Never returns.
    pub async fn follow_files(self: Arc<Self>) {
        let (mut failures, mut warned) = (0_u32, None::<Instant>);
        loop {
            let public = self.clone();
            match tokio::task::spawn_blocking(move || read(&public.certificate, &public.key)).await {
                Ok(Ok(new)) => {
                    failures = 0;
                    if new.cert != self.shown.load().cert {
                        self.shown.store(Arc::new(new));
                        info!(expires = %self.ends(), "new certificate for clients in use");
                    }
                }
                Ok(Err(error)) => {
                    failures = failures.wrapping_add(1);
                    // Not at the first: the two files are replaced one after the other.
                    if failures % FAILURES_PER_WARNING == 2 {
                        let error = &error as &dyn std::error::Error;
                        warn!(
                            error,
                            "cannot use the files of the certificate for clients; the previous one stays"
                        );
                    }
                }
                Err(_) => {}
            }
            let (begin, expires) = self.dates();
            let is_due = warned.is_none_or(|at| at.elapsed() > WARN_EVERY);
            if is_due && crate::ends_soon(begin, expires, OffsetDateTime::now_utc()) {
                warned = Some(Instant::now());
                warn!(%expires, file = %self.certificate.display(), "the certificate for clients expires soon; replace its files");
            }
            tokio::time::sleep(READ_EVERY).await;
        }
    }
}

impl ResolvesServerCert for PublicCertificate {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.shown.load_full())
    }
}

fn read(certificate: &Path, key: &Path) -> Result<CertifiedKey, TlsError> {
    let unreadable = |path: &Path| {
        let path = path.to_owned();
        move |source| TlsError::Read { path, source }
    };
    let chain: Vec<_> = CertificateDer::pem_file_iter(certificate)
        .and_then(Iterator::collect)
        .map_err(unreadable(certificate))?;
    let private = PrivateKeyDer::from_pem_file(key).map_err(unreadable(key))?;
    CertifiedKey::from_der(chain, private, &crate::tls::provider()).map_err(|source| TlsError::Mismatch {
        certificate: certificate.into(),
        key: key.into(),
        source,
    })
}

const READ_EVERY: Duration = Duration::from_secs(3);
/// An hour.
const FAILURES_PER_WARNING: u32 = 1_200;
const WARN_EVERY: Duration = Duration::from_secs(86_400);
