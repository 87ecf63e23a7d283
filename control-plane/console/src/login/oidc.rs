//! Talks to a provider of OpenID Connect: the authorization code flow with PKCE.
//!
//! The crate `openidconnect` would bring 51 others. Nothing is cached, since people sign in rarely, and cannot while
//! the provider is down anyway.

use super::claims::{self, Claims};
use super::id_token::{self, BadToken};
use configuration::console::{OidcFile, SECRET_VARIABLE, is_secure};
use data_encoding::BASE64URL_NOPAD;
use operator::moment;
use outbound::Proxies;
use outbound::response::{excerpt, text};
use reqwest::{Client, RequestBuilder, Url};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::time::Duration;

/// One attempt to sign in. The browser keeps it while it is at the provider.
#[derive(Serialize, Deserialize)]
pub(super) struct Flow {
    pub(super) state: String,
    nonce: String,
    verifier: String,
    redirect_uri: String,
}

pub(super) struct Provider<'a> {
    pub(super) settings: &'a OidcFile,
    client: Client,
    /// Its discovery document.
    about: Value,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ProviderError {
    #[error("cannot reach the identity provider: {0}")]
    Unreachable(String),
    #[error("the identity provider responded to the request for {what} with status {status}: {said}")]
    Rejected { what: &'static str, status: u16, said: String },
    #[error("the identity provider has sent no valid `{0}`")]
    Missing(&'static str),
    #[error("the identity provider calls itself {0:?}; `console.oidc.issuer` must be exactly that")]
    OtherIssuer(String),
    #[error("`console.oidc.issuer` must have the id of your tenant in place of `common` or `organizations`")]
    AnyTenant,
    #[error("the ID token was rejected: {0}")]
    Token(#[from] BadToken),
}

impl Flow {
    pub(super) fn new(redirect_uri: String) -> Self {
        Self { state: super::random(), nonce: super::random(), verifier: super::random(), redirect_uri }
    }
}

impl<'a> Provider<'a> {
    pub(super) async fn discover(settings: &'a OidcFile) -> Result<Self, ProviderError> {
        let client = outbound::client(&Proxies::from_env()).map_err(unreachable)?;
        let client = client.timeout(CALL_MAX).build().map_err(unreachable)?;
        let url = format!("{}/.well-known/openid-configuration", settings.issuer.trim_end_matches('/'));
        let about = call("its configuration", client.get(url)).await?;
        match about["issuer"].as_str().ok_or(ProviderError::Missing("issuer"))? {
            issuer if issuer == settings.issuer => Ok(Self { settings, client, about }),
            other if other.contains("{tenantid}") => Err(ProviderError::AnyTenant),
            other => Err(ProviderError::OtherIssuer(excerpt(other))),
        }
    }

    /// Where the person signs in.
    pub(super) fn login_page(&self, flow: &Flow) -> Result<Url, ProviderError> {
        let challenge = ring::digest::digest(&ring::digest::SHA256, flow.verifier.as_bytes());
        let mut url = self.url("authorization_endpoint")?;
        url.query_pairs_mut().extend_pairs([
            ("response_type", "code"),
            ("client_id", &self.settings.client_id),
            ("redirect_uri", &flow.redirect_uri),
            ("scope", format!("openid {}", self.settings.scopes.join(" ")).trim_end()),
            ("state", &flow.state),
            ("nonce", &flow.nonce),
            ("code_challenge", &BASE64URL_NOPAD.encode(challenge.as_ref())),
            ("code_challenge_method", "S256"),
        ]);
        Ok(url)
    }

    /// What the provider says about the person who has come back with this code.
    pub(super) async fn claims(&self, flow: &Flow, code: &str) -> Result<Claims, ProviderError> {
        let tokens = call("tokens", self.token_request(flow, code)?).await?;
        let token = tokens["id_token"].as_str().ok_or(ProviderError::Missing("id_token"))?;
        let keys = call("its keys", self.client.get(self.url("jwks_uri")?)).await?;
        let keys = keys["keys"].as_array().ok_or(ProviderError::Missing("keys"))?;
        let signed = id_token::verify(token, keys, self.settings, &flow.nonce, moment::now())?;
        let (false, Ok(url), Some(access)) = (
            claims::are_complete(&signed, self.settings),
            self.url("userinfo_endpoint"),
            tokens["access_token"].as_str(),
        ) else {
            return Ok(signed);
        };
        match call("the user's claims", self.client.get(url).bearer_auth(access)).await {
            Ok(more) => Ok(claims::with_user_info(signed, more)),
            // Entra ID has this endpoint on another host, which a firewall may not allow.
            Err(_) if claims::person(&signed, self.settings, moment::now()).is_ok() => Ok(signed),
            Err(error) => Err(error),
        }
    }

    fn token_request(&self, flow: &Flow, code: &str) -> Result<RequestBuilder, ProviderError> {
        let id = &self.settings.client_id;
        let mut form = form_urlencoded::Serializer::new(String::new());
        form.extend_pairs([
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", &flow.redirect_uri),
            ("code_verifier", &flow.verifier),
        ]);
        let mut request = self.client.post(self.url("token_endpoint")?);
        let methods = self.about["token_endpoint_auth_methods_supported"].as_array();
        match outbound::variable(SECRET_VARIABLE) {
            Some(secret) if methods.is_none_or(|all| all.iter().any(|it| it == "client_secret_basic")) => {
                let encoded =
                    |text: &str| String::from_iter(form_urlencoded::byte_serialize(text.as_bytes()));
                request = request.basic_auth(encoded(id), Some(encoded(&secret)));
            }
            secret => {
                form.append_pair("client_id", id)
                    .extend_pairs(secret.map(|secret| ("client_secret", secret)));
            }
        }
        Ok(request.header("content-type", "application/x-www-form-urlencoded").body(form.finish()))
    }

    fn url(&self, name: &'static str) -> Result<Url, ProviderError> {
        self.about[name]
            .as_str()
            .and_then(|url| url.parse().ok())
            .filter(is_secure)
            .ok_or(ProviderError::Missing(name))
    }
}

async fn call(what: &'static str, request: RequestBuilder) -> Result<Value, ProviderError> {
    let response = request.header("accept", "application/json").send().await.map_err(unreachable)?;
    let status = response.status().as_u16();
    let body = text(response, RESPONSE_BYTES_MAX).await.map_err(unreachable)?;
    let body: Value = serde_json::from_str(&body).unwrap_or_default();
    // Anybody can see this, so it is only the code of the error.
    let said = excerpt(body["error"].as_str().unwrap_or("no reason"));
    (status == 200).then_some(body).ok_or(ProviderError::Rejected { what, status, said })
}

fn unreachable(error: impl std::error::Error) -> ProviderError {
    ProviderError::Unreachable(types::error::chain(&error))
}

const CALL_MAX: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: usize = 1 << 20;
