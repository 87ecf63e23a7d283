//! The one secret of a cluster, and the keys and tokens that follow from it.
//!
//! Each is the HMAC-SHA-256 of its purpose, so it tells nothing about the others, and an apply that is repeated gets the
//! same ones. Running clusters depend on these bytes: they never change.

use super::openpgp;
use crate::protocol::{self, Diagnostic, Value};
use crate::provider::Provider;
use identity::trusted::pin_of;
use p256::elliptic_curve::sec1::ToSec1Point;
use rcgen::{BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, KeyPair, KeyUsagePurpose};
use ring::hmac;
use std::str::FromStr;
use time::{Duration, OffsetDateTime};
use types::access::{self, Bearer, Digest};

#[derive(Clone)]
pub struct Secret(hmac::Key);

impl FromStr for Secret {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.chars().count() < CHARACTERS_MIN {
            return Err(format!("must be a random string of at least {CHARACTERS_MIN} characters"));
        }
        Ok(Self(hmac::Key::new(hmac::HMAC_SHA256, text.as_bytes())))
    }
}

impl Secret {
    /// The provider's secret. `None` while it is unknown.
    pub(super) fn from_provider(provider: &Provider) -> protocol::Result<Option<Self>> {
        let advice = "Set `secret` in the provider block, or RHUMB_CLUSTER_SECRET.";
        match &provider.settings.secret {
            None if !provider.settings.is_pending => {
                Err(Diagnostic::new("the provider has no secret", advice))
            }
            secret => Ok(secret.clone()),
        }
    }

    /// The same, unless the attribute is set.
    pub(super) fn given(config: &Value, name: &str, provider: &Provider) -> protocol::Result<Option<Self>> {
        if config[name].is_null() {
            Self::from_provider(provider)
        } else {
            super::parsed(config, name, str::parse)
        }
    }

    /// For an apply.
    pub(super) fn known(secret: Option<Self>) -> protocol::Result<Self> {
        let advice = "Use `depends_on`, so that this is applied after what stores the secret.";
        secret.ok_or_else(|| Diagnostic::new("the secret is not known yet", advice))
    }

    /// The token `terraform`, which the founding creates.
    pub fn api_token(&self) -> Bearer {
        let name = "terraform".parse().expect("it is a name");
        Bearer { name, secret: access::Secret(self.bytes("api-token")) }
    }

    /// A certificate of the CA, in PEM. All have the same name and key, so a client may trust any of them.
    pub fn certificate(&self, now: OffsetDateTime) -> String {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, "rhumb");
        (params.not_before, params.not_after) = (now - super::CLOCK_SKEW, now + AUTHORITY_LIFE);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.use_authority_key_identifier_extension = true;
        params.self_signed(&self.authority_key()).expect("the parameters are valid").pem()
    }

    /// Whether the certificate has the key of [`Self::authority_key`].
    pub(super) fn owns(&self, certificate: &str) -> bool {
        pin_of(certificate) == pin_of(&self.certificate(OffsetDateTime::now_utc()))
    }

    pub(super) fn authority_key(&self) -> KeyPair {
        // One in four billion numbers is too large for the curve.
        let candidate = |attempt| self.bytes::<32>(&format!("authority {attempt}"));
        let key = (0_u32..).find_map(|attempt| p256::SecretKey::from_slice(&candidate(attempt)).ok());
        let key = key.expect("the attempts do not end");
        let public = key.public_key().to_sec1_point(false);
        let pkcs8 = [BEFORE_PRIVATE_KEY, &key.to_bytes(), BEFORE_PUBLIC_KEY, public.as_bytes()].concat();
        KeyPair::try_from(pkcs8).expect("it is a key of P-256")
    }

    pub(super) fn package_key(&self) -> openpgp::Key {
        openpgp::Key::new(self.bytes("packages"))
    }

    pub(super) fn api_token_salt(&self) -> Digest {
        Digest(self.bytes("api-token-salt"))
    }

    /// `holder` tells the token from all others.
    pub(super) fn join_token(&self, holder: &str) -> access::Secret {
        access::Secret(self.bytes(&format!("join-token {holder}")))
    }

    /// Up to 32 bytes.
    fn bytes<const N: usize>(&self, purpose: &str) -> [u8; N] {
        let tag = hmac::sign(&self.0, format!("rhumb/1 {purpose}").as_bytes());
        std::array::from_fn(|at| tag.as_ref()[at])
    }
}

const CHARACTERS_MIN: usize = 32;
/// As that of every other CA of a cluster.
const AUTHORITY_LIFE: Duration = Duration::days(3650);
/// The constant parts of a key of P-256 in PKCS #8 (RFC 5958, RFC 5915).
const BEFORE_PRIVATE_KEY: &[u8] = b"\x30\x81\x87\x02\x01\x00\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\
    \x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07\x04\x6d\x30\x6b\x02\x01\x01\x04\x20";
const BEFORE_PUBLIC_KEY: &[u8] = b"\xa1\x44\x03\x42\x00";

#[cfg(test)]
mod tests {
    use super::super::holder::Holder;
    use super::*;
    use data_encoding::HEXLOWER;
    use serde_json::json;

    const SECRET: &str = "0123456789abcdef0123456789abcdef";

    /// All but the OpenPGP key were computed with Python's `hmac` and OpenSSL.
    #[test]
    fn what_follows_from_a_secret_never_changes() {
        let secret: Secret = SECRET.parse().unwrap();
        assert_eq!(secret.api_token().reveal(), "rha1_terraform_bd55rpurfupe7i64zbay2a3tf4");
        let pin = pin_of(&secret.certificate(OffsetDateTime::UNIX_EPOCH)).unwrap();
        assert_eq!(pin.to_string(), "6006336127baa272b0757cf011c72c2c7c8c8e6f72a18331752e2772131efe44");
        let token = |holder: serde_json::Value| {
            HEXLOWER.encode(&Holder::read(&holder.into()).unwrap().unwrap().token(&secret).0)
        };
        let voter = json!({"region": "eu", "zone": "a", "roles": ["edge", "control-plane"], "host": "eu1"});
        assert_eq!(token(voter), "f84866d39f257ee7a1689b10e999d94d");
        let group = json!({"region": "us", "zone": "b", "roles": ["region-agent", "dns"], "serial": 2});
        assert_eq!(token(group), "fa31f993da374f09aec0877df1f87e71");
        assert_eq!(Digest::from_content(secret.package_key().public().as_bytes()).short(), "e9bb5553fedc");
    }

    #[test]
    fn a_short_secret_is_rejected() {
        assert!(SECRET[1..].parse::<Secret>().is_err());
    }
}
