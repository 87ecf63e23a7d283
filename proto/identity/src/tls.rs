//! TLS configurations for an identity, and the name of a verified peer.

use crate::files::Identity;
use crate::live::Live;
use crate::name::{BadIdentityName, Name, Subject};
use crate::refusal::remember;
use crate::trusted::Chain;
use rcgen::KeyPair;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::crypto::{CryptoProvider, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{NoServerSessionStorage, ResolvesServerCert};
use rustls::{
    ClientConfig, DigitallySignedStruct, DistinguishedName, NamedGroup, PeerIncompatible, ServerConfig,
    SignatureScheme,
};
use std::fmt;
use std::sync::Arc;
use time::OffsetDateTime;
use types::UnixMs;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

/// Why a peer with a verified certificate has no name.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    #[error("the peer presented no certificate")]
    NoCertificate,
    #[error("the certificate is malformed")]
    Malformed,
    #[error("the certificate has no URI")]
    NoUri,
    #[error("the URI in the certificate is not a process name")]
    BadName(#[source] BadIdentityName),
}

/// The name in the first certificate of a chain that TLS has verified.
pub fn peer_name(certificates: &[CertificateDer<'_>]) -> Result<Name, PeerError> {
    Ok(subject(certificates.first().ok_or(PeerError::NoCertificate)?)?.name)
}

pub(crate) fn subject(certificate: &CertificateDer<'_>) -> Result<Subject, PeerError> {
    let (_, certificate) = X509Certificate::from_der(certificate).map_err(|_| PeerError::Malformed)?;
    let names =
        certificate.subject_alternative_name().map_err(|_| PeerError::Malformed)?.ok_or(PeerError::NoUri)?;
    let uri = names.value.general_names.iter().find_map(|name| match name {
        GeneralName::URI(uri) => Some(*uri),
        _ => None,
    });
    let name = uri.ok_or(PeerError::NoUri)?.parse().map_err(PeerError::BadName)?;
    let mut units = certificate.subject().iter_organizational_unit();
    let enrolled = units.find_map(|unit| unit.as_str().ok()?.strip_prefix(ENROLLED)?.parse().ok());
    Ok(Subject { name, enrolled: UnixMs(enrolled.unwrap_or(0)) })
}

/// The start and end of the validity of a certificate.
pub fn validity(certificate: &CertificateDer<'_>) -> Result<(OffsetDateTime, OffsetDateTime), PeerError> {
    let (_, certificate) = X509Certificate::from_der(certificate).map_err(|_| PeerError::Malformed)?;
    let validity = certificate.validity();
    Ok((validity.not_before.to_datetime(), validity.not_after.to_datetime()))
}

/// Whether a certificate is for this public key.
pub(crate) fn has_key(certificate: &CertificateDer<'_>, key: &[u8]) -> bool {
    let parsed = X509Certificate::from_der(certificate);
    parsed.is_ok_and(|(_, certificate)| *certificate.public_key().subject_public_key.data == *key)
}

impl Identity {
    pub fn certified_key(&self) -> Arc<rustls::sign::CertifiedKey> {
        self.shown.clone()
    }

    /// For servers: accepts HTTP/2 connections from processes of this cluster only.
    pub fn server_config(&self) -> Arc<ServerConfig> {
        Live::new(self.clone()).server_config()
    }

    /// For clients of HTTP/2 servers in this cluster; the caller provides the host name to verify.
    pub fn client_config(&self) -> Arc<ClientConfig> {
        Live::new(self.clone()).client_config()
    }
}

/// Decides about the certificate of a peer at each handshake. The peer's signature is checked in any case.
pub(crate) struct Verifier<F> {
    /// Gets the host name that was dialled if the peer is a server.
    pub(crate) verify: F,
    /// Whether a client may come without a certificate.
    pub(crate) is_optional: bool,
}

pub(crate) trait Verify:
    Fn(&Chain<'_>, Option<&ServerName<'_>>, UnixTime) -> Result<(), rustls::Error> + Send + Sync + 'static
{
}

impl<F> Verify for F where
    F: Fn(&Chain<'_>, Option<&ServerName<'_>>, UnixTime) -> Result<(), rustls::Error> + Send + Sync + 'static
{
}

pub(crate) fn server_config(
    clients: Verifier<impl Verify>,
    shown: Arc<dyn ResolvesServerCert>,
    protocol: &[u8],
) -> ServerConfig {
    let mut config = ServerConfig::builder_with_provider(without_p384(&provider()))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("ring supports TLS 1.3")
        .with_client_cert_verifier(Arc::new(clients))
        .with_cert_resolver(shown);
    config.alpn_protocols = vec![protocol.to_vec()];
    // A resumed session would accept a client by the certificate of its first handshake, which may have expired.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config
}

pub(crate) fn client_config(
    verify: impl Verify,
    shown: Option<Arc<dyn ResolvesClientCert>>,
    protocol: &[u8],
) -> ClientConfig {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("ring supports TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier { verify, is_optional: false }));
    let mut config = match shown {
        Some(shown) => builder.with_client_cert_resolver(shown),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![protocol.to_vec()];
    config.resumption = Resumption::disabled();
    config
}

/// The methods that both verifiers of rustls have.
macro_rules! signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            Err(PeerIncompatible::Tls12NotOffered.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            verify_tls13_signature(
                message,
                certificate,
                signature,
                &provider().signature_verification_algorithms,
            )
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            provider().signature_verification_algorithms.supported_schemes()
        }
    };
}

impl<F: Verify> ClientCertVerifier for Verifier<F> {
    fn verify_client_cert(
        &self,
        first: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        (self.verify)(&Chain { first, others }, None, now).inspect_err(|_| remember(first))?;
        Ok(ClientCertVerified::assertion())
    }

    fn client_auth_mandatory(&self) -> bool {
        !self.is_optional
    }

    /// Clients have only one certificate, so they need no hint.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    signatures!();
}

impl<F: Verify> ServerCertVerifier for Verifier<F> {
    fn verify_server_cert(
        &self,
        first: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        (self.verify)(&Chain { first, others }, Some(name), now)?;
        Ok(ServerCertVerified::assertion())
    }

    signatures!();
}

impl<F> fmt::Debug for Verifier<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Verifier")
    }
}

/// The algorithms of TLS.
#[expect(deprecated, reason = "pingora uses ring, and with a second provider rustls could not choose")]
pub fn provider() -> Arc<CryptoProvider> {
    let mut provider = rustls::crypto::ring::default_provider();
    // AES-128 is faster than AES-256, and is as strong as the keys of the handshake.
    provider.cipher_suites.sort_by_key(|it| it.suite() != rustls::CipherSuite::TLS13_AES_128_GCM_SHA256);
    // A client sends a key only for the first group.
    provider.kx_groups.sort_by_key(|group| group.name() == NamedGroup::secp384r1);
    Arc::new(provider)
}

/// The same algorithms for a server, without the key exchange on P-384.
///
/// In any order, a server of rustls chooses that group if the client knows it, as nearly all do. It is many times slower,
/// and costs a round trip, because clients send a key for another group.
pub fn without_p384(provider: &CryptoProvider) -> Arc<CryptoProvider> {
    let mut provider = provider.clone();
    provider.kx_groups.retain(|group| group.name() != NamedGroup::secp384r1);
    Arc::new(provider)
}

/// A private key for a certificate. It is on P-256, because rcgen's default, P-384, makes a handshake many times slower.
pub(crate) fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

pub fn unix_ms(at: OffsetDateTime) -> UnixMs {
    UnixMs(u64::try_from(at.unix_timestamp_nanos() / 1_000_000).unwrap_or(0))
}

/// In the organisational unit of a subject, before the time in milliseconds.
pub(crate) const ENROLLED: &str = "enrolled ";
