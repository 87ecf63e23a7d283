//! Which certificates a process accepts: those of its authorities, unless they were revoked.

use crate::tls::{provider, subject, validity};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{CertificateError, RootCertStore};
use sha2::{Digest as _, Sha256};
use std::sync::Arc;
use std::time::Duration;
use time::OffsetDateTime;
use types::access::{Digest, Trust};
use x509_parser::prelude::{FromDer, X509Certificate};

#[derive(Debug)]
pub struct Trusted {
    trust: Trust,
    /// Never empty. The first one signs.
    authorities: Vec<CertificateDer<'static>>,
    clients: Arc<dyn ClientCertVerifier>,
    servers: Arc<WebPkiServerVerifier>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the certificate of a CA is malformed")]
pub struct BadTrust;

impl Trusted {
    /// `authority`, in PEM, counts unless `trust` names others.
    pub fn new(authority: &str, trust: Trust) -> Result<Self, BadTrust> {
        Self::from_authority(
            CertificateDer::from_pem_slice(authority.as_bytes()).map_err(|_| BadTrust)?,
            trust,
        )
    }

    pub(crate) fn from_authority(authority: CertificateDer<'static>, trust: Trust) -> Result<Self, BadTrust> {
        let named = trust.authorities.iter().map(|pem| CertificateDer::from_pem_slice(pem.as_bytes()));
        let named = named.collect::<Result<Vec<_>, _>>().map_err(|_| BadTrust)?;
        let authorities = if named.is_empty() { vec![authority] } else { named };
        let mut roots = RootCertStore::empty();
        authorities.iter().try_for_each(|authority| roots.add(authority.clone())).map_err(|_| BadTrust)?;
        if authorities.iter().any(|authority| validity(authority).is_err()) {
            return Err(BadTrust);
        }
        let roots = Arc::new(roots);
        let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider()).build();
        let servers = WebPkiServerVerifier::builder_with_provider(roots, provider()).build();
        Ok(Self {
            trust,
            authorities,
            clients: clients.map_err(|_| BadTrust)?,
            servers: servers.map_err(|_| BadTrust)?,
        })
    }

    /// With all that `other` adds. `None` if that is nothing.
    pub(crate) fn merged(&self, other: &Trust) -> Result<Option<Self>, BadTrust> {
        let merged = self.trust.merged(other);
        (merged != self.trust).then(|| Self::from_authority(self.signer().clone(), merged)).transpose()
    }

    pub fn trust(&self) -> &Trust {
        &self.trust
    }

    pub fn authorities(&self) -> &[CertificateDer<'static>] {
        &self.authorities
    }

    pub(crate) fn signer(&self) -> &CertificateDer<'static> {
        &self.authorities[0]
    }

    /// The pins of all CAs. The CA that signs comes first.
    pub fn pins(&self) -> Vec<Digest> {
        self.authorities.iter().filter_map(pin).collect()
    }

    /// When the authority that signs expires.
    pub fn ends(&self) -> OffsetDateTime {
        validity(self.signer()).map_or(OffsetDateTime::UNIX_EPOCH, |(_, end)| end)
    }

    pub(crate) fn verify_client(&self, chain: &Chain<'_>, now: UnixTime) -> Result<(), rustls::Error> {
        self.clients.verify_client_cert(chain.first, chain.others, now)?;
        self.not_revoked(chain.first)
    }

    pub(crate) fn verify_server(
        &self,
        chain: &Chain<'_>,
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        self.servers.verify_server_cert(chain.first, chain.others, name, &[], now)?;
        self.not_revoked(chain.first)
    }

    /// Checks all but the dates, for certificates that have expired, and for hosts whose clock is wrong.
    pub(crate) fn verify_timeless(&self, chain: &Chain<'_>) -> Result<(), rustls::Error> {
        let (_, end) = validity(chain.first).map_err(|_| CertificateError::BadEncoding)?;
        self.verify_client(chain, unix_time(end))
    }

    /// The authority that has signed a certificate.
    pub(crate) fn issuer(&self, chain: &Chain<'_>) -> Option<&CertificateDer<'static>> {
        self.authorities.iter().find(|authority| {
            Self::from_authority((*authority).clone(), Trust::default())
                .is_ok_and(|one| one.verify_timeless(chain).is_ok())
        })
    }

    fn not_revoked(&self, certificate: &CertificateDer<'_>) -> Result<(), rustls::Error> {
        match subject(certificate) {
            Ok(subject) if self.trust.has_revoked(&subject.name.holder(), subject.enrolled) => {
                Err(CertificateError::Revoked.into())
            }
            _ => Ok(()),
        }
    }
}

/// A certificate, and those that lead to its authority.
pub(crate) struct Chain<'a> {
    pub(crate) first: &'a CertificateDer<'a>,
    pub(crate) others: &'a [CertificateDer<'a>],
}

impl<'a> Chain<'a> {
    pub(crate) fn parse(certificates: &'a [CertificateDer<'a>]) -> Result<Self, rustls::Error> {
        let (first, others) = certificates.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
        Ok(Self { first, others })
    }
}

/// SHA-256 of a certificate's public key, which stays the same when the certificate is renewed or saved again.
pub(crate) fn pin(certificate: &CertificateDer<'_>) -> Option<Digest> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    Some(Digest(Sha256::digest(parsed.public_key().raw).into()))
}

/// The same for a certificate in PEM.
pub fn pin_of(certificate: &str) -> Option<Digest> {
    pin(&CertificateDer::from_pem_slice(certificate.as_bytes()).ok()?)
}

pub(crate) fn unix_time(at: OffsetDateTime) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(u64::try_from(at.unix_timestamp()).unwrap_or(0)))
}
