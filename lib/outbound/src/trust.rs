//! Loads the CAs that verify servers.

use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::{self, PemObject};
use rustls::{ClientConfig, NamedGroup, RootCertStore};
use std::path::{Path, PathBuf};
use std::sync::Arc;

#[derive(Debug, Clone, Copy)]
pub enum Trust<'a> {
    /// The CAs in `SSL_CERT_FILE` and `SSL_CERT_DIR` if either is set, otherwise those of the host.
    System,
    /// The same, if there are any, and those of a PEM file.
    SystemAnd(&'a Path),
    /// The same with a PEM text.
    SystemAndPem(&'a str),
    Only(&'a Path),
}

#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    #[error("cannot read certificates from {}", .0.display())]
    Read(PathBuf, #[source] pem::Error),
    #[error("{} contains no valid certificate", .0.display())]
    Empty(PathBuf),
    #[error("the PEM text is damaged or contains no valid certificate")]
    Pem,
    #[error("found no CA certificates; install them on this host, or check SSL_CERT_FILE and SSL_CERT_DIR")]
    NoSystemCas(#[source] Option<rustls_native_certs::Error>),
}

impl Trust<'_> {
    /// Blocks for milliseconds to read the system's CAs, so call it only for a server that speaks TLS.
    pub fn load(self) -> Result<ClientConfig, TrustError> {
        let mut roots = RootCertStore::empty();
        if let Self::SystemAnd(path) | Self::Only(path) = self {
            let read = CertificateDer::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
            // Some bundles contain a certificate that no library accepts; the others still count.
            roots.add_parsable_certificates(read.map_err(|error| TrustError::Read(path.into(), error))?);
            if roots.is_empty() {
                return Err(TrustError::Empty(path.into()));
            }
        }
        if let Self::SystemAndPem(text) = self {
            let read = CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>();
            roots.add_parsable_certificates(read.map_err(|_| TrustError::Pem)?);
            if roots.is_empty() {
                return Err(TrustError::Pem);
            }
        }
        if let Self::System | Self::SystemAnd(_) | Self::SystemAndPem(_) = self {
            let found = rustls_native_certs::load_native_certs();
            roots.add_parsable_certificates(found.certs);
            if roots.is_empty() {
                return Err(TrustError::NoSystemCas(found.errors.into_iter().next()));
            }
            if let Some(error) = found.errors.first() {
                tracing::warn!(%error, "cannot read some of the system's CAs");
            }
        }
        Ok(config(roots))
    }
}

/// The algorithms of TLS.
#[expect(deprecated, reason = "pingora uses ring, and with a second provider rustls could not choose")]
pub fn crypto_provider() -> Arc<CryptoProvider> {
    let mut provider = rustls::crypto::ring::default_provider();
    // A client sends a key only for the first group. P-384 is many times slower, and few servers prefer it.
    provider.kx_groups.sort_by_key(|group| group.name() == NamedGroup::secp384r1);
    Arc::new(provider)
}

pub(crate) fn config(roots: RootCertStore) -> ClientConfig {
    ClientConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .with_root_certificates(roots)
        .with_no_client_auth()
}
