//! TLS for HTTPS clients.

use identity::public::{PublicCertificate, TlsError};
use pingora_core::listeners::tls::{Acceptor, TlsSettings};
use std::path::Path;
use std::sync::Arc;

/// Performs TLS handshakes with HTTPS clients.
#[derive(Clone)]
pub(crate) struct HttpsAcceptor(pub(super) Arc<Acceptor>, Arc<PublicCertificate>);

impl HttpsAcceptor {
    /// Offers HTTP/2 and HTTP/1.1 with one certificate.
    pub(crate) fn new(certificate: &Path, key: &Path) -> Result<Self, TlsError> {
        let public = PublicCertificate::load(certificate, key)?;
        // Pingora panics on bad certificate files. With a resolver, it does not read them itself.
        let mut settings = TlsSettings::intermediate("", "").expect("the two paths are only kept");
        settings.set_cert_resolver(public.clone());
        settings.enable_h2();
        Ok(Self(Arc::new(settings.build()), public))
    }

    pub(crate) fn certificate(&self) -> Arc<PublicCertificate> {
        self.1.clone()
    }
}
