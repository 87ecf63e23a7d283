//! A token and its claims. None of them can be believed before a key set has signed it.

use crate::from_base64;
use serde::de::{Deserialize, Deserializer, Error, MapAccess, Visitor};
use serde_json::{Map, Value};
use types::intent::{Issuer, Rule};
use types::{SubjectId, UnixMs};

pub type Claims = Map<String, Value>;

/// It has no `Debug`, so that it stays out of logs.
pub struct Token<'a> {
    pub claims: Claims,
    pub(crate) algorithm: String,
    pub(crate) key_id: Option<String>,
    pub(crate) signed: &'a str,
    pub(crate) signature: Vec<u8>,
}

/// Whom a token must be for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Audience<'a> {
    /// The claim that names it.
    pub claim: &'a str,
    pub name: &'a str,
}

/// What the claims of a token say, if they are in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Valid {
    pub subject: SubjectId,
    /// When it is no longer accepted.
    pub ends: UnixMs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadToken {
    #[error("it is not a signed JSON Web Token of at most 16 KiB")]
    Malformed,
    #[error("its algorithm is not RS256, ES256 or EdDSA")]
    Algorithm,
    #[error("its header has `crit`, and no extension is supported")]
    Critical,
    #[error("no key of its issuer has signed it")]
    Signature,
    #[error("its claim `{0}` is missing or not the expected one")]
    Claim(&'static str),
    #[error("the claim that has its audience is missing or not the expected one")]
    OtherAudience,
    #[error("it has expired")]
    Expired,
    #[error("it is not valid yet; check the clocks")]
    Early,
}

impl<'a> Audience<'a> {
    /// In the usual claim.
    pub fn new(name: &'a str) -> Self {
        Self { claim: AUDIENCE_CLAIM, name }
    }
}

impl<'a> From<&'a Issuer> for Audience<'a> {
    fn from(issuer: &'a Issuer) -> Self {
        Self { claim: issuer.audience_claim.as_deref().unwrap_or(AUDIENCE_CLAIM), name: &issuer.audience }
    }
}

impl<'a> Token<'a> {
    /// Whether the text is meant as a token, rather than as an API key.
    pub fn is_meant(text: &str) -> bool {
        text.matches('.').count() == 2
    }

    pub fn parse(text: &'a str) -> Result<Self, BadToken> {
        let parts = || {
            let (signed, signature) = text.rsplit_once('.').filter(|_| text.len() <= BYTES_MAX)?;
            let (header, claims) = signed.split_once('.')?;
            let object = |part| serde_json::from_slice(&from_base64(part)?).ok().map(|Unique(object)| object);
            Some((signed, object(header)?, object(claims)?, from_base64(signature)?))
        };
        let (signed, header, claims, signature) = parts().ok_or(BadToken::Malformed)?;
        if header.contains_key("crit") {
            return Err(BadToken::Critical);
        }
        let field = |name| header.get(name).and_then(Value::as_str).map(str::to_owned);
        let algorithm =
            field("alg").filter(|it| ["RS256", "ES256", "EdDSA", "Ed25519"].contains(&it.as_str()));
        Ok(Self {
            claims,
            algorithm: algorithm.ok_or(BadToken::Algorithm)?,
            key_id: field("kid"),
            signed,
            signature,
        })
    }

    /// Null if it is missing.
    pub fn claim(&self, name: &str) -> &Value {
        self.claims.get(name).unwrap_or(&Value::Null)
    }

    pub fn is_from(&self, issuer: &str) -> bool {
        self.claim("iss") == issuer || issuer == GOOGLE.0 && self.claim("iss") == GOOGLE.1
    }

    pub fn is_for(&self, audience: Audience<'_>) -> bool {
        texts(self.claim(audience.claim)).contains(&audience.name)
    }

    /// Checks everything but the signature.
    pub fn check(&self, issuer: &str, audience: Audience<'_>, now: UnixMs) -> Result<Valid, BadToken> {
        self.is_from(issuer).then_some(()).ok_or(BadToken::Claim("iss"))?;
        if !self.is_for(audience) {
            let is_usual = audience.claim == AUDIENCE_CLAIM;
            return Err(if is_usual { BadToken::Claim(AUDIENCE_CLAIM) } else { BadToken::OtherAudience });
        }
        let subject = self.claim("sub").as_str().filter(|it| !it.is_empty()).ok_or(BadToken::Claim("sub"))?;
        let time = |name, skew: f64| {
            let seconds = self.claim(name).as_f64().ok_or(BadToken::Claim(name))?;
            Ok(UnixMs(((seconds + skew) * 1e3) as u64))
        };
        let ends = time("exp", SKEW_SECONDS)?;
        if ends <= now {
            return Err(BadToken::Expired);
        }
        if self.claims.contains_key("nbf") && now < time("nbf", -SKEW_SECONDS)? {
            return Err(BadToken::Early);
        }
        Ok(Valid { subject: subject_id(issuer, subject), ends })
    }

    pub fn first_rule<'r>(&self, rules: &'r [Rule]) -> Option<&'r Rule> {
        rules.iter().find(|rule| self.matches(rule))
    }

    fn matches(&self, Rule { claim, has, .. }: &Rule) -> bool {
        let is_equal = |value: &Value| match value {
            // RFC 8693 separates scopes by spaces.
            Value::String(text) if claim == "scope" || claim == "scp" => text.split(' ').any(|it| it == has),
            Value::String(text) => text == has,
            Value::Bool(_) | Value::Number(_) => has.parse().is_ok_and(|has: Value| has == *value),
            _ => false,
        };
        // At some issuers, people can enter any address.
        let is_unverified = self.claim("email_verified") == false || self.claim("email_verified") == "false";
        !(claim == "email" && is_unverified)
            && nested(&self.claims, claim).is_some_and(|value| items(value).iter().any(is_equal))
    }
}

/// The hash that stands for the `sub` of the issuer with this URL.
pub fn subject_id(issuer: &str, sub: &str) -> SubjectId {
    let digest = ring::digest::digest(&ring::digest::SHA256, format!("{issuer} {sub}").as_bytes());
    SubjectId(std::array::from_fn(|at| digest.as_ref()[at]))
}

/// The texts of a claim that is one, or a list.
pub fn texts(claim: &Value) -> Vec<&str> {
    items(claim).iter().filter_map(Value::as_str).collect()
}

fn items(claim: &Value) -> &[Value] {
    claim.as_array().map_or(std::slice::from_ref(claim), Vec::as_slice)
}

/// Names may have dots themselves, as in `kubernetes.io.namespace`.
fn nested<'a>(claims: &'a Claims, path: &str) -> Option<&'a Value> {
    let within = |(dot, _)| nested(claims.get(&path[..dot])?.as_object()?, &path[dot + 1..]);
    claims.get(path).or_else(|| path.match_indices('.').find_map(within))
}

/// An object without duplicate names, of which issuer and verifier could read different ones.
struct Unique(Claims);

impl<'de> Deserialize<'de> for Unique {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Claims::new()))
    }
}

impl<'de> Visitor<'de> for Unique {
    type Value = Self;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut fields: A) -> Result<Self, A::Error> {
        while let Some((name, value)) = fields.next_entry()? {
            if self.0.insert(name, value).is_some() {
                return Err(A::Error::custom("a duplicate name"));
            }
        }
        Ok(self)
    }
}

/// Where RFC 7519 has the audience.
pub const AUDIENCE_CLAIM: &str = "aud";
/// Google documents both spellings for its tokens.
const GOOGLE: (&str, &str) = ("https://accounts.google.com", "accounts.google.com");
const SKEW_SECONDS: f64 = 60.0;
/// Entra ID puts up to 200 groups into a token, which take 10 KiB.
const BYTES_MAX: usize = 16 << 10;
