//! `[console]` in the configuration of a voter.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use types::field_order;
use url::Url;

/// `[console]`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("order" = field_order::<Self>()))]
pub struct ConsoleFile {
    /// Where browsers reach `api.listen`, if not at this voter's address: through a load balancer, for example.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// Base URL at which the console tries models. Set it if the certificates of edges are not for their addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// Let people sign in with OpenID Connect. The client's secret, if it has one, is RHUMB_OIDC_CLIENT_SECRET in the
    /// environment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oidc: Option<OidcFile>,
}

/// `[console.oidc]`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("order" = field_order::<Self>()))]
pub struct OidcFile {
    /// Exactly as the provider writes it into its tokens.
    pub issuer: String,
    /// The id of a client with the redirect URI /console/login/callback, below the console's URL.
    pub client_id: String,
    /// Who may read: `group:NAME`, or `email:ADDRESS` if the provider has verified it.
    #[serde(default)]
    pub viewers: Vec<String>,
    /// Who may also drain, abort rollouts and revoke keys.
    #[serde(default)]
    pub operators: Vec<String>,
    /// Requested besides `openid`. Okta and Dex tell groups only with the scope `groups`, which Entra ID and Google reject.
    #[serde(default = "scopes")]
    pub scopes: Vec<String>,
    /// The claim that lists a person's groups.
    #[serde(default = "groups_claim")]
    pub groups_claim: String,
    // Only read to be rejected: the error for an unknown field would print it.
    #[serde(default, skip_serializing)]
    #[schemars(skip)]
    client_secret: Option<String>,
}

impl ConsoleFile {
    pub fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let mut check = |field: &str, url: Option<&String>, is_valid: fn(&Url) -> bool, expected: &str| {
            let is_plain =
                |url: &Url| url.query().is_none() && url.fragment().is_none() && url.username().is_empty();
            if url.is_some_and(|url| !url.parse().is_ok_and(|url| is_plain(&url) && is_valid(&url))) {
                problems.push(format!("console.{field}: must be a URL such as {expected}"));
            }
        };
        let is_origin = |url: &Url| url.scheme() == "https" && url.path() == "/";
        check(
            "url",
            self.url.as_ref(),
            is_origin,
            "https://rhumb.example.net:7000, with https and without a path",
        );
        let is_http =
            |url: &Url| matches!(url.scheme(), "http" | "https") && !url.path().contains("/completions");
        check("endpoint", self.endpoint.as_ref(), is_http, "https://api.example.net/v1");
        check(
            "oidc.issuer",
            self.oidc.as_ref().map(|it| &it.issuer),
            jwt::is_secure,
            "https://login.example.net, with https",
        );
        let Some(OidcFile { client_id, viewers, operators, scopes, groups_claim, client_secret, .. }) =
            &self.oidc
        else {
            return problems;
        };
        let words = [("client_id", client_id), ("groups_claim", groups_claim)].into_iter();
        for (field, word) in words.chain(scopes.iter().map(|scope| ("scopes", scope))) {
            if word.is_empty() || word.contains(' ') {
                problems.push(format!("console.oidc.{field}: {word:?} must be one word"));
            }
        }
        if client_secret.is_some() {
            problems.push(format!(
                "console.oidc.client_secret: remove it, and set {SECRET_VARIABLE} in the environment"
            ));
        }
        if viewers.is_empty() && operators.is_empty() {
            problems.push("console.oidc: nobody could sign in; list `viewers` or `operators`".to_owned());
        }
        for (field, who) in
            viewers.iter().map(|it| ("viewers", it)).chain(operators.iter().map(|it| ("operators", it)))
        {
            let is_group = who.strip_prefix("group:").is_some_and(|name| !name.is_empty());
            if !is_group && !who.strip_prefix("email:").is_some_and(|address| address.contains('@')) {
                problems.push(format!("console.oidc.{field}: {who:?} must be group:NAME or email:ADDRESS"));
            }
        }
        problems
    }
}

pub fn is_loopback(host: &str) -> bool {
    host == "localhost"
        || host.trim_matches(['[', ']']).parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

fn scopes() -> Vec<String> {
    vec!["email".to_owned(), "profile".to_owned()]
}

fn groups_claim() -> String {
    "groups".to_owned()
}

pub const SECRET_VARIABLE: &str = "RHUMB_OIDC_CLIENT_SECRET";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_mistakes_are_named_and_no_secret() {
        let oidc = serde_json::json!({
            "issuer": "http://id.example", "client_id": "", "scopes": ["a b"], "client_secret": "canary",
            "viewers": ["email:nope", "email:a@b"], "operators": ["sre", "group:sre"],
        });
        let file = serde_json::json!({ "url": "http://a", "endpoint": "https://a/v1/chat/completions", "oidc": oidc });
        let problems = serde_json::from_value::<ConsoleFile>(file).unwrap().problems();
        let fields = problems.iter().map(|it| it.split(':').next().unwrap().rsplit('.').next().unwrap());
        assert_eq!(
            Vec::from_iter(fields).join(" "),
            "url endpoint issuer client_id scopes client_secret viewers operators"
        );
        assert!(!problems.concat().contains("canary"));
    }
}
