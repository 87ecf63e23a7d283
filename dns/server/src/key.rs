//! Signing keys.

use std::fmt;

use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair, Signature};

use crate::data::BadZone;

/// An ECDSA P-256 key that signs both the zone and its keys.
pub struct Key(EcdsaKeyPair);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadKey {
    #[error("cannot generate a key: the system's random number generator failed")]
    Generate,
    #[error("not an ECDSA P-256 key in PKCS#8 format")]
    Private,
}

impl Key {
    /// A new private key, in PKCS#8.
    pub fn generate() -> Result<Vec<u8>, BadKey> {
        let document = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &SystemRandom::new());
        Ok(document.map_err(|_| BadKey::Generate)?.as_ref().to_vec())
    }

    pub fn from_pkcs8(document: &[u8]) -> Result<Self, BadKey> {
        let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, document, &SystemRandom::new());
        pair.map(Self).map_err(|_| BadKey::Private)
    }

    /// As in the DNSKEY record: the two coordinates, without the byte that marks an uncompressed point.
    pub fn public_key(&self) -> &[u8] {
        &self.0.public_key().as_ref()[1..]
    }

    pub(crate) fn dnskey(&self) -> Vec<u8> {
        [&FLAGS.to_be_bytes(), &[PROTOCOL, ALGORITHM], self.public_key()].concat()
    }

    pub(crate) fn tag(&self) -> u16 {
        key_tag(&self.dnskey())
    }

    pub(crate) fn sign(&self, message: &[u8]) -> Result<Signature, BadZone> {
        self.0.sign(&SystemRandom::new(), message).map_err(|_| BadZone::Signing)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Key").field("tag", &self.tag()).finish_non_exhaustive()
    }
}

/// RFC 4034, appendix B.
fn key_tag(dnskey: &[u8]) -> u16 {
    let words = dnskey.as_chunks().0.iter().map(|word| u32::from(u16::from_be_bytes(*word)));
    let sum: u32 = words.sum();
    (sum + (sum >> 16)) as u16
}

/// How long resolvers may cache the keys of a zone.
pub const DNSKEY_TTL_SECONDS: u32 = 3600;
/// ECDSA P-256 with SHA-256 (RFC 6605).
pub(crate) const ALGORITHM: u8 = 13;
/// A zone key and a secure entry point.
const FLAGS: u16 = 257;
const PROTOCOL: u8 = 3;
