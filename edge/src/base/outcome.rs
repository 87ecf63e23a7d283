//! How a request ends.

pub(crate) use telemetry::cause::{Cause, Fault};

/// How a request ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ended {
    Complete,
    Refused,
    ClientGone,
    /// The stream broke and could not be resumed.
    Broken,
    /// A guard has blocked the request, or the rest of its response.
    Blocked,
}

types::text_enum! { Ended {
    Complete: "complete",
    Refused: "refused",
    ClientGone: "client-gone",
    Broken: "broken",
    Blocked: "blocked",
} }

/// How the wait of an attempt for its response has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AttemptEnd {
    Answered,
    /// The request is at fault.
    Refused,
    NoRoom,
    Failed,
}

types::text_enum! { AttemptEnd {
    Answered: "answered",
    Refused: "refused",
    NoRoom: "no-room",
    Failed: "failed",
} }

/// Why a response could not be resumed if its stream broke.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NotResumable {
    /// The tenant's policy turns resumes off.
    Policy,
    /// The client wants several choices, but only one sequence of tokens can be resumed.
    SeveralChoices,
    /// The server has no agent, and is not an engine whose streams the edge can read.
    Plain,
    /// The request has images or audio, which token ids do not describe.
    Media,
    /// The edge's resume buffer is full, or the response is too long to be resumed.
    Buffer,
}

types::text_enum! { NotResumable {
    Policy: "policy",
    SeveralChoices: "several-answers",
    Plain: "plain",
    Media: "media",
    Buffer: "buffer",
} }
