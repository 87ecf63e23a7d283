//! Talks to a provider of OpenID Connect: the authorization code flow with PKCE.
//!
//! The crate `openidconnect` would bring 51 others. Nothing is cached, since people sign in rarely, and cannot while
//! the provider is down anyway.

use super::claims::{self, Claims};
use super::id_token;
use configuration::console::{OidcFile, SECRET_VARIABLE};
use data_encoding::BASE64URL_NOPAD;
use jwt::BadToken;
use operator::moment;
use outbound::oidc::{self, Discovery, OidcError, call};
use reqwest::{Client, RequestBuilder, Url};
use serde::{Deserialize, Serialize};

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
    about: Discovery,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ProviderError {
    #[error(transparent)]
    Oidc(#[from] OidcError),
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
        let client = oidc::client(None)?;
        Ok(Self { about: Discovery::fetch(&client, &settings.issuer).await?, settings, client })
    }

    /// Where the person signs in.
    pub(super) fn login_page(&self, flow: &Flow) -> Result<Url, ProviderError> {
        let challenge = ring::digest::digest(&ring::digest::SHA256, flow.verifier.as_bytes());
        let mut url = self.about.url("authorization_endpoint")?;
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
        let token = tokens["id_token"].as_str().ok_or(OidcError::Missing("id_token"))?;
        let (keys, _) = oidc::keys_at(&self.client, self.about.url("jwks_uri")?).await?;
        let signed = id_token::verify(token, &keys, self.settings, &flow.nonce, moment::now())?;
        let (false, Ok(url), Some(access)) = (
            claims::are_complete(&signed, self.settings),
            self.about.url("userinfo_endpoint"),
            tokens["access_token"].as_str(),
        ) else {
            return Ok(signed);
        };
        match call("the user's claims", self.client.get(url).bearer_auth(access)).await {
            Ok(more) => Ok(claims::with_user_info(signed, more)),
            // Entra ID has this endpoint on another host, which a firewall may not allow.
            Err(_) if claims::person(&signed, self.settings, moment::now()).is_ok() => Ok(signed),
            Err(error) => Err(error.into()),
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
        let mut request = self.client.post(self.about.url("token_endpoint")?);
        let methods = self.about.0["token_endpoint_auth_methods_supported"].as_array();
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
}
