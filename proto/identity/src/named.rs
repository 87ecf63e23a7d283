//! Certificates for HTTPS clients that are part of the intent, and those that prove a name to an ACME CA.

use crate::tls::{new_key, provider, unix_ms};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use std::sync::Arc;
use types::intent::{Certificate, Proof};
use types::{DomainName, ServerKey, UnixMs};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

#[derive(Debug, thiserror::Error)]
pub enum BadCertificate {
    #[error("there is no certificate in PEM, or it is damaged")]
    Chain,
    #[error("there is no private key in PEM; an encrypted one must be decrypted first")]
    NoKey,
    #[error("the key does not belong to the first certificate")]
    OtherKey,
    #[error("the key must be RSA of 2048 bits or more, P-256, P-384 or Ed25519")]
    KindOfKey,
    #[error("the first certificate is not for a server")]
    NoServer,
    #[error("the certificate has no DNS name")]
    NoName,
    #[error("the certificate is not for {0}, but for {1}")]
    OtherName(DomainName, String),
    #[error("the certificate has expired")]
    Expired,
    #[error("the certificate is not valid yet")]
    Early,
}

/// The protocol of the challenge TLS-ALPN-01 (RFC 8737).
pub const ACME_ALPN: &[u8] = b"acme-tls/1";

/// Checks that edges can use a certificate now, for `name` if there is one. Both texts are in PEM, and may be the same.
pub fn inspect(
    chain: &str,
    key: &str,
    name: Option<DomainName>,
    now: UnixMs,
) -> Result<Certificate, BadCertificate> {
    let certificates = parse_chain(chain)?;
    let (_, leaf) = X509Certificate::from_der(&certificates[0]).map_err(|_| BadCertificate::Chain)?;
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|_| BadCertificate::NoKey)?;
    let alternatives = leaf.subject_alternative_name().map_err(|_| BadCertificate::Chain)?;
    let names =
        Vec::from_iter(alternatives.iter().flat_map(|it| &it.value.general_names).filter_map(|name| {
            let GeneralName::DNSName(name) = name else { return None };
            let is_name = name.trim_start_matches("*.").parse::<DomainName>().is_ok();
            is_name.then(|| name.to_ascii_lowercase())
        }));
    let usage = leaf.extended_key_usage().map_err(|_| BadCertificate::Chain)?;
    if usage.is_some_and(|it| !it.value.server_auth && !it.value.any) || leaf.is_ca() && names.is_empty() {
        return Err(BadCertificate::NoServer);
    }
    let first = names.first().and_then(|first| first.trim_start_matches("*.").parse().ok());
    let [begins_unix_ms, ends_unix_ms] =
        [leaf.validity().not_before, leaf.validity().not_after].map(|at| unix_ms(at.to_datetime()));
    let certificate = Certificate {
        name: name.clone().or(first).ok_or(BadCertificate::NoName)?,
        names,
        begins_unix_ms,
        ends_unix_ms,
        directory: None,
        // Encoded again, because the text may hold the key too.
        chain: certificates.iter().map(|der| pem(der)).collect(),
        private_key: ServerKey::from_bytes(key.secret_der()).map_err(|_| BadCertificate::NoKey)?,
    };
    certified(&certificate)?;
    match name {
        Some(name) if !certificate.covers(name.as_str()) => {
            Err(BadCertificate::OtherName(name, certificate.names.join(", ")))
        }
        _ if now >= ends_unix_ms => Err(BadCertificate::Expired),
        _ if now + EARLY_MAX < begins_unix_ms => Err(BadCertificate::Early),
        _ => Ok(certificate),
    }
}

pub fn certified(certificate: &Certificate) -> Result<Arc<CertifiedKey>, BadCertificate> {
    let key = certificate.private_key.reveal_bytes().and_then(|der| PrivateKeyDer::try_from(der).ok());
    CertifiedKey::from_der(parse_chain(&certificate.chain)?, key.ok_or(BadCertificate::NoKey)?, &provider())
        .map(Arc::new)
        .map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => BadCertificate::OtherKey,
            rustls::Error::InvalidCertificate(_) => BadCertificate::Chain,
            _ => BadCertificate::KindOfKey,
        })
}

/// What the CA must be shown for a proof.
pub fn challenge(proof: &Proof) -> Option<Arc<CertifiedKey>> {
    let digest: [u8; 32] =
        data_encoding::BASE64URL_NOPAD.decode(proof.digest.as_bytes()).ok()?.try_into().ok()?;
    let key = new_key().ok()?;
    let mut parameters = rcgen::CertificateParams::new([proof.name.to_string()]).ok()?;
    parameters.custom_extensions.push(rcgen::CustomExtension::new_acme_identifier(&digest));
    let certificate = parameters.self_signed(&key).ok()?.der().clone();
    let key =
        provider().key_provider.load_private_key(PrivateKeyDer::Pkcs8(key.serialize_der().into())).ok()?;
    // Not `from_der`, which rejects the critical extension.
    Some(Arc::new(CertifiedKey::new(vec![certificate], key)))
}

/// Never empty.
fn parse_chain(pem: &str) -> Result<Vec<CertificateDer<'static>>, BadCertificate> {
    let chain: Option<Vec<_>> = CertificateDer::pem_slice_iter(pem.as_bytes()).map(Result::ok).collect();
    chain.filter(|chain| !chain.is_empty()).ok_or(BadCertificate::Chain)
}

fn pem(der: &[u8]) -> String {
    let lines: String = der.chunks(48).map(|line| data_encoding::BASE64.encode(line) + "\n").collect();
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
}

/// The clock of a CA may be a little ahead.
const EARLY_MAX: std::time::Duration = std::time::Duration::from_secs(300);

#[cfg(test)]
mod tests {
    use super::*;

    /// Certificate and key, valid in 2030.
    fn pair(names: &[&str]) -> (String, String) {
        let mut parameters =
            rcgen::CertificateParams::new(Vec::from_iter(names.iter().map(ToString::to_string))).unwrap();
        (parameters.not_before, parameters.not_after) =
            (rcgen::date_time_ymd(2030, 1, 1), rcgen::date_time_ymd(2031, 1, 1));
        let key = rcgen::KeyPair::generate().unwrap();
        (parameters.self_signed(&key).unwrap().pem(), key.serialize_pem())
    }

    #[test]
    fn only_a_certificate_that_clients_would_accept_is_taken() {
        let at = |year| unix_ms(rcgen::date_time_ymd(year, 6, 1));
        let ((chain, key), (_, other_key)) = (pair(&["*.Example.com", "example.org"]), pair(&["a.b"]));
        let both = format!("{key}{chain}").replace('\n', "\r\n");
        let taken = inspect(&both, &both, None, at(2030)).unwrap();
        assert_eq!(
            (taken.name.as_str(), &taken.chain),
            ("example.com", &chain),
            "the key is not in the chain"
        );
        assert_eq!(
            ["eu.example.com", "example.com", "a.eu.example.com"].map(|it| taken.covers(it)),
            [true, false, false]
        );
        for (chain, key, name, year, words) in [
            (&chain, &key, "api.example.com", 2031, "has expired"),
            (&chain, &key, "api.example.com", 2029, "not valid yet"),
            (
                &chain,
                &key,
                "api.example.org",
                2030,
                "not for api.example.org, but for *.example.com, example.org",
            ),
            (&chain, &other_key, "", 2030, "does not belong"),
            (&chain, &chain, "", 2030, "no private key"),
            (&key, &key, "", 2030, "no certificate"),
            (&pair(&["10.0.0.1"]).0, &key, "", 2030, "no DNS name"),
        ] {
            let error = inspect(chain, key, name.parse().ok(), at(year)).unwrap_err().to_string();
            assert!(error.contains(words), "{words}: {error}");
        }
    }
}
