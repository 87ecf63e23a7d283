//! The certificate that this edge shows to agents, and the authorities by which it verifies theirs.
//!
//! After a renewal, new connections use the new certificate and a new pool. Streams on old connections continue, and
//! old connections are closed when they have been idle for long enough.

use arc_swap::ArcSwap;
use identity::{Identity, Live};
use pingora_core::upstreams::peer::HttpPeer;
use pingora_core::utils::tls::{CertKey, WrappedX509, parse_x509};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::ParsedCertificate;
use std::sync::Arc;

pub(super) struct Credential {
    identity: Arc<Live>,
    prepared: ArcSwap<Prepared>,
}

/// An identity in the form that pingora needs.
struct Prepared {
    of: Arc<Identity>,
    certificate: Arc<CertKey>,
    /// `None` while `ca.pem` counts, which the connector has read.
    authorities: Option<Arc<[WrappedX509]>>,
    /// Separates the pools, even if an authority issues two certificates with the same serial number.
    generation: u64,
}

impl Credential {
    pub(super) fn new(identity: Arc<Live>) -> Self {
        let prepared = ArcSwap::from_pointee(Prepared::new(identity.current(), 0));
        Self { identity, prepared }
    }

    pub(super) fn show(&self, peer: &mut HttpPeer) {
        let current = self.identity.current();
        let mut prepared = self.prepared.load_full();
        if !Arc::ptr_eq(&prepared.of, &current) {
            // Several requests may do this at the same time, with the same result.
            prepared = Arc::new(Prepared::new(current, prepared.generation + 1));
            self.prepared.store(prepared.clone());
        }
        peer.client_cert_key = Some(prepared.certificate.clone());
        peer.options.ca.clone_from(&prepared.authorities);
        peer.group_key = prepared.generation;
    }
}

impl Prepared {
    fn new(identity: Arc<Identity>, generation: u64) -> Self {
        let certificates = CertificateDer::pem_slice_iter(identity.certificate_pem().as_bytes()).flatten();
        // Pingora panics on certificates that it cannot parse. The first was parsed when the identity was loaded.
        let chain = certificates.filter(|der| ParsedCertificate::try_from(der).is_ok());
        let chain: Vec<_> = chain.map(|der| der.to_vec()).collect();
        let key = PrivateKeyDer::from_pem_slice(identity.key_pem().as_bytes());
        let key = key.expect("the same key was read when the identity was made");
        let certificate = Arc::new(CertKey::new(chain, key.secret_der().to_vec()));
        let trusted = identity.trusted();
        // These were parsed when they became trusted.
        let parsed = trusted.authorities().iter().map(|der| WrappedX509::new(der.to_vec(), parse_x509));
        let authorities = (!trusted.trust().authorities.is_empty()).then(|| parsed.collect());
        Self { of: identity, certificate, authorities, generation }
    }
}
