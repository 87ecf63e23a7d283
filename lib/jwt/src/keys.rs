//! The public keys of an issuer. A key decides its own algorithm, and no token can name further keys.

use crate::from_base64;
use crate::token::Token;
use ring::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey};
use serde_json::Value;

/// The usable keys of a JSON Web Key Set. There is at least one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeySet(Vec<Key>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadKeySet {
    #[error("is not a JSON object with a list `keys`")]
    Malformed,
    #[error("has no key for RS256 (2,048 bits or more), ES256 or EdDSA")]
    Empty,
    #[error("has more than {KEYS_MAX} keys")]
    TooMany,
    #[error("has a private key")]
    Private,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Key {
    id: Option<String>,
    public: Public,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Public {
    Rsa { n: Vec<u8>, e: Vec<u8> },
    P256(Vec<u8>),
    Ed25519(Vec<u8>),
}

impl KeySet {
    /// Keys for other algorithms and for encryption are left out.
    pub fn parse(json: &str) -> Result<Self, BadKeySet> {
        let set: Value = serde_json::from_str(json).map_err(|_| BadKeySet::Malformed)?;
        let listed = set["keys"].as_array().ok_or(BadKeySet::Malformed)?;
        if listed.iter().any(|key| !key["d"].is_null() || !key["k"].is_null()) {
            return Err(BadKeySet::Private);
        }
        match Vec::from_iter(listed.iter().filter_map(Key::from_json)) {
            keys if keys.is_empty() => Err(BadKeySet::Empty),
            keys if keys.len() > KEYS_MAX => Err(BadKeySet::TooMany),
            keys => Ok(Self(keys)),
        }
    }

    pub fn has_signed(&self, token: &Token<'_>) -> bool {
        let may_be_meant = |key: &&Key| key.id.is_none() || token.key_id.is_none() || key.id == token.key_id;
        self.0.iter().filter(may_be_meant).take(TRIED_MAX).any(|key| key.public.has_signed(token))
    }
}

impl Key {
    fn from_json(key: &Value) -> Option<Self> {
        // Some issuers publish standard Base64.
        let part = |name: &str| from_base64(&key[name].as_str()?.replace('+', "-").replace('/', "_"));
        let public = match (key["kty"].as_str()?, key["crv"].as_str()) {
            ("RSA", _) => {
                let (mut n, e) = (part("n")?, part("e")?);
                // Some providers write the modulus as a signed number.
                n.drain(..n.iter().take_while(|byte| **byte == 0).count());
                (256..=1024).contains(&n.len()).then_some(Public::Rsa { n, e })?
            }
            ("EC", Some("P-256") | None) => {
                Public::P256([vec![UNCOMPRESSED], part("x")?, part("y")?].concat())
            }
            ("OKP", Some("Ed25519")) => Public::Ed25519(part("x")?),
            _ => return None,
        };
        let is_for_signatures = key["use"].as_str().is_none_or(|it| it == "sig");
        let is_usable = is_for_signatures && key["alg"].as_str().is_none_or(|it| public.is_for(it));
        is_usable.then(|| Self { id: key["kid"].as_str().map(str::to_owned), public })
    }
}

impl Public {
    fn is_for(&self, algorithm: &str) -> bool {
        matches!(
            (self, algorithm),
            (Self::Rsa { .. }, "RS256") | (Self::P256(_), "ES256") | (Self::Ed25519(_), "EdDSA" | "Ed25519")
        )
    }

    fn has_signed(&self, token: &Token<'_>) -> bool {
        let (message, signed) = (token.signed.as_bytes(), &token.signature);
        let verify = || match self {
            Self::Rsa { n, e } => RsaPublicKeyComponents { n, e }.verify(
                &signature::RSA_PKCS1_2048_8192_SHA256,
                message,
                signed,
            ),
            Self::P256(point) => {
                UnparsedPublicKey::new(&signature::ECDSA_P256_SHA256_FIXED, point).verify(message, signed)
            }
            Self::Ed25519(point) => {
                UnparsedPublicKey::new(&signature::ED25519, point).verify(message, signed)
            }
        };
        self.is_for(&token.algorithm) && verify().is_ok()
    }
}

const UNCOMPRESSED: u8 = 4;
/// Entra ID has about ten.
const KEYS_MAX: usize = 256;
/// Anybody can send a token without `kid`, and each key costs up to 0.2 ms.
const TRIED_MAX: usize = 8;
