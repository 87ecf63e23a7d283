//! TLS that accepts any certificate, as the health checks of load balancers do.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use std::sync::{Arc, LazyLock, OnceLock};

/// Accepts any certificate, and keeps the first.
#[derive(Debug, Default)]
pub struct Witness(OnceLock<Shown>);

/// The certificate that a server has shown.
#[derive(Debug)]
pub struct Shown {
    pub der: Vec<u8>,
    /// Whether it is for the name that was asked for. `None` if it cannot be read.
    pub fits_name: Option<bool>,
}

impl Witness {
    /// `None` before a handshake.
    pub fn shown(&self) -> Option<&Shown> {
        self.0.get()
    }

    pub(crate) fn config(self: Arc<Self>) -> Arc<ClientConfig> {
        static CONFIG: LazyLock<ClientConfig> =
            LazyLock::new(|| crate::trust::config(RootCertStore::empty()));
        let mut config = CONFIG.clone();
        config.dangerous().set_certificate_verifier(self);
        // A resumed session would not show that the server can complete a handshake with a new client.
        config.resumption = Resumption::disabled();
        Arc::new(config)
    }
}

type Signed = Result<HandshakeSignatureValid, Error>;

impl ServerCertVerifier for Witness {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let fits_name =
            ParsedCertificate::try_from(leaf).ok().map(|it| verify_server_name(&it, name).is_ok());
        self.0.get_or_init(|| Shown { der: leaf.to_vec(), fits_name });
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(&self, _: &[u8], _: &CertificateDer<'_>, _: &DigitallySignedStruct) -> Signed {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(&self, _: &[u8], _: &CertificateDer<'_>, _: &DigitallySignedStruct) -> Signed {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        crate::crypto_provider().signature_verification_algorithms.supported_schemes()
    }
}
