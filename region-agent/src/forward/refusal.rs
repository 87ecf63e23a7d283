//! The errors that the node itself returns to edges.

use crate::dispatch::Refused;
use crate::forward::headers::BadHeaders;
use crate::metrics::Outcome;
use crate::upload::BODY_MAX;
use bytes::Bytes;
use http::header::{CONTENT_TYPE, RETRY_AFTER};
use http::{HeaderValue, Response, StatusCode};
use http_body_util::Full;
use openai::error::ErrorObject;
use std::time::Duration;
use types::{Failure, ReplicaId, header};

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("the queue of this node is full")]
    QueueFull { wait: Option<Duration> },
    #[error("the estimated wait is longer than the request's deadline")]
    TooLate { wait: Duration },
    #[error("this node is draining and accepts no new requests")]
    Draining,
    #[error("no replica of this model version is available on this node")]
    NoReplica,
    #[error("the engine closed the connection before it responded")]
    ReplicaLost { replica: ReplicaId },
    #[error("the engine returned status {status}")]
    ReplicaFailed { replica: ReplicaId, status: u16 },
    #[error("the deadline passed before the response began")]
    DeadlinePassed { replica: Option<ReplicaId> },
    #[error(transparent)]
    Protocol(BadHeaders),
    #[error("the body is longer than {BODY_MAX} bytes")]
    TooLarge,
    /// Never sent: the edge has closed the stream.
    #[error("the edge cancelled the request")]
    Cancelled,
    #[error("this path does not exist")]
    NoSuchPath,
    #[error("this path does not support the method")]
    WrongMethod,
}

impl Refusal {
    /// The failure that the edge is told in a header. `None` for mistakes of the client and cancelled requests.
    fn failure(&self) -> Option<Failure> {
        Some(match self {
            Self::QueueFull { .. } | Self::TooLate { .. } => Failure::QueueFull,
            Self::Draining => Failure::Draining,
            Self::NoReplica => Failure::NoReplica,
            Self::ReplicaLost { .. } => Failure::ReplicaLost,
            Self::ReplicaFailed { .. } => Failure::ReplicaFailed,
            Self::DeadlinePassed { .. } => Failure::DeadlinePassed,
            Self::Protocol(_) => Failure::Protocol,
            Self::TooLarge | Self::Cancelled | Self::NoSuchPath | Self::WrongMethod => return None,
        })
    }

    fn replica(&self) -> Option<&ReplicaId> {
        match self {
            Self::ReplicaLost { replica } | Self::ReplicaFailed { replica, .. } => Some(replica),
            Self::DeadlinePassed { replica } => replica.as_ref(),
            _ => None,
        }
    }

    /// The status, and the `type` and `code` of the body.
    fn to_client(&self) -> (StatusCode, &'static str, &'static str) {
        if let Some(failure) = self.failure() {
            let status = StatusCode::from_u16(failure.status()).expect("the table holds valid statuses");
            return (status, "server_error", failure.as_str());
        }
        let (status, code) = match self {
            Self::TooLarge => (StatusCode::PAYLOAD_TOO_LARGE, "request_too_large"),
            Self::NoSuchPath => (StatusCode::NOT_FOUND, "unknown_url"),
            Self::WrongMethod => (StatusCode::METHOD_NOT_ALLOWED, "method_not_allowed"),
            _ => (StatusCode::BAD_REQUEST, "request_incomplete"),
        };
        (status, "invalid_request_error", code)
    }

    pub fn outcome(&self) -> Outcome {
        match (self.failure(), self) {
            (_, Self::TooLate { .. }) => Outcome::TooLate,
            (Some(failure), _) => Outcome::Failed(failure),
            (None, Self::TooLarge) => Outcome::TooLarge,
            (None, Self::Cancelled) => Outcome::Cancelled,
            (None, _) => Outcome::ClientError,
        }
    }

    pub fn to_response(&self) -> Response<Full<Bytes>> {
        let (status, kind, code) = self.to_client();
        let body = ErrorObject::new(self.to_string(), kind, code).to_json();
        let mut response = Response::new(Full::from(body));
        *response.status_mut() = status;
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        if let Some(failure) = self.failure() {
            headers.insert(header::FAILURE, HeaderValue::from_static(failure.as_str()));
        }
        if let Some(replica) = self.replica() {
            headers.insert(header::REPLICA, visible(replica));
        }
        if let Some(seconds) = self.retry_after_seconds() {
            headers.insert(RETRY_AFTER, HeaderValue::from(seconds));
        }
        response
    }

    /// How long the requests take that wait now.
    fn retry_after_seconds(&self) -> Option<u64> {
        let wait = match self {
            Self::QueueFull { wait } => wait.unwrap_or_default(),
            Self::TooLate { wait } => *wait,
            _ => return None,
        };
        Some(wait.as_secs_f64().ceil().clamp(1.0, RETRY_AFTER_MAX.as_secs_f64()) as u64)
    }
}

impl From<Refused> for Refusal {
    fn from(refused: Refused) -> Self {
        match refused {
            Refused::QueueFull { wait } => Self::QueueFull { wait },
            Refused::TooLate { wait } => Self::TooLate { wait },
            Refused::Draining => Self::Draining,
            Refused::NoReplica => Self::NoReplica,
        }
    }
}

/// The header value of an id, an address or a load frame.
pub fn visible(text: &impl ToString) -> HeaderValue {
    HeaderValue::from_str(&text.to_string()).expect("names and numbers are visible ASCII")
}

/// Longer estimates are too uncertain to report.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(600);

#[cfg(test)]
mod tests {
    use super::*;

    fn replica() -> ReplicaId {
        "us-east/n1/0-3".parse().unwrap()
    }

    #[test]
    fn each_failure_has_its_status_and_header() {
        for (refusal, status, failure) in [
            (Refusal::QueueFull { wait: None }, 503, "queue-full"),
            (Refusal::TooLate { wait: Duration::from_millis(2_001) }, 503, "queue-full"),
            (Refusal::Draining, 503, "draining"),
            (Refusal::NoReplica, 503, "no-replica"),
            (Refusal::ReplicaLost { replica: replica() }, 502, "replica-lost"),
            (Refusal::ReplicaFailed { replica: replica(), status: 500 }, 502, "replica-failed"),
            (Refusal::DeadlinePassed { replica: None }, 504, "deadline-passed"),
            (Refusal::Protocol(BadHeaders::OtherProtocol), 400, "protocol"),
        ] {
            let response = refusal.to_response();
            assert_eq!(response.status(), status);
            assert_eq!(response.headers()[header::FAILURE], failure);
            assert_eq!(response.headers().contains_key(header::REPLICA), refusal.replica().is_some());
            assert_eq!(response.headers().contains_key(RETRY_AFTER), failure == "queue-full");
        }
    }

    #[test]
    fn a_full_queue_says_when_to_retry() {
        for (refusal, seconds) in [
            (Refusal::QueueFull { wait: None }, "1"),
            (Refusal::QueueFull { wait: Some(Duration::from_millis(2_001)) }, "3"),
            (Refusal::TooLate { wait: Duration::from_secs(40) }, "40"),
            (Refusal::TooLate { wait: Duration::MAX }, "600"),
        ] {
            assert_eq!(refusal.to_response().headers()[RETRY_AFTER], seconds);
        }
    }

    #[test]
    fn a_mistake_of_the_client_is_not_reported_as_a_failure_of_the_node() {
        let response = Refusal::TooLarge.to_response();
        assert_eq!(response.status(), 413);
        assert!(!response.headers().contains_key(header::FAILURE));
    }
}
