//! Why a CA has issued nothing. Operators see the whole chain, so it contains no key.

use instant_acme::Problem;
use outbound::response::excerpt;
use std::time::Duration;

type Cause = Box<dyn std::error::Error + Send + Sync>;

/// `kind` is the type of a problem without its namespace, such as `rateLimited`, and `detail` is the CA's own text.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Setting(&'static str),
    #[error("cannot load the roots for the ACME server's own certificate")]
    Roots(#[source] outbound::TrustError),
    #[error("the stored ACME account is damaged or belongs to another CA")]
    Credentials,
    #[error("cannot reach the CA")]
    Unreachable(#[source] Cause),
    #[error("no response from the CA within {} s", .0.as_secs())]
    Timeout(Duration),
    #[error("the CA responded with status {status}: {excerpt:?}")]
    Status { status: u16, excerpt: String, retry_after: Option<Duration> },
    #[error("the CA rejected the request with {kind}: {detail}")]
    Rejected { status: Option<u16>, kind: String, detail: String, retry_after: Option<Duration> },
    #[error("cannot read the CA's response: {0}")]
    Unreadable(String),
    #[error("the CA offers no {method} challenge for {name}")]
    NoChallenge { name: String, method: crate::Method },
    #[error("the CA could not validate {name}: {detail}")]
    Validation { name: String, detail: String },
    #[error("the CA has not completed the order in time")]
    Unfinished,
    #[error("cannot make a key or a certificate request")]
    Key(#[source] Cause),
}

impl Error {
    /// How long the CA asks to be left alone, at most a week.
    pub fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Status { retry_after, .. } | Self::Rejected { retry_after, .. } => *retry_after,
            _ => None,
        }
    }

    /// Whether only a new account helps.
    pub fn is_account_gone(&self) -> bool {
        match self {
            Self::Credentials => true,
            // A deactivated account has no type of its own (RFC 8555, 7.3.6).
            Self::Rejected { status, kind, detail, .. } => {
                let is_closed = *status == Some(401) || detail.contains("deactivated");
                kind == "accountDoesNotExist" || kind == "unauthorized" && is_closed
            }
            _ => false,
        }
    }

    /// Whether the CA is down, rather than against the request: no connection, no response, or a status of 5xx.
    pub fn is_unreachable(&self) -> bool {
        matches!(
            self,
            Self::Unreachable(_)
                | Self::Timeout(_)
                | Self::Status { status: 500.., .. }
                | Self::Rejected { status: Some(500..), .. }
        )
    }

    pub(crate) fn is_bad_nonce(&self) -> bool {
        matches!(self, Self::Rejected { kind, .. } if kind == "badNonce")
    }

    pub(crate) fn rejected(problem: &Problem, status: Option<u16>, retry_after: Option<Duration>) -> Self {
        let kind = problem.r#type.as_deref().unwrap_or("an error");
        let kind = excerpt(kind.trim_start_matches("urn:ietf:params:acme:error:"));
        Self::Rejected { status, kind, detail: detail(problem), retry_after }
    }

    pub(crate) fn unreadable(why: impl ToString) -> Self {
        Self::Unreadable(excerpt(&why.to_string()))
    }

    pub(crate) fn from_library(error: instant_acme::Error) -> Self {
        match error {
            instant_acme::Error::Api(problem) => Self::rejected(&problem, problem.status, None),
            instant_acme::Error::Timeout(_) => Self::Unfinished,
            instant_acme::Error::KeyRejected => Self::Credentials,
            instant_acme::Error::Crypto => Self::Key(error.into()),
            // The transport passes its errors through the library.
            instant_acme::Error::Other(other) => other.downcast().map_or_else(Self::unreadable, |ours| *ours),
            other => Self::unreadable(other),
        }
    }
}

/// With the subproblems, which say what is wrong with each name.
pub(crate) fn detail(problem: &Problem) -> String {
    let parts = problem.detail.iter().chain(problem.subproblems.iter().flat_map(|part| &part.detail));
    excerpt(&parts.map(String::as_str).collect::<Vec<_>>().join("; "))
}
