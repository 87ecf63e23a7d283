//! Why a server has not responded, in words that have neither its address nor anything that it has sent.

use rmcp::ServiceError;
use rmcp::service::ClientInitializeError;
use rmcp::transport::DynamicTransportError;
use rmcp::transport::streamable_http_client::StreamableHttpError;
use std::error::Error;
use std::time::Duration;
use types::SecretName;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    #[error("the environment variable {0} is missing or not a valid token")]
    NoSecret(SecretName),
    /// This process cannot call any server.
    #[error("{0}")]
    Local(String),
    #[error("cannot connect: {0}")]
    Unreachable(String),
    #[error("no response within {} s", .0.as_secs())]
    Late(Duration),
    #[error("it has responded with the status {0}")]
    Status(u16),
    #[error("it redirects, which is never followed; give the final URL")]
    Redirect,
    #[error("it has forgotten the session")]
    SessionExpired,
    #[error("its response is larger than 1 MiB")]
    TooLarge,
    #[error("its list of functions does not end")]
    EndlessList,
    #[error("its response has broken off, or is larger than 1 MiB")]
    Broken,
    #[error("its response is not valid MCP over streamable HTTP")]
    Invalid,
}

impl From<ServiceError> for Failure {
    fn from(error: ServiceError) -> Self {
        match error {
            ServiceError::TransportSend(error) => error.into(),
            ServiceError::TransportClosed | ServiceError::Cancelled { .. } => Self::Broken,
            _ => Self::Invalid,
        }
    }
}

impl From<ClientInitializeError> for Failure {
    fn from(error: ClientInitializeError) -> Self {
        match error {
            ClientInitializeError::TransportError { error, .. } => error.into(),
            ClientInitializeError::LegacyFallbackFailed { fallback, .. } => (*fallback).into(),
            ClientInitializeError::ConnectionClosed(_) => Self::Broken,
            _ => Self::Invalid,
        }
    }
}

impl From<DynamicTransportError> for Failure {
    fn from(error: DynamicTransportError) -> Self {
        let Ok(error) = error.error.downcast::<StreamableHttpError<reqwest::Error>>() else {
            return Self::Broken;
        };
        match *error {
            StreamableHttpError::Client(error) if error.is_connect() => Self::Unreachable(root_cause(&error)),
            StreamableHttpError::HttpStatus(error) => Self::from_status(error.status),
            StreamableHttpError::AuthRequired(_) => Self::Status(401),
            StreamableHttpError::InsufficientScope(_) => Self::Status(403),
            StreamableHttpError::SessionExpired => Self::SessionExpired,
            StreamableHttpError::ResponseBodyTooLarge { .. } => Self::TooLarge,
            // `rmcp` has other statuses only in this text, which goes on with the body.
            StreamableHttpError::UnexpectedServerResponse(text) => {
                let status = text.strip_prefix("HTTP ").and_then(|rest| rest.get(..3)?.parse().ok());
                status.map_or(Self::Invalid, Self::from_status)
            }
            StreamableHttpError::UnexpectedContentType(_) | StreamableHttpError::Deserialize(_) => {
                Self::Invalid
            }
            _ => Self::Broken,
        }
    }
}

impl Failure {
    /// Whether the server says that it has not run a call.
    pub fn is_rejection(&self) -> bool {
        matches!(self, Self::SessionExpired | Self::Status(401 | 403 | 404 | 429))
    }

    fn from_status(status: u16) -> Self {
        if (300..400).contains(&status) { Self::Redirect } else { Self::Status(status) }
    }
}

/// The outer errors have the URL, whose query may hold a key.
fn root_cause(mut error: &dyn Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}
