//! Gets a certificate: creates a new key and a request, and checks the certificate that comes back. The process that
//! asks renews its own certificate, or gets the first one of another process.

use crate::files::{BadPair, Identity};
use crate::name::Name;
use crate::tls::new_key;
use crate::trusted::{Chain, Trusted, unix_time};
use rcgen::{CertificateParams, KeyPair};
use rustls::pki_types::ServerName;
use std::sync::Arc;
use time::OffsetDateTime;

/// A new key without a certificate yet. It never leaves this host.
#[must_use = "a key is useless without its certificate"]
pub struct Renewal {
    key: KeyPair,
    request: String,
}

/// Why a renewal failed. The current identity stays in use.
#[derive(Debug, thiserror::Error)]
pub enum RenewalError {
    #[error("cannot create a key and a certificate request")]
    Request(#[source] rcgen::Error),
    #[error("the new certificate cannot be used")]
    Bad(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("the new certificate belongs to {found}")]
    OtherName { found: Name },
    #[error("peers would reject the new certificate")]
    Refused(#[source] rustls::Error),
}

impl Renewal {
    pub fn begin() -> Result<Self, RenewalError> {
        let key = new_key().map_err(RenewalError::Request)?;
        // The authority uses only the key of a request.
        let params = CertificateParams::default();
        let request = params.serialize_request(&key).and_then(|request| request.pem());
        Ok(Self { request: request.map_err(RenewalError::Request)?, key })
    }

    /// The certificate request in PEM.
    pub fn request(&self) -> &str {
        &self.request
    }

    /// The private key in PEM, for a certificate that is no identity.
    pub fn into_key(self) -> String {
        self.key.serialize_pem()
    }

    /// Checks the certificate (PEM) as every peer will, so that a bad one never replaces a good one.
    ///
    /// May be called again with a certificate from another voter.
    pub fn finish(
        &self,
        current: &Identity,
        certificate: &str,
        now: OffsetDateTime,
    ) -> Result<Identity, RenewalError> {
        self.finish_for(current.name(), &current.trusted, certificate, now)
    }

    /// The same for another process of this cluster, which will have this name.
    pub fn finish_for(
        &self,
        name: &Name,
        trusted: &Arc<Trusted>,
        certificate: &str,
        now: OffsetDateTime,
    ) -> Result<Identity, RenewalError> {
        let identity = Identity::from_pem(trusted.clone(), certificate.to_owned(), self.key.serialize_pem())
            .map_err(|bad: BadPair| RenewalError::Bad(bad.into()))?;
        if identity.name() != name {
            return Err(RenewalError::OtherName { found: identity.name().clone() });
        }
        identity.check_as_peer(now).map_err(RenewalError::Refused)?;
        Ok(identity)
    }
}

impl Identity {
    /// Checks that peers of this cluster would accept this identity, as a client and as a server.
    pub(crate) fn check_as_peer(&self, now: OffsetDateTime) -> Result<(), rustls::Error> {
        let (chain, now) = (Chain::parse(&self.shown.cert)?, unix_time(now));
        self.trusted.verify_client(&chain, now)?;
        let host_name = ServerName::try_from(self.name().host_name())
            .map_err(|error| rustls::Error::General(error.to_string()))?;
        self.trusted.verify_server(&chain, &host_name, now)
    }
}
