//! Connects `object_store` through [`client`](crate::client), so that it uses the same proxies and CAs.

use crate::{Cloud, Proxies};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::client::{HttpClient, HttpConnector};
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::{BackoffConfig, ClientOptions, Error, ObjectStore, Result, RetryConfig};
use std::sync::Arc;
use std::time::Duration;

/// One client for the store and for its credentials.
#[derive(Debug)]
pub(crate) struct Connector(HttpClient);

/// With the settings and credentials of the environment, or else as the instance. Does not connect yet.
/// `location` replaces the region of AWS or the account of Azure that the environment names.
pub fn open(cloud: Cloud, bucket: &str, location: Option<&str>) -> Result<Arc<dyn ObjectStore>> {
    Ok(match cloud {
        Cloud::Aws => Arc::new(
            location.into_iter().fold(s3(bucket)?, AmazonS3Builder::with_region).with_retry(RETRY).build()?,
        ),
        Cloud::Google => Arc::new(google(bucket)?.with_retry(RETRY).build()?),
        Cloud::Azure => {
            let azure = MicrosoftAzureBuilder::from_env().with_container_name(bucket);
            let azure = location.into_iter().fold(azure, MicrosoftAzureBuilder::with_account);
            if azure.get_config_value(&AzureConfigKey::AccountName).is_none()
                && azure.get_config_value(&AzureConfigKey::UseEmulator).is_none_or(|it| it == "false")
            {
                return Err(Error::Generic {
                    store: "Azure",
                    source: "AZURE_STORAGE_ACCOUNT_NAME is not set".into(),
                });
            }
            let connector = Connector::new("Azure", azure.get_config_value(&AzureConfigKey::MsiEndpoint))?;
            Arc::new(azure.with_retry(RETRY).with_http_connector(connector).build()?)
        }
    })
}

/// The same for a caller that deletes many objects with each request, and copes if that fails. `None` for Google's cloud.
pub fn open_for_bulk_deletes(
    cloud: Cloud,
    bucket: &str,
    location: Option<&str>,
) -> Result<Option<Arc<dyn ObjectStore>>> {
    Ok(match cloud {
        Cloud::Aws => {
            let s3 = location.into_iter().fold(s3(bucket)?, AmazonS3Builder::with_region);
            Some(Arc::new(s3.with_disable_bulk_delete(false).with_retry(RETRY).build()?))
        }
        Cloud::Google => None,
        Cloud::Azure => Some(open(cloud, bucket, location)?),
    })
}

/// With the settings and credentials of the environment.
pub fn s3(bucket: &str) -> Result<AmazonS3Builder> {
    // Some stores lack DeleteObjects.
    let s3 = AmazonS3Builder::from_env().with_bucket_name(bucket).with_disable_bulk_delete(true);
    let in_headers = [AmazonS3ConfigKey::AccessKeyId, AmazonS3ConfigKey::Token];
    if !in_headers.iter().filter_map(|key| s3.get_config_value(key)).all(|text| can_be_signed(&text)) {
        return Err(Error::Generic { store: "S3", source: MALFORMED_CREDENTIALS.into() });
    }
    let connector = Connector::through("S3", &proxies(&s3))?;
    crate::aws_profile::with_profile(s3.with_http_connector(connector))
}

/// With the settings and credentials of the environment.
pub fn google(bucket: &str) -> Result<GoogleCloudStorageBuilder> {
    let metadata = crate::variable("GCE_METADATA_HOST");
    let metadata = format!("http://{}", metadata.as_deref().unwrap_or("metadata.google.internal"));
    // Otherwise even one deletion is a batch of the JSON API. Some stores lack that, and its parts are not retried.
    let google =
        GoogleCloudStorageBuilder::from_env().with_bucket_name(bucket).with_disable_bulk_delete(true);
    Ok(google.with_http_connector(Connector::new("GCS", [metadata])?))
}

/// The signer panics on any other key id or session token.
pub(crate) fn can_be_signed(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_graphic())
}

pub const MALFORMED_CREDENTIALS: &str = "the AWS access key id or session token has a space or a line break";

/// For callers that only use the credentials of a store, since the error's own message names the store.
pub fn cause(error: Error) -> Arc<dyn std::error::Error + Send + Sync> {
    match error {
        Error::Generic { source, .. } => source.into(),
        other => Arc::new(other),
    }
}

/// The proxies of the environment, except for the URLs that hand out credentials in plain text, to the host that asks.
pub(crate) fn proxies(s3: &AmazonS3Builder) -> Proxies {
    let mut proxies = Proxies::from_env();
    let local = [AmazonS3ConfigKey::MetadataEndpoint, AmazonS3ConfigKey::ContainerCredentialsFullUri];
    local.iter().filter_map(|key| s3.get_config_value(key)).for_each(|url| proxies.bypass(&url));
    proxies
}

impl Connector {
    /// The URLs in `local` hand out credentials in plain text, to the host that asks. So they bypass proxies.
    pub(crate) fn new(store: &'static str, local: impl IntoIterator<Item = String>) -> Result<Self> {
        let mut proxies = Proxies::from_env();
        local.into_iter().for_each(|url| proxies.bypass(&url));
        Self::through(store, &proxies)
    }

    pub(crate) fn from_client(client: reqwest::Client) -> Self {
        Self(HttpClient::new(client))
    }

    fn through(store: &'static str, proxies: &Proxies) -> Result<Self> {
        let client =
            crate::client(proxies).map_err(|error| Error::Generic { store, source: error.into() })?;
        let client = client.connect_timeout(CONNECT_MAX).pool_idle_timeout(IDLE_MAX);
        let client = client.pool_max_idle_per_host(IDLE_CONNECTIONS_MAX).build();
        client.map(Self::from_client).map_err(|error| Error::Generic { store, source: error.into() })
    }
}

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> Result<HttpClient> {
        Ok(self.0.clone())
    }
}

/// Few retries, since callers try again themselves and log errors.
const RETRY: RetryConfig = RetryConfig {
    backoff: BackoffConfig {
        init_backoff: Duration::from_millis(100),
        max_backoff: Duration::from_secs(1),
        base: 2.0,
    },
    max_retries: 2,
    retry_timeout: Duration::from_secs(20),
};
const CONNECT_MAX: Duration = Duration::from_secs(5);
/// S3 closes idle connections after a longer time.
const IDLE_MAX: Duration = Duration::from_secs(15);
/// An edge has this many requests at one store while it erases, or streams many background responses.
const IDLE_CONNECTIONS_MAX: usize = 128;
