//! Issuers: the identity providers whose tokens edges accept in place of API keys.

use super::limits::Limits;
use crate::id::KeyId;
use crate::name::IssuerName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An identity provider whose JSON Web Tokens edges accept in place of API keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Issuer {
    pub name: IssuerName,
    /// Exactly the `iss` of its tokens. Edges find its public keys there, by OpenID Connect discovery.
    pub url: String,
    /// What the `aud` of a token must be or contain.
    pub audience: String,
    /// The claim that has the audience in place of `aud`, such as `client_id` for Amazon Cognito.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audience_claim: Option<String>,
    /// Where its public keys are, if it has no discovery.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub jwks_url: Option<String>,
    /// Its public keys as a JSON Web Key Set, if edges cannot fetch them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub jwks: Option<String>,
    /// A CA in PEM that edges trust when they fetch its keys, besides those of their system.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<String>,
    /// The first one that matches applies. A token that matches none is rejected.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rules: Vec<Rule>,
}

/// Lets the tokens with a certain claim stand for an API key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "IssuerRule")]
pub struct Rule {
    /// A name such as `groups`, or a path such as `realm_access.roles`.
    pub claim: String,
    /// What the claim must be or contain.
    pub has: String,
    /// The key whose tenant, models, limits and networks apply.
    pub key: KeyId,
    /// Further limits for each `sub`. Every edge counts them separately, so there can be no budget.
    #[serde(default, skip_serializing_if = "Limits::is_empty")]
    pub subject_limits: Limits,
}

/// What tells one [`Rule`] from all others. The orders of jobs store it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleName {
    pub issuer: IssuerName,
    pub claim: String,
    pub has: String,
}
