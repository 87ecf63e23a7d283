//! Requests to the Compute Engine API. `object_store` finds the credentials, so no SDK is needed.

use crate::error::Error;
use crate::rest;
use http::Method;
use http::header::CONTENT_LENGTH;
use object_store::RetryConfig;
use object_store::gcp::GcpCredentialProvider;
use outbound::{Proxies, buckets};
use reqwest::{Client, Url};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::sync::Arc;
use types::intent::scaler::Gcp;

pub(crate) struct Api {
    client: Client,
    credentials: GcpCredentialProvider,
    region: Url,
    pub group: Url,
}

pub(crate) const CLOUD: &str = "Google Cloud";
pub(crate) const READ: &str = "compute.instanceGroupManagers.get";
pub(crate) const UPDATE: &str = "compute.instanceGroupManagers.update";
pub(crate) const READ_OPERATION: &str = "compute.regionOperations.get";

impl Api {
    pub fn from_env(settings: &Gcp) -> Result<Self, Error> {
        // The variable of gcloud.
        let default = "https://compute.googleapis.com/compute/v1/";
        let endpoint = rest::endpoint("CLOUDSDK_API_ENDPOINT_OVERRIDES_COMPUTE", default)?;
        // The credential chain is only available as part of a store, which is never used.
        let store = buckets::google("unused").map_err(no_credentials)?;
        let store = store.with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() });
        let credentials = Arc::clone(store.build().map_err(no_credentials)?.credentials());
        let region =
            rest::below(&endpoint, &["projects", &settings.project, "regions", &settings.region], &[]);
        let group = rest::below(&region, &["instanceGroupManagers", &settings.group], &[]);
        Ok(Self { client: rest::client(CLOUD, &Proxies::from_env())?, credentials, region, group })
    }

    /// `path` is below the group.
    pub async fn call<T: DeserializeOwned>(
        &self,
        permission: &'static str,
        method: Method,
        path: &[&str],
        query: &[(&str, &str)],
        body: Option<Value>,
    ) -> Result<T, Error> {
        self.send(permission, method, rest::below(&self.group, path, query), body).await
    }

    pub async fn operation<T: DeserializeOwned>(&self, name: &str) -> Result<T, Error> {
        self.send(READ_OPERATION, Method::GET, rest::below(&self.region, &["operations", name], &[]), None)
            .await
    }

    async fn send<T: DeserializeOwned>(
        &self,
        permission: &'static str,
        method: Method,
        url: Url,
        body: Option<Value>,
    ) -> Result<T, Error> {
        let credential = self.credentials.get_credential().await.map_err(no_credentials)?;
        // Google rejects a POST without a length, which would be left out for an empty body.
        let needs_length = method == Method::POST && body.is_none();
        let request = self.client.request(method, url).bearer_auth(&credential.bearer);
        let request = if needs_length { request.header(CONTENT_LENGTH, 0) } else { request };
        rest::send(CLOUD, permission, rest::with_body(request, body)).await
    }
}

fn no_credentials(error: object_store::Error) -> Error {
    Error::GoogleCredentials(buckets::cause(error))
}
