//! Signed requests to the APIs of AWS. `object_store` finds the credentials and signs, so no SDK is needed.

pub use crate::buckets::MALFORMED_CREDENTIALS;
use crate::buckets::{Connector, can_be_signed};
use crate::response::{self, excerpt};
use crate::variable;
use http::Method;
use http::header::{CONTENT_TYPE, HeaderValue};
use object_store::RetryConfig;
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::HttpRequestBody;
use reqwest::Url;
use serde::Deserialize;
use std::sync::Arc;
use std::time::Duration;

/// Where to look for credentials: `Credentials::from_env()`, except in tests.
pub use object_store::aws::AmazonS3Builder as Credentials;

/// One service in one region. The caller limits the time, and retries.
pub struct Api {
    client: reqwest::Client,
    credentials: AwsCredentialProvider,
    service: &'static str,
    region: String,
    endpoint: Url,
}

pub struct Request<'a> {
    pub method: Method,
    /// Follows the path of the endpoint.
    pub path: &'a [&'a str],
    pub query: &'a [(&'a str, String)],
    /// The content type, and the content.
    pub body: Option<(&'static str, String)>,
}

type Cause = Arc<dyn std::error::Error + Send + Sync>;

/// Callers turn it into errors that name their settings and permissions.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the endpoint is not an http:// or https:// URL")]
    Endpoint,
    #[error("cannot get AWS credentials")]
    Credentials(#[source] Cause),
    #[error("{MALFORMED_CREDENTIALS}")]
    MalformedCredentials,
    #[error("cannot reach AWS")]
    Unreachable(#[source] Cause),
    #[error("AWS rejected the request with {code}: {message}")]
    Rejected { code: String, message: String },
}

/// The endpoint that the environment sets for a service, such as `AUTO_SCALING`, or for all services.
pub fn endpoint_from_env(service: &str) -> Option<String> {
    variable(&format!("AWS_ENDPOINT_URL_{service}")).or_else(|| variable("AWS_ENDPOINT_URL"))
}

impl Api {
    /// `service` is the name in signatures, such as `autoscaling`.
    pub fn new(
        service: &'static str,
        region: &str,
        endpoint: &str,
        credentials: Credentials,
    ) -> Result<Self, Error> {
        let endpoint = Url::parse(endpoint).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        let endpoint = endpoint.ok_or(Error::Endpoint)?;
        let client = crate::client(&crate::buckets::proxies(&credentials)).map_err(unreachable)?;
        let client = client.connect_timeout(CONNECT_MAX).build().map_err(unreachable)?;

        // The credential chain is only available as part of a store, which is never used.
        let s3 = credentials.with_bucket_name("unused").with_region(region);
        let s3 = s3.with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() });
        let s3 =
            s3.with_http_connector(Connector::from_client(client.clone())).build().map_err(no_credentials)?;
        Ok(Self {
            client,
            credentials: Arc::clone(s3.credentials()),
            service,
            region: region.to_owned(),
            endpoint,
        })
    }

    /// Returns the body of the response.
    pub async fn call(&self, request: Request<'_>) -> Result<String, Error> {
        let credential = self.credentials.get_credential().await.map_err(no_credentials)?;
        if !credential.token.iter().chain([&credential.key_id]).all(|text| can_be_signed(text)) {
            return Err(Error::MalformedCredentials);
        }
        let url = self.url(&request)?;
        let mut signed = http::Request::builder().method(&request.method).uri(url.as_str());
        let (content_type, body) = request.body.unzip();
        if let Some(content_type) = content_type {
            signed = signed.header(CONTENT_TYPE, HeaderValue::from_static(content_type));
        }
        let body = body.unwrap_or_default();
        let mut signed = signed.body(HttpRequestBody::from(body.clone())).map_err(|_| Error::Endpoint)?;
        let authorizer = AwsAuthorizer::new(&credential, self.service, &self.region);
        authorizer.try_authorize(&mut signed, None).map_err(no_credentials)?;

        let request = self.client.request(request.method, url).headers(signed.into_parts().0.headers);
        let response = request.body(body).send().await.map_err(unreachable)?;
        let status = response.status();
        let body = response::text(response, BODY_BYTES_MAX).await.map_err(unreachable)?;
        if status.is_success() {
            return Ok(body);
        }
        let (code, message) = rejection(&body).unwrap_or((format!("status {}", status.as_u16()), body));
        // The message about a wrong signature quotes the headers.
        let message = credential.token.iter().fold(message, |message, token| message.replace(token, "***"));
        Err(Error::Rejected { code: excerpt(&code), message: excerpt(&message) })
    }

    fn url(&self, request: &Request<'_>) -> Result<Url, Error> {
        let mut url = self.endpoint.clone();
        if !request.path.is_empty() {
            url.path_segments_mut().map_err(|()| Error::Endpoint)?.pop_if_empty().extend(request.path);
        }
        if !request.query.is_empty() {
            url.query_pairs_mut().extend_pairs(request.query);
            // In a form `+` is a space, but a signature must not depend on AWS reading it so.
            let query = url.query().map(|query| query.replace('+', "%20"));
            url.set_query(query.as_deref());
        }
        Ok(url)
    }
}

/// The code and the message of an error.
fn rejection(xml: &str) -> Option<(String, String)> {
    #[derive(Deserialize)]
    enum Response {
        ErrorResponse {
            #[serde(rename = "Error")]
            error: Rejection,
        },
        /// Route 53 has a form of its own for this.
        InvalidChangeBatch {
            #[serde(rename = "Messages")]
            messages: Messages,
        },
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Rejection {
        code: String,
        #[serde(default)]
        message: String,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Messages {
        message: Vec<String>,
    }
    Some(match quick_xml::de::from_str(xml).ok()? {
        Response::ErrorResponse { error } => (error.code, error.message),
        Response::InvalidChangeBatch { messages } => {
            ("InvalidChangeBatch".to_owned(), messages.message.join("; "))
        }
    })
}

fn unreachable(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::Unreachable(Arc::new(error))
}

fn no_credentials(error: object_store::Error) -> Error {
    Error::Credentials(crate::buckets::cause(error))
}

const CONNECT_MAX: Duration = Duration::from_secs(5);
/// An instance of an Auto Scaling group takes less than 1 KB, and other lists come in pages.
const BODY_BYTES_MAX: usize = 16 << 20;
