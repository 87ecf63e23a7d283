//! Errors that several services return to their callers.

use raft::Unavailable;
use tonic::Status;
use types::error::chain;

/// The error with all its sources, for the operator who reads it.
pub(crate) fn unavailable(error: &Unavailable) -> Status {
    Status::unavailable(chain(error))
}

/// Ends a stream that is open when this voter stops.
pub(crate) fn shutting_down() -> Status {
    Status::unavailable("this voter is shutting down; connect to another one")
}

/// Quotes the start of a text from a client, for error messages.
pub(crate) fn quoted(text: &str) -> String {
    format!("{:?}", text.chars().take(64).collect::<String>())
}
