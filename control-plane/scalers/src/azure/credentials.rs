//! Tokens for Azure Resource Manager, from the same variables as those for Blob Storage. The providers of `object_store`
//! cannot be used, since they only ask for tokens for Storage.

use super::api::CLOUD;
use crate::error::Error;
use crate::rest;
use http::header::CONTENT_TYPE;
use outbound::variable;
use reqwest::{Client, RequestBuilder, Url};
use serde::Deserialize;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub(super) struct Credentials {
    /// Where tokens come from.
    pub url: Url,
    pub proof: Proof,
    client_id: Option<String>,
    audience: String,
    last: Option<(String, Instant)>,
}

pub(super) enum Proof {
    /// The instance's managed identity.
    Instance,
    Secret(String),
    /// The path of a token that Kubernetes renews.
    TokenFile(String),
}

impl Credentials {
    pub fn from_env(audience: &Url) -> Result<Self, Error> {
        let own = variable("AZURE_FEDERATED_TOKEN_FILE").map(Proof::TokenFile);
        let (proof, url) = match own.or(variable("AZURE_CLIENT_SECRET").map(Proof::Secret)) {
            Some(proof) => {
                let authority = rest::endpoint("AZURE_AUTHORITY_HOST", "https://login.microsoftonline.com")?;
                let tenant = variable("AZURE_TENANT_ID");
                let tenant =
                    tenant.ok_or_else(|| failed(std::io::Error::other("AZURE_TENANT_ID is not set")))?;
                (proof, rest::below(&authority, &[&tenant, "oauth2", "v2.0", "token"], &[]))
            }
            None => (Proof::Instance, rest::endpoint("AZURE_MSI_ENDPOINT", METADATA)?),
        };
        let (client_id, audience) = (variable("AZURE_CLIENT_ID"), audience.to_string());
        Ok(Self { url, proof, client_id, audience, last: None })
    }

    pub async fn token(&mut self, client: &Client) -> Result<String, Error> {
        #[derive(Deserialize)]
        struct Granted {
            access_token: String,
        }
        if let Some((token, _)) = self.last.as_ref().filter(|(_, at)| at.elapsed() < REUSED_FOR) {
            return Ok(token.clone());
        }
        let request = self.request(client).await?;
        let granted: Granted = rest::send(CLOUD, "the request for a token", request).await.map_err(failed)?;
        Ok(self.last.insert((granted.access_token, Instant::now())).0.clone())
    }

    async fn request(&self, client: &Client) -> Result<RequestBuilder, Error> {
        let mut fields = Vec::from_iter(self.client_id.clone().map(|id| ("client_id", id)));
        match &self.proof {
            Proof::Instance => {
                let mut url = self.url.clone();
                let query = [("api-version", "2018-02-01"), ("resource", &self.audience)];
                url.query_pairs_mut().extend_pairs(query).extend_pairs(fields);
                return Ok(client.get(url).header("metadata", "true"));
            }
            Proof::Secret(secret) => fields.push(("client_secret", secret.clone())),
            Proof::TokenFile(path) => {
                let token = tokio::fs::read_to_string(path).await;
                let token =
                    token.map_err(|error| failed(std::io::Error::other(format!("{path}: {error}"))))?;
                let kind = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer".to_owned();
                fields
                    .extend([("client_assertion_type", kind), ("client_assertion", token.trim().to_owned())]);
            }
        }
        let scope = format!("{}.default", self.audience);
        fields.extend([("grant_type", "client_credentials".to_owned()), ("scope", scope)]);
        let form = serde_urlencoded::to_string(fields).expect("pairs of strings can be encoded");
        Ok(client.post(self.url.clone()).header(CONTENT_TYPE, "application/x-www-form-urlencoded").body(form))
    }
}

fn failed(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::AzureCredentials(Arc::new(error))
}

const METADATA: &str = "http://169.254.169.254/metadata/identity/oauth2/token";
/// The metadata service hands out a token that it has cached until five minutes before that expires.
const REUSED_FOR: Duration = Duration::from_secs(240);
