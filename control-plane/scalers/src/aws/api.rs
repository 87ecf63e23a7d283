//! Signed requests to the Auto Scaling API. `object_store` finds the credentials and signs, so no SDK is needed.

use super::responses::{self, SERVICE};
use crate::error::{Error, excerpt};
use crate::response;
use http::HeaderValue;
use http::header::CONTENT_TYPE;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{HttpClient, HttpConnector, HttpRequestBody};
use object_store::{ClientOptions, RetryConfig};
use outbound::Proxies;
use reqwest::Url;
use std::sync::Arc;
use std::time::Duration;

pub(super) struct Api {
    client: reqwest::Client,
    credentials: AwsCredentialProvider,
    region: String,
    url: Url,
}

impl Api {
    pub fn new(region: &str, endpoint: Option<String>, s3: AmazonS3Builder) -> Result<Self, Error> {
        // It becomes part of the host that gets the credentials.
        if region.is_empty() || !region.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-')) {
            return Err(Error::AwsSetting("the scaler's `region` must be a name such as us-east-1"));
        }
        let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
        let url = Url::parse(&endpoint.unwrap_or_else(|| format!("https://autoscaling.{region}.{domain}")));
        let url = url.ok().filter(|url| matches!(url.scheme(), "http" | "https")).ok_or(BAD_ENDPOINT)?;

        let mut proxies = Proxies::from_env();
        // These hand out credentials in plain text, to the host that asks.
        let local = [AmazonS3ConfigKey::MetadataEndpoint, AmazonS3ConfigKey::ContainerCredentialsFullUri];
        local.iter().filter_map(|key| s3.get_config_value(key)).for_each(|url| proxies.bypass(&url));
        let client = outbound::client(&proxies).map_err(|error| Error::unreachable(SERVICE, error))?;
        let client = client
            .connect_timeout(CONNECT_MAX)
            .build()
            .map_err(|error| Error::unreachable(SERVICE, error))?;

        // The credential chain is only available as part of a store, which is never used. The driver retries.
        let s3 = s3.with_bucket_name("unused").with_region(region);
        let s3 = s3.with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() });
        let s3 = s3.with_http_connector(Connector(client.clone())).build().map_err(no_credentials)?;
        Ok(Self { client, credentials: Arc::clone(s3.credentials()), region: region.to_owned(), url })
    }

    /// Returns the XML of the response.
    pub async fn call(&self, action: &'static str, fields: &[(&str, &str)]) -> Result<String, Error> {
        let credential = self.credentials.get_credential().await.map_err(no_credentials)?;
        // The signer panics on these.
        if credential
            .token
            .iter()
            .chain([&credential.key_id])
            .any(|text| !text.bytes().all(|b| b.is_ascii_graphic()))
        {
            return Err(Error::AwsSetting(
                "the AWS access key id or session token has a space or a line break",
            ));
        }
        let form =
            serde_urlencoded::to_string([&[("Action", action), ("Version", "2011-01-01")], fields].concat());
        let form = form.expect("pairs of strings can be encoded");
        let mut signed = (http::Request::post(self.url.as_str()))
            .header(CONTENT_TYPE, HeaderValue::from_static("application/x-www-form-urlencoded"))
            .body(HttpRequestBody::from(form.clone()))
            .map_err(|_| BAD_ENDPOINT)?;
        let authorizer = AwsAuthorizer::new(&credential, "autoscaling", &self.region);
        authorizer.try_authorize(&mut signed, None).map_err(no_credentials)?;

        let request = self.client.post(self.url.clone()).headers(signed.into_parts().0.headers).body(form);
        let response = request.send().await.map_err(|error| Error::unreachable(SERVICE, error))?;
        let status = response.status();
        let body = response::text(response, BODY_BYTES_MAX)
            .await
            .map_err(|error| Error::unreachable(SERVICE, error))?;
        if status.is_success() {
            return Ok(body);
        }
        let (code, message) =
            responses::error(&body).unwrap_or((format!("status {}", status.as_u16()), body));
        // The message about a wrong signature quotes the headers.
        let message = credential.token.iter().fold(message, |message, token| message.replace(token, "***"));
        Err(Error::Aws { action, code: excerpt(&code), message: excerpt(&message) })
    }
}

#[derive(Debug)]
struct Connector(reqwest::Client);

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.0.clone()))
    }
}

fn no_credentials(error: object_store::Error) -> Error {
    Error::AwsCredentials(match error {
        // Its own message speaks of S3.
        object_store::Error::Generic { source, .. } => source.into(),
        other => Arc::new(other),
    })
}

const BAD_ENDPOINT: Error =
    Error::AwsSetting("AWS_ENDPOINT_URL_AUTO_SCALING or AWS_ENDPOINT_URL is not an http:// or https:// URL");
const CONNECT_MAX: Duration = Duration::from_secs(5);
/// An instance takes less than 1 KB.
const BODY_BYTES_MAX: usize = 16 << 20;
