//! How a request ends, and whose fault it is if it was not served. Objectives count only the operator's faults.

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

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    None,
    Client,
    /// The tenant's limits or its class.
    Limit,
    Capacity,
    Engine,
    Edge,
}

/// A closed set, unlike the codes of errors, some of which come from engines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    ClientGone,
    InvalidRequest,
    InvalidKey,
    TenantSuspended,
    KeySuspended,
    AddressNotAllowed,
    NoMatchingRule,
    /// Anybody can make up a token that gets it, so it must not count against objectives.
    IssuerUnavailable,
    ModelNotFound,
    ModelNotAllowed,
    NoAllowedRegion,
    RejectedByServer,
    Blocked,
    RateLimit,
    Budget,
    /// Batch requests get only what others leave.
    NoSpareCapacity,
    NoCapacity,
    ModelStarting,
    ServersLimited,
    UpstreamFailed,
    StreamInterrupted,
    GuardUnavailable,
    StoreUnavailable,
    NotReady,
    UsageLogFull,
    /// It was still running when the drain of its edge ended.
    EdgeStopped,
    Panic,
}

types::text_enum! { Fault {
    None: "none",
    Client: "client",
    Limit: "limit",
    Capacity: "capacity",
    Engine: "engine",
    Edge: "edge",
} }

types::text_enum! { Cause {
    ClientGone: "client_gone",
    InvalidRequest: "invalid_request",
    InvalidKey: "invalid_api_key",
    TenantSuspended: "tenant_suspended",
    KeySuspended: "key_suspended",
    AddressNotAllowed: "ip_not_authorized",
    NoMatchingRule: "no_matching_rule",
    IssuerUnavailable: "issuer_unavailable",
    ModelNotFound: "model_not_found",
    ModelNotAllowed: "model_not_allowed",
    NoAllowedRegion: "no_allowed_region",
    RejectedByServer: "rejected_by_server",
    Blocked: "content_policy_violation",
    RateLimit: "rate_limit_exceeded",
    Budget: "insufficient_quota",
    NoSpareCapacity: "no_spare_capacity",
    NoCapacity: "no_capacity",
    ModelStarting: "model_starting",
    ServersLimited: "upstream_rate_limited",
    UpstreamFailed: "upstream_failed",
    StreamInterrupted: "stream_interrupted",
    GuardUnavailable: "guard_unavailable",
    StoreUnavailable: "store_unavailable",
    NotReady: "not_ready",
    UsageLogFull: "usage_log_full",
    EdgeStopped: "edge_stopped",
    Panic: "panic",
} }

impl Fault {
    pub(crate) fn is_operators(self) -> bool {
        matches!(self, Self::Capacity | Self::Engine | Self::Edge)
    }
}

impl Cause {
    pub(crate) fn fault(self) -> Fault {
        match self {
            Self::ClientGone
            | Self::InvalidRequest
            | Self::InvalidKey
            | Self::TenantSuspended
            | Self::KeySuspended
            | Self::AddressNotAllowed
            | Self::NoMatchingRule
            | Self::IssuerUnavailable
            | Self::ModelNotFound
            | Self::ModelNotAllowed
            | Self::NoAllowedRegion
            | Self::RejectedByServer
            | Self::Blocked => Fault::Client,
            Self::RateLimit | Self::Budget | Self::NoSpareCapacity => Fault::Limit,
            Self::NoCapacity | Self::ModelStarting | Self::ServersLimited => Fault::Capacity,
            Self::UpstreamFailed | Self::StreamInterrupted | Self::GuardUnavailable => Fault::Engine,
            Self::StoreUnavailable
            | Self::NotReady
            | Self::UsageLogFull
            | Self::EdgeStopped
            | Self::Panic => Fault::Edge,
        }
    }
}
