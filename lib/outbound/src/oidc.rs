//! Finds the endpoints and the public keys of a provider of OpenID Connect.

use crate::Trust;
use crate::response::{excerpt, text};
use jwt::{BadKeySet, KeySet};
use reqwest::{Client, RequestBuilder, Url};
use serde_json::Value;
use std::time::Duration;
use types::intent::Issuer;

/// The discovery document of a provider.
pub struct Discovery(pub Value);

#[derive(Debug, thiserror::Error)]
pub enum OidcError {
    #[error("cannot reach the identity provider: {0}")]
    Unreachable(String),
    #[error("the identity provider responded to the request for {what} with status {status}: {said}")]
    Rejected { what: &'static str, status: u16, said: String },
    #[error("the identity provider has sent more than 1 MiB for {0}")]
    TooLarge(&'static str),
    #[error("the identity provider has sent no valid `{0}`")]
    Missing(&'static str),
    #[error("the identity provider calls itself {0:?}; the issuer must be exactly that")]
    OtherIssuer(String),
    #[error("the issuer must have the id of your tenant in place of `common` or `organizations`")]
    AnyTenant,
    #[error("the key set of the identity provider {0}")]
    Keys(BadKeySet),
}

impl Discovery {
    pub async fn fetch(client: &Client, issuer: &str) -> Result<Self, OidcError> {
        let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
        let about = call("its configuration", client.get(url)).await?;
        match about["issuer"].as_str().ok_or(OidcError::Missing("issuer"))? {
            own if own == issuer => Ok(Self(about)),
            other if other.contains("{tenantid}") => Err(OidcError::AnyTenant),
            other => Err(OidcError::OtherIssuer(excerpt(other))),
        }
    }

    pub fn url(&self, name: &'static str) -> Result<Url, OidcError> {
        self.0[name].as_str().and_then(jwt::secure_url).ok_or(OidcError::Missing(name))
    }
}

/// Trusts the provider's own `ca` too, which is PEM. It reads the system's CAs, which takes some milliseconds.
pub fn client(ca: Option<&str>) -> Result<Client, OidcError> {
    let mut builder = crate::client(&crate::Proxies::from_env()).map_err(unreachable)?;
    if let Some(ca) = ca {
        builder = builder.tls_backend_preconfigured(Trust::SystemAndPem(ca).load().map_err(unreachable)?);
    }
    builder.timeout(CALL_MAX).build().map_err(unreachable)
}

/// Returns the keys, and their JSON.
pub async fn keys_at(client: &Client, url: Url) -> Result<(KeySet, String), OidcError> {
    // Kubernetes offers its keys only with the type of RFC 7517.
    let request = client.get(url).header("accept", "application/jwk-set+json, application/json");
    let json = send("its keys", request).await?.to_string();
    Ok((KeySet::parse(&json).map_err(OidcError::Keys)?, json))
}

/// The same for an issuer whose keys are not in its resource.
pub async fn keys_of(client: &Client, issuer: &Issuer) -> Result<(KeySet, String), OidcError> {
    let url = match &issuer.jwks_url {
        Some(url) => jwt::secure_url(url).ok_or(OidcError::Missing("jwks_url"))?,
        None => Discovery::fetch(client, &issuer.url).await?.url("jwks_uri")?,
    };
    keys_at(client, url).await
}

pub async fn call(what: &'static str, request: RequestBuilder) -> Result<Value, OidcError> {
    send(what, request.header("accept", "application/json")).await
}

async fn send(what: &'static str, request: RequestBuilder) -> Result<Value, OidcError> {
    let response = request.send().await.map_err(unreachable)?;
    let status = response.status().as_u16();
    let body = text(response, RESPONSE_BYTES_MAX + 1).await.map_err(unreachable)?;
    if body.len() > RESPONSE_BYTES_MAX {
        return Err(OidcError::TooLarge(what));
    }
    let body: Value = serde_json::from_str(body.trim_start_matches('\u{feff}')).unwrap_or_default();
    // Anybody can see this, so it is only the code of the error.
    let said = excerpt(body["error"].as_str().unwrap_or("no reason"));
    (status == 200).then_some(body).ok_or(OidcError::Rejected { what, status, said })
}

fn unreachable(error: impl std::error::Error) -> OidcError {
    OidcError::Unreachable(types::error::chain(&error))
}

const CALL_MAX: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: usize = 1 << 20;
