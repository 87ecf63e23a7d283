//! Makes a signing key, and the DS record by which a parent zone vouches for it.

use hickory_proto::dnssec::crypto::EcdsaSigningKey;
use hickory_proto::dnssec::rdata::DS;
use hickory_proto::dnssec::{Algorithm, DigestType, DnsSecError, SigningKey};
use hickory_proto::rr::Name;

pub struct NewKey {
    /// The private key, in PKCS#8.
    pub document: Vec<u8>,
    pub tag: u16,
    /// `TAG 13 2 HEX`, the form that registrars ask for.
    pub ds: String,
}

impl NewKey {
    pub fn generate(domain: &str) -> Result<Self, DnsSecError> {
        let document = EcdsaSigningKey::generate_pkcs8(ALGORITHM)?;
        let public = EcdsaSigningKey::from_pkcs8(&document, ALGORITHM)?.to_public_key()?;
        let name = Name::from_labels(domain.split('.').map(str::as_bytes))?;
        let ds = DS::from_key(&public, &name, DigestType::SHA256)?;
        Ok(Self { document: document.secret_pkcs8_der().to_vec(), tag: ds.key_tag(), ds: ds.to_string() })
    }
}

/// The only one that name servers sign with.
const ALGORITHM: Algorithm = Algorithm::ECDSAP256SHA256;
