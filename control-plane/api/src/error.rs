//! Errors of the admin API: one JSON shape, and a code for programs.

use aide::OperationOutput;
use aide::generate::GenContext;
use aide::openapi::{self, Operation};
use axum::Json;
use axum::response::{IntoResponse, Response};
use http::header::{RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderValue, StatusCode};
use schemars::JsonSchema;
use serde::Serialize;
use types::error::chain;
use types::intent::{Fault, Reason, ResourceId};

pub(super) type Result<T> = std::result::Result<T, Error>;

#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Error {
    code: Code,
    /// For people; the wording may change.
    message: String,
    /// Each problem of a rejected write.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    faults: Vec<Fault>,
    /// The id for `rhumb access approval give`.
    #[serde(skip_serializing_if = "Option::is_none")]
    approval: Option<String>,
    /// True if the write may have been made nevertheless. After any other error, nothing has changed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    outcome_unknown: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "ErrorCode")]
pub(super) enum Code {
    InvalidRequest,
    InvalidJson,
    MissingToken,
    InvalidToken,
    ExpiredToken,
    PermissionDenied,
    NotFound,
    MethodNotAllowed,
    RequestTimeout,
    AlreadyExists,
    Conflict,
    ApprovalRequired,
    UpgradeRequired,
    StaleRevision,
    BodyTooLarge,
    InvalidValue,
    IdempotencyKeyReused,
    RevisionRequired,
    Internal,
    Unavailable,
}

#[derive(Serialize, JsonSchema)]
struct ErrorResponse {
    error: Error,
}

impl Code {
    fn status(self) -> StatusCode {
        match self {
            Self::InvalidRequest | Self::InvalidJson => StatusCode::BAD_REQUEST,
            Self::MissingToken | Self::InvalidToken | Self::ExpiredToken => StatusCode::UNAUTHORIZED,
            Self::PermissionDenied => StatusCode::FORBIDDEN,
            Self::NotFound => StatusCode::NOT_FOUND,
            Self::MethodNotAllowed => StatusCode::METHOD_NOT_ALLOWED,
            Self::RequestTimeout => StatusCode::REQUEST_TIMEOUT,
            Self::AlreadyExists | Self::Conflict | Self::ApprovalRequired | Self::UpgradeRequired => {
                StatusCode::CONFLICT
            }
            Self::StaleRevision => StatusCode::PRECONDITION_FAILED,
            Self::BodyTooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::InvalidValue | Self::IdempotencyKeyReused => StatusCode::UNPROCESSABLE_ENTITY,
            Self::RevisionRequired => StatusCode::PRECONDITION_REQUIRED,
            Self::Internal => StatusCode::INTERNAL_SERVER_ERROR,
            Self::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        }
    }

    pub(super) fn because(self, message: impl ToString) -> Error {
        let mut message = message.to_string();
        // Parsers quote their input, which may be as long as the body.
        if message.len() > MESSAGE_BYTES_MAX {
            message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
            message.push('…');
        }
        Error { code: self, message, faults: Vec::new(), approval: None, outcome_unknown: false }
    }

    fn for_fault(fault: &Fault) -> Self {
        match fault.reason {
            Reason::Stale { .. } => Self::StaleRevision,
            Reason::NotFound => Self::NotFound,
            Reason::Exists => Self::AlreadyExists,
            Reason::Removed { .. }
            | Reason::InUse { .. }
            | Reason::Taken { .. }
            | Reason::Shrink { .. }
            | Reason::Denied { .. }
            | Reason::OldSequence { .. } => Self::Conflict,
            Reason::Missing
            | Reason::Malformed { .. }
            | Reason::OutOfRange { .. }
            | Reason::Unknown { .. }
            | Reason::Duplicate
            | Reason::Immutable
            | Reason::TooMany { .. }
            | Reason::Zero
            | Reason::Contradicts { .. } => Self::InvalidValue,
        }
    }
}

impl Error {
    /// Programs take `already_exists` to mean the resource that they wanted to create, and not another one.
    pub(super) fn while_creating(mut self, id: &ResourceId) -> Self {
        if self.code == Code::AlreadyExists && self.faults.iter().all(|fault| fault.subject != id.to_string())
        {
            self.code = Code::Conflict;
        }
        self
    }
}

pub(super) fn not_found(id: ResourceId) -> Error {
    operator::Error::NotFound(id).into()
}

impl From<operator::Error> for Error {
    fn from(error: operator::Error) -> Self {
        use operator::Error as Cause;
        let message = chain(&error);
        match error {
            Cause::Rejected(faults) => {
                let code = faults.first().map_or(Code::Conflict, Code::for_fault);
                // A field that is really missing is noticed when the JSON is read.
                Self { faults, ..code.because(message.replace(": is missing", ": must not be empty")) }
            }
            Cause::NotFound(_) | Cause::Unknown(_) => Code::NotFound.because(message),
            Cause::AwaitsApproval { id } => {
                let message = format!(
                    "a second operator must run `rhumb access approval give {id}`; then repeat this request"
                );
                Self { approval: Some(id), ..Code::ApprovalRequired.because(message) }
            }
            Cause::Unavailable { uncertain, .. } => {
                Self { outcome_unknown: uncertain.is_some(), ..Code::Unavailable.because(message) }
            }
            Cause::PermissionDenied(_) => Code::PermissionDenied.because(message),
            Cause::Invalid(_) => Code::InvalidValue.because(message),
            Cause::Conflict(_) => Code::Conflict.because(message),
            Cause::NeedsUpgrade(_) => Code::UpgradeRequired.because(message),
            Cause::Failed(_) => Code::Internal.because(message),
        }
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let (code, status) = (self.code, self.code.status());
        let mut response = (status, Json(ErrorResponse { error: self })).into_response();
        if status == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if matches!(code, Code::Unavailable | Code::ApprovalRequired) {
            response.headers_mut().insert(RETRY_AFTER, RETRY_AFTER_SECONDS.into());
        }
        response
    }
}

impl OperationOutput for Error {
    type Inner = Self;

    fn inferred_responses(
        context: &mut GenContext,
        operation: &mut Operation,
    ) -> Vec<(Option<openapi::StatusCode>, openapi::Response)> {
        let shape = Json::<ErrorResponse>::operation_response(context, operation).unwrap_or_default();
        let range = |first_digit, description: &str| {
            let response = openapi::Response { description: description.to_owned(), ..shape.clone() };
            (Some(openapi::StatusCode::Range(first_digit)), response)
        };
        vec![
            range(4, "Rejected; nothing has changed."),
            range(5, "Failed; repeat the request, at any voter."),
        ]
    }
}

const MESSAGE_BYTES_MAX: usize = 2_000;
/// An election takes about two seconds.
const RETRY_AFTER_SECONDS: u16 = 2;
