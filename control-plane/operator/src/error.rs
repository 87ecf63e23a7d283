//! How calls fail. An API can map each variant of [`Error`] to one status, and the command line adds what to do next.

use client::OperatorError;
use tonic::Code;
use types::intent::{Fault, Kind, ResourceId};
use types::{PolicyName, TenantName};

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The write breaks rules or preconditions; the reason of each fault says which. Nothing was changed.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    Rejected(Vec<Fault>),
    #[error("{0}: not found")]
    NotFound(ResourceId),
    #[error(transparent)]
    Unknown(#[from] Unknown),
    /// The same call succeeds after the approval.
    #[error("request {id} needs the approval of a second operator")]
    AwaitsApproval { id: String },
    #[error("{cause}")]
    Unavailable {
        cause: String,
        /// What may have changed anyway: a voter can die after a change and before it responds.
        uncertain: Option<Changed>,
    },
    #[error("{0}")]
    PermissionDenied(String),
    #[error(transparent)]
    Invalid(#[from] Invalid),
    #[error(transparent)]
    Conflict(#[from] Conflict),
    /// The cluster version, or the release of a process, is too old for the call.
    #[error("{0}")]
    NeedsUpgrade(String),
    #[error(transparent)]
    Failed(#[from] Failure),
}

/// What a call changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Changed {
    Resources,
    Members,
    Access,
}

/// Something other than a resource was not found.
#[derive(Debug, thiserror::Error)]
pub enum Unknown {
    #[error("{}: not found", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "))]
    Resources(Vec<ResourceId>),
    #[error("tenant/{tenant}: not found, and it has no usage from {from} to {to}")]
    Usage { tenant: TenantName, from: String, to: String },
}

/// The input is wrong or incomplete.
#[derive(Debug, thiserror::Error)]
pub enum Invalid {
    /// In the words of a voter.
    #[error("{0}")]
    Request(String),
    #[error("{:?} must be a kind or KIND/NAME; the kinds are {}", .0, Kind::ALL.map(Kind::as_str).join(", "))]
    Selection(String),
    #[error("the start {from} must be before the end {to}")]
    EmptyPeriod { from: String, to: String },
}

/// The state of the cluster does not allow the call.
#[derive(Debug, thiserror::Error)]
pub enum Conflict {
    /// In the words of a voter.
    #[error("{0}")]
    State(String),
    #[error("policy/{policy}: exists already, but tenant/{tenant} does not use it")]
    PolicyOfOthers { policy: PolicyName, tenant: TenantName },
    #[error("policy/{policy}: is used by {users} tenants, not only by tenant/{tenant}")]
    SharedPolicy { policy: PolicyName, tenant: TenantName, users: usize },
    /// A document would undo newer changes or removals; one sentence for each.
    #[error("{}", [&changed[..], &removed[..]].concat().join("; "))]
    Outdated { changed: Vec<String>, removed: Vec<String> },
}

/// Neither the input nor the state of the cluster is at fault.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    #[error("the control plane sent an invalid reply")]
    BadReply(#[source] proto::BadMessage),
    #[error("cannot get random bytes from the operating system: {0}")]
    Random(getrandom::Error),
    #[error("{0}")]
    Other(String),
}

impl From<OperatorError> for Error {
    fn from(error: OperatorError) -> Self {
        if let Some(id) = error.awaited_approval() {
            return Self::AwaitsApproval { id: id.to_owned() };
        }
        match error {
            OperatorError::Refused(faults) => Self::Rejected(faults),
            OperatorError::NoVoter(ref status) => Self::unavailable(format!("{error}: {}", status.message())),
            OperatorError::BadAnswer(bad) => Failure::BadReply(bad).into(),
            OperatorError::Denied(status) => {
                let text = status.message().to_owned();
                match status.code() {
                    Code::PermissionDenied | Code::Unauthenticated => Self::PermissionDenied(text),
                    Code::InvalidArgument | Code::OutOfRange => Invalid::Request(text).into(),
                    Code::Unimplemented => Self::NeedsUpgrade(text),
                    // Released voters have no code of their own for this.
                    Code::FailedPrecondition if text.contains("raise-version") => Self::NeedsUpgrade(text),
                    Code::FailedPrecondition => Conflict::State(text).into(),
                    Code::Unavailable | Code::DeadlineExceeded => Self::unavailable(text),
                    _ => Failure::Other(text).into(),
                }
            }
        }
    }
}

impl Error {
    pub(crate) fn unavailable(cause: impl Into<String>) -> Self {
        Self::Unavailable { cause: cause.into(), uncertain: None }
    }
}
