//! Converts issuers.

use super::{limits, limits_wire};
use crate::bad::{BadMessage, parse};
use crate::v1;
use types::intent::{Issuer, Rule};

impl From<&Issuer> for v1::Issuer {
    fn from(issuer: &Issuer) -> Self {
        let Issuer { name, url, audience, audience_claim, jwks_url, jwks, ca, rules } = issuer.clone();
        let rule = |Rule { claim, has, key, subject_limits }| v1::IssuerRule {
            claim,
            has,
            key: key.to_string(),
            subject_limits: limits_wire(&subject_limits),
        };
        Self {
            name: name.to_string(),
            url,
            audience,
            audience_claim,
            jwks_url,
            jwks,
            ca,
            rules: rules.into_iter().map(rule).collect(),
        }
    }
}

impl TryFrom<v1::Issuer> for Issuer {
    type Error = BadMessage;

    fn try_from(wire: v1::Issuer) -> Result<Self, BadMessage> {
        let v1::Issuer { name, url, audience, audience_claim, jwks_url, jwks, ca, rules } = wire;
        let rule = |v1::IssuerRule { claim, has, key, subject_limits }| {
            Ok(Rule { claim, has, key: parse("key", &key)?, subject_limits: limits(subject_limits) })
        };
        let rules = rules.into_iter().map(rule).collect::<Result<_, BadMessage>>()?;
        Ok(Self { name: parse("name", &name)?, url, audience, audience_claim, jwks_url, jwks, ca, rules })
    }
}
