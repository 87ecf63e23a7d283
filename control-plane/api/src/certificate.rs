//! The certificate of the admin API, if the operator brings none: from the cluster's CA, for the voter's addresses.

use super::CurrentAuthority;
use identity::{Authority, CERTIFICATE_LIFE, Live};
use parking_lot::Mutex;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use std::fmt;
use std::sync::Arc;
use time::OffsetDateTime;
use tracing::warn;

/// Issues one at the first handshake, again each day, and after the CA was rotated. It is never stored.
pub(super) struct ClusterCertificate {
    pub(super) names: Vec<String>,
    pub(super) authority: CurrentAuthority,
    pub(super) identity: Arc<Live>,
    pub(super) issued: Mutex<Option<Issued>>,
}

pub(super) struct Issued {
    by: Arc<Authority>,
    at: OffsetDateTime,
    certificate: Arc<CertifiedKey>,
}

impl ResolvesServerCert for ClusterCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        // Without the CA's key, this voter has only the certificate for its internal name.
        let Some(by) = self.authority.borrow().clone() else {
            return Some(self.identity.current().certified_key());
        };
        let (mut issued, at) = (self.issued.lock(), OffsetDateTime::now_utc());
        // One from before the clock was set back is not valid yet.
        let is_current = |it: &Issued| Arc::ptr_eq(&it.by, &by) && it.at.date() == at.date() && it.at <= at;
        if !issued.as_ref().is_some_and(is_current) {
            match by.issue_in_memory(&self.names, CERTIFICATE_LIFE, at) {
                Ok(certificate) => *issued = Some(Issued { by, at, certificate: Arc::new(certificate) }),
                Err(error) => warn!(
                    error = &error as &dyn std::error::Error,
                    "cannot issue a certificate for the admin API"
                ),
            }
        }
        issued.as_ref().map(|it| it.certificate.clone())
    }
}

impl fmt::Debug for ClusterCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ClusterCertificate").field(&self.names).finish()
    }
}
